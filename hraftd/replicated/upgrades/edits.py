"""
The rule for edits of a replicated class, and the switch that makes an exception to it.

**An edit may add things, but must not change what a program can see in the data that
exists.** A :class:`Report` records what one version of the class saw, and
:func:`changes` holds another version to it. Loading a checkpoint and replaying the
journal both end with that check.

A deliberate change is listed in ``hraftd_accept_changes``, as a path and a *token*:
``seats[].state@5d1f03aa``. The token is a checksum of the old and the new type of the
top-level field or the parameter in which the path lies. An entry therefore matches only
the edit for which it was made, and does no harm if it stays in the class.
"""

from __future__ import annotations

import json
import re
import zlib
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterable

SWITCH = "hraftd_accept_changes"

_ENTRY = re.compile(r"[^\s@]+@[0-9a-f]{8}")

#: The start of a path: a top-level field, or a parameter such as ``put(job)``.
_ROOT = re.compile(r"\w*(\(\w+\))?")

#: The end of a field's path: its name, after the number of its class within a union.
_LAST_FIELD = re.compile(r"(#\d+)?\.?\w+$")


class Incompatible(Exception):
    """The running version of the class cannot take over the data that exists."""


class ClassVersion(msgspec.Struct, array_like=True, frozen=True):
    """Identifies a version of a class. It is empty for releases up to 0.5.0."""

    #: By top-level field or parameter, a checksum of its type.
    types: dict[str, int] = {}
    #: The entries of ``hraftd_accept_changes``.
    accepted: list[str] = []

    def _token(self, path: str, earlier: ClassVersion) -> str | None:
        """
        Return the token for the edit of a path's type since an earlier version.

        The result is ``None`` if no edit of the types can have changed the path.
        """
        root = root_of(path)
        edit = earlier.types.get(root), self.types.get(root)
        if edit[0] is None or edit[0] == edit[1]:
            return None
        return f"{zlib.crc32(ascii(edit).encode()):08x}"

    def accepts(self, path: str, earlier: ClassVersion) -> bool:
        """Return whether this version deliberately changes a path of an earlier one."""
        for entry in self.accepted:
            outer, _, token = entry.partition("@")
            if _is_within(path, outer) and token == self._token(outer, earlier):
                return True
        return False

    def excuses(self, path: str, other: ClassVersion) -> bool:
        """Return whether either version accepts a change of a path from the other."""
        return self.accepts(path, other) or other.accepts(path, self)

    def changed_from(self, earlier: ClassVersion) -> list[str]:
        """Return the paths that this version deliberately changes in an earlier one."""
        paths = (entry.partition("@")[0] for entry in self.accepted)
        return [path for path in paths if self.accepts(path, earlier)]

    def advice(self, paths: Iterable[str], earlier: ClassVersion) -> str:
        """
        Return the end of an error message, which explains how to accept these changes.

        It is empty if no edit of a type accounts for any of them.
        """
        tokens = {path: self._token(path, earlier) for path in paths}
        entries = [f"{path}@{token}" for path, token in tokens.items() if token]
        if not entries:
            return ""
        value = json.dumps([*self.accepted, *entries], ensure_ascii=False)
        return f". If the change is deliberate, set {SWITCH} = {value} in the class"


class Report(msgspec.Struct, array_like=True, frozen=True):
    """
    What a version of the class saw in a member's copy, at a position in the journal.

    The stored reports of releases up to 0.5.0 have keys of another form, so they and
    ours have nothing in common to compare.
    """

    position: int
    #: By path; see :mod:`hraftd.replicated.encoding.inventories`.
    checksums: dict[str, int]
    #: The path of each field that has a value other than its default somewhere.
    in_use: list[str] = []
    version: ClassVersion = ClassVersion()
    #: The member that computed the object, or has had it confirmed since. Releases up
    #: to 0.8.0 did not store this.
    source: str = ""
    #: The version of Python on that member; empty in the reports of earlier releases.
    python: str = ""

    def python_differs(self, other: Report) -> bool:
        return other.python not in ("", self.python)

    def why_differs(self, other: Report) -> str:
        """Return the possible causes of a difference from another copy."""
        cause = "a command is not deterministic, or its code was changed"
        if not self.python_differs(other):
            return cause
        return (
            f"a result depends on the version of Python, which is {self.python} here "
            f"and was {other.python} for that copy, or {cause}"
        )


def accepted_changes(cls: type) -> list[str]:
    """Return the entries of a class's switch; raise :exc:`TypeError` if malformed."""
    entries = getattr(cls, SWITCH, [])
    if not isinstance(entries, list | tuple) or not all(
        isinstance(entry, str) and _ENTRY.fullmatch(entry) for entry in entries
    ):
        raise TypeError(
            f'{SWITCH} must be a list of entries such as "jobs[].state@5d1f03aa", '
            "without an annotation; remove it, and copy the list that check_upgrade() "
            "or the member then suggests"
        )
    return [*entries]


def root_of(path: str) -> str:
    """Return the top-level field or the parameter in which a path lies."""
    match = _ROOT.match(path)
    assert match is not None
    return match[0]


def _is_within(path: str, outer: str) -> bool:
    return path == outer or path.startswith((f"{outer}.", f"{outer}[", f"{outer}#"))


def dropped_fields(in_use: Iterable[str], now: Report) -> list[str]:
    """Return the paths in ``in_use`` that a report lacks, but whose record it has."""
    present = {"", *now.checksums}
    return sorted(
        path
        for path in set(in_use) - present
        # What is inside a removed field is a part of that field's value.
        if _LAST_FIELD.sub("", path) in present
    )


def _altered(first: Report, second: Report) -> list[str]:
    return sorted(
        path
        for path, checksum in second.checksums.items()
        if first.checksums.get(path, checksum) != checksum
    )


def changes(earlier: Report, now: Report) -> list[str]:
    """
    Return the paths in which a program would see a change that was not deliberate.

    A new path is no change, nor is the loss of a field that held only its default.
    """
    paths = [*dropped_fields(earlier.in_use, now), *_altered(earlier, now)]
    return [path for path in paths if not now.version.accepts(path, earlier.version)]


def differences(own: Report, other: Report) -> dict[str, int]:
    """
    Return the checksums of another member that differ from this member's.

    Either member may have the newer class. A path that only one of them has counts if
    it is a field in which the other member holds data, and this one would lose it.
    """
    return {
        path: other.checksums[path]
        for path in [*dropped_fields(other.in_use, own), *_altered(own, other)]
        if not own.version.excuses(path, other.version)
    }

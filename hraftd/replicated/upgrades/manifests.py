"""
The description of its class that each member announces when it starts.

A *manifest* travels as one more line among the member's layouts (``Batch.offers``).
Data from release 0.4.0 has none. The line starts with the number of its format.
"""

from __future__ import annotations

import json
import zlib
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING

import msgspec

from hraftd import __version__
from hraftd.replicated.code.fingerprints import is_changed
from hraftd.replicated.upgrades.edits import ClassVersion
from hraftd.replicated.upgrades.schemas import (
    Schema,
    moved_fields,
    value_conflicts,
    without_unset,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

_PREFIX = "manifest 1 "

#: The line in a member's layout that says that it can apply remote calls.
REMOTE_CALLS = "support for remote calls (hraftd 0.5)"

#: The line that says that a member can read format 3. Without it, a member of 1.4.0
#: would convert datetimes to UTC.
TIME_ZONES = "support for time zones (hraftd 0.6)"

#: The line that names a member's release of hraftd. Releases up to 1.4.0 omit it.
RELEASE = f"hraftd {__version__}"


class Signature(msgspec.Struct, frozen=True):
    """One version of a command."""

    parameters: dict[str, Schema]
    required: list[str]
    #: See :mod:`hraftd.replicated.code.fingerprints`.
    code: str
    is_retired: bool


class Manifest(msgspec.Struct, frozen=True, dict=True):
    """One version of a class."""

    commands: dict[str, Signature]
    state: Schema
    #: Empty in the journals of release 0.5.0.
    version: ClassVersion = ClassVersion()

    def refusals(
        self,
        name: str,
        given: Collection[str],
        reader: Manifest,
        needs: Collection[str],
        *,
        validators: bool = True,
    ) -> Iterator[str]:
        """
        Yield each reason why another version could not decode a call of this one.

        :param needs: the layout that the call uses.
        :param validators: whether a difference in validators is a reason.
        """
        ours = self.commands[name]
        theirs = reader.commands[name]
        for parameter in theirs.required:
            if parameter not in given:
                yield f"requires {name}({parameter})"
        for parameter in given:
            written = ours.parameters[parameter]
            read = theirs.parameters.get(parameter)
            if written != read:
                written = without_unset(written, read or {}, needs)
                yield from value_conflicts(written, read or {}, validators=validators)

    def misreadings(
        self, name: str, given: Collection[str], reader: Manifest
    ) -> Iterator[tuple[str, str]]:
        """Yield each parameter that another version would misread, and what in it."""
        ours = self.commands[name].parameters
        theirs = reader.commands[name].parameters
        for parameter in given:
            written = ours.get(parameter, {})
            read = theirs.get(parameter, {})
            if written != read:
                for moved in moved_fields(written, read):
                    yield f"{name}({parameter})", moved

    def edited_from(
        self, other: Manifest, ignored: frozenset[str] = frozenset()
    ) -> Iterator[tuple[str, str]]:
        """Yield each command whose code differs, with its fingerprint in the other."""
        for name, theirs in other.commands.items():
            ours = self.commands.get(name)
            if ours and is_changed(theirs.code, ours.code, ignored):
                yield name, theirs.code

    @property
    def interface(self) -> int:
        """A checksum of the commands' parameters, which does not cover any code."""
        parameters = {
            name: (signature.parameters, signature.required)
            for name, signature in self.commands.items()
        }
        return zlib.crc32(json.dumps(msgspec.to_builtins(parameters)).encode())

    @cached_property
    def line(self) -> str:
        # Unlike msgspec, this module can write an infinite limit.
        return _PREFIX + json.dumps(msgspec.to_builtins(self), separators=(",", ":"))


@lru_cache(maxsize=64)
def manifest_in(offers: frozenset[str]) -> Manifest | None:
    """Return the manifest among a member's offers, if there is one."""
    for line in offers:
        if line.startswith(_PREFIX):
            return msgspec.convert(json.loads(line.removeprefix(_PREFIX)), Manifest)
    return None

"""
Computes and compares fingerprints of code, to notice that it has been edited.

A fingerprint has a checksum for each *part* of the code, such as a function, a default
or a constant; :mod:`hraftd.replicated.code.dependencies` finds them. Adding a
parameter, a field or a method only adds a part. Not all code is covered, so equal
fingerprints are no proof of equal behaviour.

Fingerprints are stored in manifests. Their text is the name of the format, followed by
``key:basis:checksum`` for each part. Fingerprints of different formats are never called
different, and neither are checksums with different bases.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import TYPE_CHECKING

from hraftd.replicated.code.dependencies import CALL, DEFINED, parts_of

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: Change this word if unchanged code gets other checksums. Release 0.5.0 has its
#: version of Python in this place.
_FORMAT = "source-1"


def fingerprint(values: Mapping[str, object], classes: Sequence[type]) -> str:
    """
    Return the fingerprint of a command, or of the validators of a class.

    :param values: the method or the validators, by name.
    :param classes: where to look for the methods and constants that the code names.
    """
    words = [
        f"{_checksum(key)}:{_checksum(basis)}:{_checksum(' '.join(sorted(texts)))}"
        for (key, basis), texts in parts_of(values, classes).items()
    ]
    return " ".join([_FORMAT, *sorted(words)])


@lru_cache(1024)
def is_changed(earlier: str, now: str, ignored: frozenset[str] = frozenset()) -> bool:
    """Return whether an edit changed a part, or deleted a name that the code uses."""
    before = _checksums_in(earlier)
    after = _checksums_in(now)
    keys = {*map(_checksum, ignored)}
    before = {part: before[part] for part in before if part[0] not in keys}
    if any(before[part] != after[part] for part in before.keys() & after.keys()):
        return True
    removed = before.keys() - after.keys()
    return bool(after) and any(basis == _checksum(DEFINED) for _, basis in removed)


def is_different(first: str, second: str) -> bool:
    """Return whether a part was changed, added or removed between two fingerprints."""
    ours = _keys_in(first)
    theirs = _keys_in(second)
    return bool(ours and theirs) and (ours != theirs or is_changed(first, second))


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='backslashreplace')):x}"


def _keys_in(text: str) -> set[str]:
    """Return the keys of the parts that exist whether or not there is source."""
    return {key for key, basis in _checksums_in(text) if basis != _checksum(CALL)}


def _checksums_in(text: str) -> dict[tuple[str, str], str]:
    """Return the checksums by key and basis; none if the text has another format."""
    name, _, words = text.partition(" ")
    if name != _FORMAT:
        return {}
    parts = (word.split(":") for word in words.split())
    return {(key, basis): checksum for key, basis, checksum in parts}

"""
The argument and result types of the Commands between servers.

AMP's own types accept numbers of any size and names with any content. The types here
are strict, because the bytes could come from any program: each raises :exc:`ValueError`
for a value that an hraftd server would never write.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.common.addresses import parse_address
from hraftd.peers.schema import StrictArgument
from hraftd.raft.configuration import check_server_id
from hraftd.raft.snapshot_digest import DIGEST_BYTES

if TYPE_CHECKING:
    from enum import Enum

#: The largest term or index: the largest integer that SQLite can store.
MAX_COUNT = 2**63 - 1
#: The maximum length of a server or cluster id, in bytes.
MAX_NAME = 255
#: The maximum size of the packed entries, or of the snapshot chunk, in one request. It
#: keeps the whole request, with all its keys and other arguments, below
#: :data:`hraftd.peers.boxes.MAX_BOX`.
MAX_PACKED = 31 << 20


class Count(StrictArgument):
    """A term, an index or a version: decimal digits, 0 to ``MAX_COUNT``."""

    def fromString(self, inString: bytes) -> int:
        """Parse a number, rejecting signs, spaces, underscores and leading zeros."""
        # Check the length first, since converting a very long number is slow.
        if len(inString) > 19 or not inString.isdigit():
            raise ValueError("a number must have 1 to 19 digits")
        if inString[0] == b"0"[0] and inString != b"0":
            raise ValueError("a number must not have a leading zero")
        count = int(inString)
        if count > MAX_COUNT:
            raise ValueError(f"{count} is not between 0 and {MAX_COUNT}")
        return count

    def toString(self, inObject: int) -> bytes:
        if not 0 <= inObject <= MAX_COUNT:
            raise ValueError(f"{inObject} is not between 0 and {MAX_COUNT}")
        return b"%d" % inObject


class Flag(StrictArgument):
    """A boolean, sent as ``0`` or ``1``."""

    def fromString(self, inString: bytes) -> bool:
        if inString not in (b"0", b"1"):
            raise ValueError("a flag must be 0 or 1")
        return inString == b"1"

    def toString(self, inObject: bool) -> bytes:
        return b"1" if inObject else b"0"


class OneOf(StrictArgument):
    """An AMP argument that holds a member of a string-valued enumeration."""

    def __init__(self, choices: type[Enum], *, optional: bool = False) -> None:
        StrictArgument.__init__(self, optional=optional)
        self._name = choices.__name__.lower()
        self._choices = {str(choice.value).encode(): choice for choice in choices}

    def fromString(self, inString: bytes) -> Enum:
        choice = self._choices.get(inString)
        if choice is None:
            raise ValueError(f"unknown {self._name} value")
        return choice

    def toString(self, inObject: Enum) -> bytes:
        return str(inObject.value).encode()


class Digest(StrictArgument):
    """The digest of a snapshot: ``DIGEST_BYTES`` bytes."""

    def fromString(self, inString: bytes) -> bytes:
        if len(inString) != DIGEST_BYTES:
            raise ValueError(f"a digest must be {DIGEST_BYTES} bytes long")
        return inString

    def toString(self, inObject: bytes) -> bytes:
        return self.fromString(inObject)


class Name(StrictArgument):
    """
    The id of a server or a cluster: printable, 1 to ``MAX_NAME`` bytes of UTF-8.

    Names are logged and quoted in error messages, so they must not contain line breaks,
    which could forge a log line.
    """

    def fromString(self, inString: bytes) -> str:
        name = inString.decode("utf-8", "replace")
        self._check(inString, name)
        return name

    def toString(self, inObject: str) -> bytes:
        encoded = inObject.encode("utf-8")
        self._check(encoded, inObject)
        return encoded

    def _check(self, encoded: bytes, name: str) -> None:
        if not 1 <= len(encoded) <= MAX_NAME:
            raise ValueError(f"a name must be 1 to {MAX_NAME} bytes long")
        if not name.isprintable() or "\N{REPLACEMENT CHARACTER}" in name:
            raise ValueError("a name must be printable UTF-8")


class NewServerId(Name):
    """The id of a server that is being added to the cluster."""

    def _check(self, encoded: bytes, name: str) -> None:
        check_server_id(name)


class DialledAddress(Name):
    """
    A ``host:port`` address to connect to.

    An empty string is accepted only if ``may_be_empty`` is true.
    """

    def __init__(self, *, may_be_empty: bool = False, optional: bool = False) -> None:
        Name.__init__(self, optional=optional)
        self._may_be_empty = may_be_empty

    def _check(self, encoded: bytes, name: str) -> None:
        if name or not self._may_be_empty:
            parse_address(name)


class LongBytes(StrictArgument):
    """An AMP argument that holds a byte string, up to a maximum length."""

    def __init__(self, limit: int = MAX_PACKED) -> None:
        StrictArgument.__init__(self)
        self._limit = limit

    def fromString(self, inString: bytes) -> bytes:
        if len(inString) > self._limit:
            raise ValueError(
                f"the payload of {len(inString)} bytes exceeds the limit of "
                f"{self._limit} bytes per request"
            )
        return inString

    def toString(self, inObject: bytes) -> bytes:
        return self.fromString(inObject)

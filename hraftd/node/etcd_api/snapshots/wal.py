"""
Recognises the write-ahead log that restoring a snapshot leaves, and reads its members.

Such a log adds each member with one entry, and then records a snapshot of those
entries. etcd appends to it as soon as it takes part in an election. From then on its
database may lack committed writes, and differ from the other members'.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, BinaryIO

import msgspec

from hraftd.node.etcd_api.protobuf import CLASSES, PARSE_ERRORS

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The types of records. The metadata holds the ids, and the state the term and vote.
_METADATA, _ENTRY, _STATE, _CHECKSUM, _SNAPSHOT = range(1, 6)

#: The records before and after the entries of a restored log. Its first snapshot is
#: empty.
_HEAD = [_CHECKSUM, _METADATA, _SNAPSHOT]
_TAIL = [_STATE, _SNAPSHOT]

#: A log that exceeds these limits has been used.
_MAX_RECORDS = 1000
_MAX_RECORD_BYTES = 64 << 10


class RestoredMember(msgspec.Struct, frozen=True):
    """A member of the restored cluster."""

    #: Derived from its URLs and the ``--initial-cluster-token``.
    id: int
    name: str
    peer_urls: list[str] = msgspec.field(name="peerURLs")


def restored_members(log: BinaryIO) -> list[RestoredMember] | None:
    """Return the members in a restored log; ``None`` if it is used or damaged."""
    try:
        data = islice(_records(log), _MAX_RECORDS)
        records = [*map(CLASSES["WalRecord"].FromString, data)]
        entries = [it for it in records if it.type == _ENTRY]
        expected = [*_HEAD, *[_ENTRY] * len(entries), *_TAIL]
        if not entries or [it.type for it in records] != expected:
            return None
        return [_member_in(it.data) for it in entries]
    except (*PARSE_ERRORS, msgspec.DecodeError):
        return None


def _records(log: BinaryIO) -> Iterator[bytes]:
    """Yield the records up to the zeros that fill the rest of the file."""
    # Each follows its size, whose highest byte says how much padding follows.
    while size := int.from_bytes(log.read(8)[:7], "little"):
        yield log.read(min(size, _MAX_RECORD_BYTES))
        log.read(-size % 8)


def _member_in(entry: bytes) -> RestoredMember:
    change = CLASSES["WalEntry"].FromString(entry).change
    return msgspec.json.decode(change.member, type=RestoredMember)

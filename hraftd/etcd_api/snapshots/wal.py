"""
Recognises the write-ahead log that restoring a snapshot leaves, and reads its members.

Such a log adds each member with one entry, and then records a snapshot of those
entries. etcd appends to it as soon as it takes part in an election. From then on its
database may lack committed writes, and differ from the other members'.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import TYPE_CHECKING, BinaryIO

import msgspec

from hraftd.etcd_api.protobuf import CLASSES, PARSE_ERRORS

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The types of the records: a checksum, the ids, an empty snapshot, the entries, the
#: term and vote, and the snapshot.
_ENTRY = 2
_RESTORED = re.compile("4 1 5 (2 )+3 5")

#: A log that exceeds these limits has been used.
_MAX_RECORDS = 1000
_MAX_RECORD_BYTES = 64 << 10


class Member(msgspec.Struct, frozen=True):
    """A member of the restored cluster."""

    #: Derived from its URLs and the ``--initial-cluster-token``.
    id: int
    name: str
    peer_urls: list[str] = msgspec.field(name="peerURLs")


def restored_members(log: BinaryIO) -> list[Member] | None:
    """Return the members in a restored log; ``None`` if it is used or damaged."""
    try:
        data = islice(_records(log), _MAX_RECORDS)
        records = [*map(CLASSES["WalRecord"].FromString, data)]
        if not _RESTORED.fullmatch(" ".join(str(it.type) for it in records)):
            return None
        return [_member_in(it.data) for it in records if it.type == _ENTRY]
    except (*PARSE_ERRORS, msgspec.DecodeError):
        return None


def _records(log: BinaryIO) -> Iterator[bytes]:
    """Yield the records up to the zeros that fill the rest of the file."""
    # Each follows its size, whose highest byte says how much padding follows.
    while size := int.from_bytes(log.read(8)[:7], "little"):
        yield log.read(min(size, _MAX_RECORD_BYTES))
        log.read(-size % 8)


def _member_in(entry: bytes) -> Member:
    change = CLASSES["WalEntry"].FromString(entry).change
    return msgspec.json.decode(change.member, type=Member)

"""The header of a snapshot, in each of its formats (:mod:`hraftd.node.kv.snapshot`)."""

from __future__ import annotations

import struct
from struct import Struct

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.commands import BATCH_VERSION, FIRST_VERSION, NEWEST_VERSION
from hraftd.node.kv.ttl import MAX_MILLISECONDS

#: The first byte of the first chunk. Format 3 dates from hraftd 0.1.0, the first
#: release, and will always be readable. A layout that older servers cannot read gets a
#: new number.
FORMAT = 3
VERSIONED_FORMAT = 4
JOURNAL_FORMAT = 5
BATCH_OFFSET_FORMAT = 6
BUMP_FORMAT = 7

_HEADER = Struct(">BQQQQ")
_VERSIONED_HEADER = Struct(">BQQQQI")
_JOURNAL_HEADER = Struct(">BQQQQIQ")
_BATCH_OFFSET_HEADER = Struct(">BQQQQIQQ")
_BUMP_HEADER = Struct(">BQQQQIQQQ")
_HEADERS = {
    FORMAT: _HEADER,
    VERSIONED_FORMAT: _VERSIONED_HEADER,
    JOURNAL_FORMAT: _JOURNAL_HEADER,
    BATCH_OFFSET_FORMAT: _BATCH_OFFSET_HEADER,
    BUMP_FORMAT: _BUMP_HEADER,
}


class Header(msgspec.Struct, frozen=True):
    """A snapshot's header: its item counts, cluster clock and wire version."""

    keys: int
    idempotency_keys: int = 0
    deadlines: int = 0
    clock: int = 0
    #: The oldest wire version whose servers can hold the state.
    version: int = FIRST_VERSION
    journal_items: int = 0
    #: See :mod:`hraftd.node.kv.etcd.batches`.
    batch_offset: int = 0
    #: See :meth:`hraftd.node.kv.store.KeyValueStore.apply_no_op`.
    bump: int = 0


def encode_header(header: Header) -> bytes:
    """Encode a header in the oldest format that can represent it."""
    numbers = header.keys, header.idempotency_keys, header.deadlines, header.clock
    fields = msgspec.structs.astuple(header)
    if header.bump:
        return _BUMP_HEADER.pack(BUMP_FORMAT, *fields)
    if header.batch_offset:
        return _BATCH_OFFSET_HEADER.pack(BATCH_OFFSET_FORMAT, *fields[:-1])
    if header.journal_items:
        return _JOURNAL_HEADER.pack(
            JOURNAL_FORMAT, *numbers, header.version, header.journal_items
        )
    if header.version == FIRST_VERSION:
        return _HEADER.pack(FORMAT, *numbers)
    return _VERSIONED_HEADER.pack(VERSIONED_FORMAT, *numbers, header.version)


def snapshot_version(first_chunk: bytes) -> int:
    """Return the minimum wire version that a server needs to load a snapshot."""
    try:
        return read_header(first_chunk)[0].version
    except CodecError:
        # Every server refuses it.
        return FIRST_VERSION


def read_header(chunk: bytes) -> tuple[Header, int]:
    """
    Parse the header in a snapshot's first chunk; return it and its end offset.

    :raises CodecError: if it is malformed, or this version does not support its format.
    """
    if not chunk:
        raise CodecError("the snapshot is missing its format byte")
    if chunk[0] not in _HEADERS:
        reason = (
            f"the snapshot has format {chunk[0]}, but this version of hraftd supports "
            f"only formats {FORMAT} to {max(_HEADERS)}"
        )
        if 0 < chunk[0] < FORMAT:
            # This format predates the first release, which can still read it.
            reason += "; run hraftd 0.1.0 and make a backup to convert it to format 3"
        raise CodecError(reason)
    try:
        header = Header(*_HEADERS[chunk[0]].unpack_from(chunk)[1:])
    except struct.error as error:
        raise CodecError("the snapshot header is truncated") from error
    if header.clock > MAX_MILLISECONDS:
        raise CodecError(
            f"the timestamp in the snapshot header is out of range: {header.clock}"
        )
    if chunk[0] != FORMAT and header.version < BATCH_VERSION:
        raise CodecError(
            f"wire version {header.version} is invalid for snapshot format {chunk[0]}"
        )
    if header.version > NEWEST_VERSION:
        raise CodecError(
            f"the snapshot needs wire version {header.version}, but this version of "
            f"hraftd supports only up to {NEWEST_VERSION}; upgrade hraftd"
        )
    return header, _HEADERS[chunk[0]].size

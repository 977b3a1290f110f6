"""
The encoding of entries and configurations, both on disk and on the wire.

An entry's *payload* is encoded as one byte for its kind, followed by a body.
:mod:`hraftd.storage.log_table` stores these bytes in a row, and AppendEntries sends
them as part of its *packed entries*. The kind bytes are letters and configurations are
JSON, so that people can read the log with the ``sqlite3`` shell. A configuration has
the same JSON text everywhere: in an entry, with a snapshot, and on the wire. Packed
entries begin with a format byte, which changes whenever their layout changes.

A peer may send, and a damaged disk may return, arbitrary bytes. The functions here
never execute what they read, and raise :class:`CodecError` for any malformed input.
They do not parse commands, which belong to the state machine
(:mod:`hraftd.node.kv.commands`).
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, assert_never

import msgspec

from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, NoOp

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.raft.messages import Payload


class CodecError(ValueError):
    """The bytes are malformed, or the value cannot be encoded."""


#: The first byte of packed entries. A layout that older servers cannot read must get a
#: new value.
FORMAT = 1

_NO_OP = b"N"
_COMMAND = b"C"
_MEMBERS = b"M"

#: Precedes each packed payload: the entry's term, and the payload's length in bytes.
_HEADER = Struct(">QI")

#: The largest length that fits into the header.
_LONGEST = 2**32 - 1

#: The largest term and index: on disk they are signed integers of 64 bits.
_LARGEST = 2**63 - 1

_FORMAT_BYTE = bytes([FORMAT])


class _Member(msgspec.Struct, forbid_unknown_fields=True):
    # In alphabetical order, which is also the order in which they are encoded.
    http: str
    id: str
    raft: str
    suffrage: Suffrage


class _Document(msgspec.Struct, forbid_unknown_fields=True):
    """The schema of a configuration's JSON encoding."""

    servers: list[_Member]


def encode_payload(payload: Payload) -> bytes:
    """
    Return the encoding of an entry's payload.

    :raises CodecError: if a configuration cannot be encoded, because two members have
        the same id or a string is not valid Unicode.
    """
    match payload:
        case bytes():
            return _COMMAND + payload
        case Configuration():
            return _MEMBERS + encode_configuration(payload)
        case NoOp():
            return _NO_OP
        case _:
            assert_never(payload)


def decode_payload(data: bytes) -> Payload:
    """Decode a payload; the inverse of :func:`encode_payload`."""
    kind = data[:1]
    if kind == _COMMAND:
        return data[1:]
    if kind == _MEMBERS:
        return decode_configuration(data[1:])
    if kind == _NO_OP:
        if len(data) != 1:
            raise CodecError(
                f"a no-op entry has {len(data) - 1} unexpected trailing bytes"
            )
        return NoOp()
    if not kind:
        raise CodecError("the payload is empty")
    raise CodecError(f"unknown payload kind {kind!r}")


def encode_configuration(configuration: Configuration) -> bytes:
    """
    Return a configuration as JSON: keys sorted, no spaces, UTF-8.

    :raises CodecError: if two members have the same id, or a string is not valid
        Unicode.
    """
    ids = {server.id for server in configuration.servers}
    if len(ids) != len(configuration.servers):
        raise CodecError("two members of the configuration have the same id")
    members = [
        _Member(
            id=member.id, raft=member.raft, http=member.http, suffrage=member.suffrage
        )
        for member in configuration.servers
    ]
    try:
        return msgspec.json.encode(_Document(members))
    except UnicodeEncodeError as error:
        raise CodecError("a member's name or address is not valid Unicode") from error


def decode_configuration(text: bytes) -> Configuration:
    """Decode a configuration; the inverse of :func:`encode_configuration`."""
    try:
        members = msgspec.json.decode(text, type=_Document).servers
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CodecError(f"invalid configuration: {error}") from error
    configuration = Configuration(
        tuple(
            Server(member.id, member.raft, member.http, member.suffrage)
            for member in members
        )
    )
    # Each configuration has exactly one encoding. So this also rejects a repeated key,
    # a different order, and anything else that the JSON parser tolerates.
    if encode_configuration(configuration) != text:
        raise CodecError("the configuration is not in canonical form")
    return configuration


def pack_entries(entries: Sequence[Entry]) -> bytes:
    """
    Serialise consecutive entries into a single byte string.

    The indexes are not included: the receiver derives them from the ``prev_log_index``
    of AppendEntries.

    :raises CodecError: if the entries are not consecutive, or one cannot be encoded.
    """
    parts = [_FORMAT_BYTE]
    first_index = entries[0].index if entries else 0
    for index, entry in enumerate(entries, first_index):
        if entry.index != index:
            raise CodecError(f"expected entry {index}, got entry {entry.index}")
        if not 0 < entry.term <= _LARGEST:
            raise CodecError(f"entry {index} has an invalid term: {entry.term}")
        kind = _COMMAND
        body = entry.payload
        if not isinstance(body, bytes):
            encoded = encode_payload(body)
            kind = encoded[:1]
            body = encoded[1:]
        # Kind and body are separate parts, so that a large command is copied only once.
        length = len(body) + 1
        if length > _LONGEST:
            raise CodecError(f"a payload of {length} bytes is too large to encode")
        parts += (_HEADER.pack(entry.term, length), kind, body)
    return b"".join(parts)


def unpack_entries(data: bytes, first_index: int) -> tuple[Entry, ...]:
    """
    Return the entries that are packed in these bytes.

    :param first_index: the index of the first entry.
    :raises CodecError: if the bytes are malformed.
    """
    if data[:1] != _FORMAT_BYTE:
        if not data:
            raise CodecError("the encoded entries are missing their format byte")
        raise CodecError(
            f"unsupported entry format {data[0]}; expected format {FORMAT}"
        )
    if first_index < 1:
        raise CodecError(f"invalid entry index {first_index}: must be at least 1")
    entries: list[Entry] = []
    add = entries.append
    unpack = _HEADER.unpack_from
    header_size = _HEADER.size
    index = first_index
    position = 1
    end = len(data)
    while position < end:
        body = position + header_size
        if body > end:
            raise CodecError(f"the data is truncated in the header of entry {index}")
        term, length = unpack(data, position)
        position = body + length
        if position > end:
            raise CodecError(f"the data is truncated in the payload of entry {index}")
        if not 0 < term <= _LARGEST:
            raise CodecError(f"entry {index} has an invalid term: {term}")
        if length and data[body] == _COMMAND[0]:
            add(Entry(index, term, data[body + 1 : position]))
        else:
            add(Entry(index, term, decode_payload(data[body:position])))
        index += 1
    if index - 1 > _LARGEST:
        raise CodecError(f"entry index {index - 1} is too large")
    return tuple(entries)

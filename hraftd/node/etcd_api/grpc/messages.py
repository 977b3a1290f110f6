"""
Reads protocol buffers into dictionaries, and writes them from the JSON API's responses.

The ``protobuf`` library handles a message in one call. A large one is therefore split
into slices of whole fields, which the format allows, so that it delays no heartbeat.
"""

from __future__ import annotations

import re
from collections import deque
from functools import cache, lru_cache
from itertools import islice
from operator import length_hint
from typing import TYPE_CHECKING, Any, TypedDict

import msgspec
from google.protobuf.message import DecodeError

from hraftd.node.etcd_api.protobuf import CLASSES, PARSE_ERRORS, SCALARS
from hraftd.node.etcd_api.protocol import MESSAGES, METHODS
from hraftd.node.etcd_api.wire import TOO_MANY_OPERATIONS, etcd_refusal
from hraftd.node.kv.etcd.checks import NESTED_TOO_DEEPLY
from hraftd.node.kv.etcd.layout import KEYS, LINE, from_base64, key_of
from hraftd.node.kv.records import INDEX_BYTES, unpack_index

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.etcd_api.wire import Header
    from hraftd.node.kv.etcd.view import Steps

#: About how many bytes, or how many messages, are handled in one step.
SLICE_BYTES = 4096
_AT_ONCE = 200

#: A slice takes as long as this many messages, besides those that it contains.
_SLICE_WORK = 4

#: How deeply messages may be nested. This is the limit of the ``protobuf`` library.
_MAX_DEPTH = 100

_MALFORMED = "the request is not a valid protocol buffer"

#: The wire types of varints and of values with a length.
_VARINT = 0
_LENGTH_PREFIXED = 2
#: The size of each wire type that has a fixed size.
_FIXED_SIZES = {1: 8, 5: 4}

#: Each byte of a varint that is not its last, and each varint of one or two bytes.
_CONTINUED = [bytes([0x80 | bits]) for bits in range(0x80)]
_SHORT_VARINTS = [bytes([bits]) for bits in range(0x80)]
_SHORT_VARINTS += [low + high for high in _SHORT_VARINTS[1:] for low in _CONTINUED]

#: Stands for the header line of a stored value that has none.
_WITHOUT_LINE = b"0", b"1", b"0", b"text"

#: The fields of each message that hold other messages, by number.
_NESTED = {
    message: {field.number: field for field in fields if field.kind in MESSAGES}
    for message, fields in MESSAGES.items()
}


#: The response to a transaction of several puts, in JSON.
_ONLY_PUTS = re.compile(
    r'\{"succeeded":true,"responses":'
    r'\[(\{"response_put":\{"header":\{"revision":"\d+"\}\}\})(?:,\1)++\]\}'
)

_RENEWAL = METHODS["Lease/LeaseKeepAlive"]
_COUNT_OF_ONE: bytes = CLASSES["RangeResponse"](count=1).SerializeToString()

#: The name of each field, whether it holds messages, and whether it is a list. Asking a
#: descriptor is slow.
_FIELDS = {
    CLASSES[message].DESCRIPTOR.fields_by_name[name]: (name, kind in MESSAGES, is_list)
    for message, fields in MESSAGES.items()
    for _, name, kind, is_list in fields
}


# Requests.


def decode_at_once(message: str, data: bytes, max_operations: int) -> dict[str, Any]:
    """Like :func:`decode`, for a request of up to :data:`SLICE_BYTES`."""
    try:
        parsed = CLASSES[message].FromString(data)
        return _fields_of(parsed, iter(range(2 * max_operations + 1)))
    except PARSE_ERRORS:
        raise etcd_refusal(400, _MALFORMED) from None


def decode(message: str, data: bytes, max_operations: int) -> Steps[dict[str, Any]]:
    """
    Return the fields that are set in a request. Unknown fields are skipped.

    :raises Refusal: if the request is malformed, or contains more messages than
        ``max_operations`` operations would need.
    """
    # Each operation takes two messages, and the request itself one more.
    allowance = iter(range(2 * max_operations + 2))
    try:
        return (yield from _decode(message, memoryview(data), allowance, 0))
    except (*PARSE_ERRORS, IndexError):
        raise etcd_refusal(400, _MALFORMED) from None


def _decode(
    message: str, data: memoryview, allowance: Iterator[int], depth: int
) -> Steps[dict[str, Any]]:
    if depth > _MAX_DEPTH:
        raise etcd_refusal(400, NESTED_TOO_DEEPLY)
    _take(allowance)
    if len(data) <= SLICE_BYTES or not _NESTED[message]:
        return _fields_of(CLASSES[message].FromString(data), allowance)
    fields: dict[str, Any] = {}
    work = 0
    for piece, count, number, content in _slices(data):
        left = length_hint(allowance)
        if (field := _NESTED[message].get(number)) is None:
            found = _fields_of(CLASSES[message].FromString(piece), allowance)
        else:
            inner = yield from _decode(field.kind, content, allowance, depth + 1)
            found = {field.name: [inner] if field.is_repeated else inner}
        for name, value in found.items():
            if isinstance(value, list):
                fields.setdefault(name, []).extend(value)
            else:
                fields[name] = value
        # A slice with a few long values is quick, and a pause would cost more.
        work += _SLICE_WORK + count + left - length_hint(allowance)
        if field is not None or work >= _AT_ONCE:
            work = 0
            yield
    return fields


def _slices(data: memoryview) -> Iterator[tuple[memoryview, int, int, memoryview]]:
    """
    Split a message into runs of small fields, and single large fields.

    :return: each slice, and how many fields it has. A large field also has its number
        and its content; for a run, the number is 0.
    """
    start = end = count = 0
    length = len(data)
    while end < length:
        count += 1
        begin = end
        tag = data[begin]
        position = begin + 1
        # Most numbers have one byte, and a call for each would slow down bulk loads.
        if tag >= 0x80:
            tag, position = _read_varint(data, begin)
        if tag & 7 == _VARINT:
            _, end = _read_varint(data, position)
        elif tag & 7 == _LENGTH_PREFIXED:
            if (size := data[position]) < 0x80:
                position += 1
            else:
                size, position = _read_varint(data, position)
            end = position + size
        elif tag & 7 in _FIXED_SIZES:
            end = position + _FIXED_SIZES[tag & 7]
        else:
            raise DecodeError
        if end > length:
            raise DecodeError
        if end - begin > SLICE_BYTES:
            yield data[start:begin], count - 1, 0, data[:0]
            yield data[begin:end], 1, tag >> 3, data[position:end]
        elif end - start > SLICE_BYTES:
            yield data[start:end], count, 0, data[:0]
        else:
            continue
        start = end
        count = 0
    yield data[start:], count, 0, data[:0]


def _read_varint(data: memoryview, position: int) -> tuple[int, int]:
    """Return the number at a position, and the position after it."""
    number = 0
    for shift in range(0, 70, 7):
        byte = data[position]
        position += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, position
    raise DecodeError


def _take(allowance: Iterator[int]) -> None:
    if next(allowance, None) is None:
        raise etcd_refusal(400, TOO_MANY_OPERATIONS)


def _fields_of(message: Any, allowance: Iterator[int]) -> dict[str, Any]:
    """Convert a parsed message to a dictionary, counting the messages inside it."""
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        name, is_nested, is_repeated = _FIELDS[field]
        if not is_nested:
            fields[name] = list(value) if is_repeated else value
        elif is_repeated:
            items = fields[name] = []
            # A copy of a repeated field is faster to iterate over.
            for each in value[:]:
                _take(allowance)
                items.append(_fields_of(each, allowance))
        else:
            _take(allowance)
            fields[name] = _fields_of(value, allowance)
    return fields


# Responses.


def _build_json_types() -> dict[str, Any]:
    """Return types with which msgspec converts quoted numbers and base64 quickly."""
    typed_dict: Any = TypedDict
    types = {
        message: typed_dict(message, {field.name: Any for field in fields}, total=False)
        for message, fields in MESSAGES.items()
    }
    # Transactions are recursive, so the fields get their types only once all exist.
    for message, fields in MESSAGES.items():
        for _, name, kind, is_repeated in fields:
            hint: Any = types.get(kind) or SCALARS.get(kind, str)
            types[message].__annotations__[name] = list[hint] if is_repeated else hint
    return types


_JSON_TYPES = _build_json_types()


@cache
def _json_decoder(message: str) -> msgspec.json.Decoder[dict[str, Any]]:
    return msgspec.json.Decoder(_JSON_TYPES[message], strict=False)


@lru_cache(16)
def encode_header(header: Header) -> bytes:
    """Return a response's header, to which :func:`encode`'s result can be appended."""
    # Every write has a revision of its own, and the library takes three times as long.
    cluster, member, revision, term = header
    fields = b"%b\x18%b\x20%b" % (
        _encode_ids(cluster, member),
        _varint(revision),
        _varint(term),
    )
    return b"\x0a" + _SHORT_VARINTS[len(fields)] + fields


@lru_cache(16)
def _encode_ids(cluster: int, member: int) -> bytes:
    return b"\x08%b\x10%b" % (_varint(cluster), _varint(member))


def encode_keys(names: list[str], records: list[bytes], *, keys_only: bool) -> bytes:
    """
    Return stored keys as fields of a range's response.

    This reads a record as :meth:`hraftd.node.kv.etcd.layout.KeyValue.read` does. An
    object for each key, whether that one or the library's, would slow down large pages.
    """
    parts: list[bytes] = []
    match = LINE.match
    skipped = len(KEYS)
    varint = _varint
    for name, record in zip(names, records, strict=True):
        if line := match(record, INDEX_BYTES):
            created, version, lease, kind = line.groups()
            start = line.end()
        else:
            created, version, lease, kind = _WITHOUT_LINE
            start = INDEX_BYTES
        key = name[skipped:].encode("latin-1", "replace")
        [index] = unpack_index(record)
        changed = varint(index)
        # The tags are those of the fields 1 to 6 of a KeyValue, and 2 of the response.
        head = b"\x0a%b%b\x10%b\x18%b\x20%b" % (
            varint(len(key)),
            key,
            changed if created == b"0" else varint(int(created) or index),
            changed,
            varint(int(version)),
        )
        if lease != b"0":
            head += b"\x30" + varint(int(lease) % 2**64)
        value = b"" if keys_only else record[start:]
        if kind == b"base64":
            value = from_base64(value)
        if value:
            head += b"\x2a" + varint(len(value))
        parts += b"\x12", varint(len(head) + len(value)), head, value
    return b"".join(parts)


def encode_found(name: str, record: bytes) -> bytes:
    """Return what follows the header in the response to a read that found one key."""
    return encode_keys([name], [record], keys_only=False) + _COUNT_OF_ONE


def encode_count(count: int, *, has_more: bool) -> bytes:
    """Return what follows the keys in a range's response: its fields 3 and 4."""
    more = b"\x18\x01" if has_more else b""
    return more + b"\x20" + _varint(count) if count else b""


def encode_event(
    index: int, name: str, record: bytes | None, before: bytes | None
) -> bytes:
    """Return a change, and the record that it replaced, as a watch response's field."""
    # An event's key has the same field number as a key in a range's response.
    if record is not None:
        event = encode_keys([name], [record], keys_only=False)
    else:
        key = key_of(name)
        deleted = b"\x0a%b%b\x18%b" % (_varint(len(key)), key, _varint(index))
        event = b"\x08\x01\x12%b%b" % (_varint(len(deleted)), deleted)
    if before is not None:
        event += b"\x1a" + encode_keys([name], [before], keys_only=False)[1:]
    return b"\x5a%b%b" % (_varint(len(event)), event)


def lease_in(renewal: bytes) -> int:
    """Return the lease id in a renewal; raise ``Refusal`` if that is malformed."""
    try:
        lease: int = CLASSES[_RENEWAL.request].FromString(renewal).ID
    except PARSE_ERRORS:
        raise etcd_refusal(400, _MALFORMED) from None
    return lease


def encode_renewal(lease: int, ttl: int) -> bytes:
    """Return what follows the header in the response to a renewal."""
    serialized: bytes = CLASSES[_RENEWAL.response](
        ID=lease, TTL=ttl
    ).SerializeToString()
    return serialized


def encode(message: str, json: str) -> bytes:
    """Convert a response of the JSON API to a protocol buffer."""
    if json == "{}":
        return b""
    if bulk := _ONLY_PUTS.fullmatch(json):
        # The puts of a bulk load all have the same response, and a reader merges parts.
        one = encode(message, f'{{"responses":[{bulk[1]}]}}')
        return encode(message, '{"succeeded":true}') + one * json.count(bulk[1])
    return _serialize(message, _json_decoder(message).decode(json))


def encode_in_steps(message: str, json: str) -> Steps[bytes]:
    """Convert a large response, like :func:`encode`."""
    yield
    return (
        yield from _serialize_in_steps(message, _json_decoder(message).decode(json))
    )


def encode_pieces(
    message: str, response: dict[str, Any], pieces: deque[bytes]
) -> Steps[int]:
    """
    Append the encoding of a read's response to ``pieces``, and return its size.

    :param response: its keys come from :func:`encode_keys`, and are moved out of it.
    """
    keys = response.pop("kvs", ())
    size = paused_at = sum(map(len, keys))
    for number, name, kind, is_repeated in _NESTED[message].values():
        if name not in response:
            continue
        for value in response.pop(name) if is_repeated else [response.pop(name)]:
            inner: deque[bytes] = deque()
            length = yield from encode_pieces(kind, value, inner)
            prefix = _varint(number << 3 | _LENGTH_PREFIXED) + _varint(length)
            pieces.append(prefix)
            pieces += inner
            size += len(prefix) + length
            if size - paused_at >= SLICE_BYTES:
                paused_at = size
                yield
    pieces += keys
    pieces.append(encode(message, msgspec.json.encode(response).decode()))
    return size + len(pieces[-1])


def _serialize(message: str, fields: dict[str, Any]) -> bytes:
    serialized: bytes = CLASSES[message](**fields).SerializeToString()
    return serialized


def _serialize_in_steps(message: str, fields: dict[str, Any]) -> Steps[bytes]:
    """Serialize the parts of a message one after another; a reader merges them."""
    parts = []
    for number, name, kind, is_repeated in MESSAGES[message]:
        if name not in fields:
            continue
        values = iter(fields[name] if is_repeated else [fields[name]])
        if _NESTED.get(kind):
            for value in values:
                inner = yield from _serialize_in_steps(kind, value)
                tag = _varint(number << 3 | _LENGTH_PREFIXED)
                parts += [tag, _varint(len(inner)), inner]
                yield
        elif is_repeated:
            while batch := list(islice(values, _AT_ONCE)):
                parts.append(_serialize(message, {name: batch}))
                yield
        else:
            parts.append(_serialize(message, {name: fields[name]}))
    return b"".join(parts)


def _varint(number: int) -> bytes:
    if number < 1 << 14:
        return _SHORT_VARINTS[number]
    low, high = _CONTINUED[number & 0x7F], _CONTINUED[number >> 7 & 0x7F]
    return low + high + _varint(number >> 14)

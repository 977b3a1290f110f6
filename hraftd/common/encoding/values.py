"""
The binary encoding of command results, which are *plain* (JSON-compatible) values.

A plain value is anything that JSON can express: a string, a number, a boolean,
``None``, or a list or object of plain values. The results that servers send each other
can contain megabytes of text. In this encoding a string takes exactly as many bytes as
in UTF-8, so its size is known in advance, whereas JSON writes some characters as six
bytes. The same encoding is used to store a result in case the client retries the
request (:mod:`hraftd.node.kv.idempotency`).

A value is encoded as one letter for its type, followed by its content. Numbers are
big-endian; lengths and counts are unsigned 32-bit integers::

    n   None            t, f  true, false
    i   a signed 64-bit integer
    r   any other number, as an IEEE 754 double
    s   length  text in UTF-8
    l   count   (value) * count
    o   count   (length  name  value) * count

As in :mod:`hraftd.common.encoding.entries`, nothing that is read is executed, and
malformed bytes raise :exc:`~hraftd.common.encoding.entries.CodecError`.
"""

from __future__ import annotations

import struct
from struct import Struct

from hraftd.common.encoding.entries import CodecError

type PlainValue = (
    "str | int | float | bool | list[PlainValue] | dict[str, PlainValue] | None"
)

#: The maximum nesting of lists and objects. The functions here are recursive, so there
#: has to be a limit.
MAX_DEPTH = 32

_COUNT = Struct(">I")
_WHOLE = Struct(">q")
_REAL = Struct(">d")

#: JSON text may contain half of a surrogate pair, which a state machine may return.
_ERRORS = "surrogatepass"


def encode_value(value: object) -> bytes:
    """
    Encode a JSON-compatible value as bytes.

    :raises CodecError: if the value is not JSON-compatible, is nested more than
        :data:`MAX_DEPTH` levels deep, or contains an integer of more than 64 bits.
    """
    parts: list[bytes] = []
    try:
        _write(value, parts, MAX_DEPTH)
    except struct.error as error:
        raise CodecError("a number or a string is too large to encode") from error
    return b"".join(parts)


def _write(value: object, parts: list[bytes], depth: int) -> None:
    if depth < 0:
        raise CodecError(f"the value is nested more than {MAX_DEPTH} levels deep")
    match value:
        case None:
            parts.append(b"n")
        case bool():
            parts.append(b"t" if value else b"f")
        case int():
            parts.append(b"i" + _WHOLE.pack(value))
        case float():
            parts.append(b"r" + _REAL.pack(value))
        case str():
            text = value.encode("utf-8", _ERRORS)
            parts += (b"s", _COUNT.pack(len(text)), text)
        case list() | tuple():
            parts += (b"l", _COUNT.pack(len(value)))
            for one in value:
                _write(one, parts, depth - 1)
        case dict():
            parts += (b"o", _COUNT.pack(len(value)))
            for name, one in value.items():
                if not isinstance(name, str):
                    raise CodecError(f"the object key {name!r} is not a string")
                encoded = name.encode("utf-8", _ERRORS)
                parts += (_COUNT.pack(len(encoded)), encoded)
                _write(one, parts, depth - 1)
        case _:
            raise CodecError(f"cannot encode a value of type {type(value).__name__}")


def decode_value(data: bytes) -> PlainValue:
    """
    Decode a JSON-compatible value; the inverse of :func:`encode_value`.

    A tuple that was encoded is returned as a list.

    :raises CodecError: if the bytes are malformed.
    """
    try:
        value, end = _read(data, 0, MAX_DEPTH)
    except struct.error as error:
        raise CodecError("the value is truncated") from error
    except UnicodeDecodeError as error:
        raise CodecError("a string in the value is not valid UTF-8") from error
    if end != len(data):
        raise CodecError(f"{len(data) - end} unexpected bytes after the value")
    return value


def _read(data: bytes, position: int, depth: int) -> tuple[PlainValue, int]:
    if depth < 0:
        raise CodecError(f"the value is nested more than {MAX_DEPTH} levels deep")
    kind = data[position : position + 1]
    position += 1
    match kind:
        case b"n":
            return None, position
        case b"t":
            return True, position
        case b"f":
            return False, position
        case b"i":
            return _WHOLE.unpack_from(data, position)[0], position + _WHOLE.size
        case b"r":
            return _REAL.unpack_from(data, position)[0], position + _REAL.size
        case b"s":
            return _read_text(data, position)
        case b"l":
            (count,) = _COUNT.unpack_from(data, position)
            position += _COUNT.size
            values: list[PlainValue] = []
            for _ in range(count):
                one, position = _read(data, position, depth - 1)
                values.append(one)
            return values, position
        case b"o":
            (count,) = _COUNT.unpack_from(data, position)
            position += _COUNT.size
            members: dict[str, PlainValue] = {}
            for _ in range(count):
                name, position = _read_text(data, position)
                if name in members:
                    raise CodecError(
                        f"the key {name[:99]!r} appears twice in an object"
                    )
                members[name], position = _read(data, position, depth - 1)
            return members, position
        case b"":
            raise CodecError("the value is truncated")
        case _:
            raise CodecError(f"unknown value type {kind!r}")


def _read_text(data: bytes, position: int) -> tuple[str, int]:
    (length,) = _COUNT.unpack_from(data, position)
    start = position + _COUNT.size
    end = start + length
    if end > len(data):
        raise CodecError("a string in the value is truncated")
    return data[start:end].decode("utf-8", _ERRORS), end

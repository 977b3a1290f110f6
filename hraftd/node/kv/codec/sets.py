"""Encodes and decodes a ``Set``, in its three forms: S, P and E."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec.fields import (
    COUNT,
    TWO,
    encode_milliseconds,
    read_milliseconds,
    slices,
)
from hraftd.node.kv.codec.headers import SET, SET_EXPIRING, SET_IN_LINES
from hraftd.node.kv.commands import Set

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.common.tuning import Tuning

#: The number of pairs from which the line-based form P pays off.
_MIN_PAIRS_FOR_LINES = 16

#: Keys, and the value of each in UTF-8.
type Columns = "tuple[Sequence[str], Sequence[bytes]]"


class IncrementalSet(msgspec.Struct, frozen=True):
    """A :class:`Set` that is decoded incrementally."""

    #: Batches of keys, with their values in UTF-8. Raises :exc:`ValueError` on reaching
    #: a malformed part of the command.
    columns: Iterator[Columns]
    ttl: int | None = None


# Encoding.


def encode_set(command: Set) -> bytes:
    """Encode a ``Set`` with a length prefix before each key and value."""
    return _set_header(command) + _encode_pairs(command.pairs)


def encode_set_in_steps(command: Set, step: int) -> Iterator[bytes]:
    """Encode like :func:`encode_set`, but yield the bytes incrementally."""
    yield _set_header(command)
    yield from map(_encode_pairs, slices(command.pairs, step))


def _set_header(command: Set) -> bytes:
    count = COUNT.pack(len(command.pairs))
    if command.ttl is None:
        return SET + count
    return SET_EXPIRING + encode_milliseconds(command.ttl, least=1) + count


def _encode_pairs(pairs: Sequence[tuple[str, str]]) -> bytes:
    parts: list[bytes] = []
    pack = TWO.pack
    for name, text in pairs:
        key = name.encode()
        value = text.encode()
        parts += (pack(len(key), len(value)), key, value)
    return b"".join(parts)


def can_encode_as_lines(command: Set) -> bool:
    return command.ttl is None and len(command.pairs) >= _MIN_PAIRS_FOR_LINES


def encode_as_lines(command: Set, step: int) -> Iterator[bytes]:
    """
    Encode a ``Set`` in the newline-separated ``P`` format, if possible.

    If a key or value contains a newline, the ``S`` format is used instead.
    """
    # Each part is preceded by a newline.
    columns: tuple[list[bytes], list[bytes]] = ([], [])
    for some in slices(command.pairs, step):
        for column, texts in zip(columns, zip(*some, strict=True), strict=True):
            lines = "\n".join(texts)
            if lines.count("\n") >= len(some):
                yield from encode_set_in_steps(command, step)
                return
            column += (b"\n", lines.encode())
        # No output yet; this only ends a step.
        yield b""
    keys, values = (column[1:] for column in columns)
    lengths = TWO.pack(sum(map(len, keys)), sum(map(len, values)))
    yield b"".join((SET_IN_LINES, lengths, *keys, *values))


# Decoding.


def decode_pairs(data: bytes, before_value: bytes) -> Columns | None:
    """
    Return the keys and UTF-8 values of a :class:`Set` without a TTL.

    Nearly all commands are of this kind, and the store keeps values in UTF-8, so this
    is faster than :func:`.decode_command`.

    :param before_value: bytes to prepend to each value.
    :return: ``None`` for all other commands, and for malformed ones.
    """
    kind = data[:1]
    if kind == SET_IN_LINES:
        read = _read_lines
    elif kind == SET:
        read = _read_pairs
    else:
        return None
    try:
        columns, end = read(data, 1, before_value)
    except struct.error, UnicodeDecodeError, CodecError:
        return None
    return columns if end == len(data) else None


def read_set(data: bytes, position: int) -> tuple[Set, int]:
    """Read a ``Set`` of the form S or E, starting at its letter."""
    ttl, position = _read_ttl(data, position)
    columns, position = _read_pairs(data, position)
    return _set_of(columns, ttl), position


def read_set_in_lines(data: bytes) -> tuple[Set, int]:
    """Read a ``Set`` of the form P, which is always a whole command."""
    columns, end = _read_lines(data, 1)
    return _set_of(columns), end


def read_long_set(
    data: bytes, position: int, before_value: bytes, tuning: Tuning
) -> IncrementalSet:
    """Begin to read a ``Set`` of any form that extends to the end of ``data``."""
    if data[:1] == SET_IN_LINES:
        return IncrementalSet(_iterate_lines(data, before_value, tuning.decoded_bytes))
    ttl, position = _read_ttl(data, position)
    return IncrementalSet(_iterate_pairs(data, position, before_value, tuning), ttl)


def _read_ttl(data: bytes, position: int) -> tuple[int | None, int]:
    """Read the letter S, or the letter E and its TTL."""
    if data[position : position + 1] == SET_EXPIRING:
        return read_milliseconds(data, position + 1, least=1)
    return None, position + 1


def _set_of(columns: Columns, ttl: int | None = None) -> Set:
    keys, values = columns
    return Set(tuple(zip(keys, map(bytes.decode, values), strict=True)), ttl)


def _read_pairs(
    data: bytes, position: int, before_value: bytes = b"", count: int | None = None
) -> tuple[Columns, int]:
    if count is None:
        (count,) = COUNT.unpack_from(data, position)
        position += COUNT.size
    keys: list[str] = []
    values: list[bytes] = []
    for _ in range(count):
        key_length, value_length = TWO.unpack_from(data, position)
        start = position + TWO.size
        middle = start + key_length
        position = middle + value_length
        keys.append(data[start:middle].decode())
        value = data[middle:position]
        if not value.isascii():
            # Only to check that it is UTF-8.
            value.decode()
        values.append(before_value + value)
    return (keys, values), position


def _read_lines(
    data: bytes, position: int, before_value: bytes = b""
) -> tuple[Columns, int]:
    keys_length, values_length = TWO.unpack_from(data, position)
    start = position + TWO.size
    middle = start + keys_length
    end = middle + values_length
    keys = data[start:middle].decode().split("\n")
    value_lines = data[middle:end]
    if not value_lines.isascii():
        value_lines.decode()
    values = value_lines.split(b"\n")
    if len(keys) != len(values):
        raise CodecError(f"the command has {len(keys)} keys but {len(values)} values")
    return (keys, [before_value + value for value in values]), end


def _iterate_pairs(
    data: bytes, position: int, before_value: bytes, tuning: Tuning
) -> Iterator[Columns]:
    (left,) = COUNT.unpack_from(data, position)
    position += COUNT.size
    while left:
        # Read fewer pairs if they are long.
        fit = tuning.decoded_bytes * left // max(len(data) - position, 1)
        some = min(left, tuning.decoded_parts, fit + 1)
        columns, position = _read_pairs(data, position, before_value, some)
        yield columns
        left -= some
    if position != len(data):
        raise CodecError(
            "the command is malformed: its length does not match the keys and values "
            "it contains"
        )


def _iterate_lines(data: bytes, before_value: bytes, step: int) -> Iterator[Columns]:
    keys_length, values_length = TWO.unpack_from(data, 1)
    start = 1 + TWO.size
    middle = start + keys_length
    end = middle + values_length
    if end != len(data):
        raise CodecError(
            "the command is malformed: its length does not match the keys and values "
            "it contains"
        )
    more_keys = _lines(data, start, middle, step)
    more_values = _lines(data, middle, end, step)
    keys: list[str] = []
    values: list[bytes] = []
    while True:
        if not keys and (text := next(more_keys, None)) is not None:
            keys = text.decode().split("\n")
        if not values and (text := next(more_values, None)) is not None:
            if not text.isascii():
                # Only to check that it is UTF-8.
                text.decode()
            values = [before_value + value for value in text.split(b"\n")]
        count = min(len(keys), len(values))
        if not count:
            break
        yield keys[:count], values[:count]
        keys = keys[count:]
        values = values[count:]
    if keys or values:
        raise CodecError("the command has different numbers of keys and values")


def _lines(data: bytes, start: int, end: int, step: int) -> Iterator[bytes]:
    """Yield ``data[start:end]`` in blocks of whole lines, of about ``step`` bytes."""
    while (cut := data.find(b"\n", start + step, end)) >= 0:
        yield data[start:cut]
        start = cut + 1
    yield data[start:end]

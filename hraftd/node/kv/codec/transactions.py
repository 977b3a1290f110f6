"""
Encodes and decodes a transaction in the forms T and W.

These forms hold the operations and conditions of wire versions 1 to 4. A transaction
with a newer part is encoded by :mod:`hraftd.node.kv.codec.messagepack`.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec.fields import (
    COUNT,
    encode_milliseconds,
    encode_text,
    read_milliseconds,
    read_text,
    slices,
)
from hraftd.node.kv.codec.headers import SET, SET_EXPIRING, TRANSACTION, TTL_TRANSACTION
from hraftd.node.kv.codec.sets import encode_set, read_set
from hraftd.node.kv.commands import (
    FIRST_VERSION,
    Delete,
    Expire,
    Get,
    Set,
    SetKeepingTTL,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.declarations import letter_of, required_version

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from hraftd.node.kv.commands import Operation
    from hraftd.node.kv.conditions import Condition


# Encoding.


def encode_transaction(command: Transaction, version: int) -> bytes:
    """Encode a transaction whose parts need the given wire version."""
    encoded = [_letter_for(version)]
    for parts in (command.conditions, command.then, command.otherwise):
        encoded.append(COUNT.pack(len(parts)))
        # A comprehension is slower for the usual one or two parts.
        for part in parts:
            encoded.append(_ENCODERS[type(part)](part))
    return b"".join(encoded)


def encode_transaction_in_steps(
    command: Transaction, version: int, step: int
) -> Iterator[bytes]:
    """Encode like :func:`encode_transaction`, but yield the bytes incrementally."""
    yield _letter_for(version)
    parts: Sequence[Condition | Operation]
    for parts in (command.conditions, command.then, command.otherwise):
        yield COUNT.pack(len(parts))
        for some in slices(parts, step):
            yield b"".join([_ENCODERS[type(part)](part) for part in some])


def _letter_for(version: int) -> bytes:
    return TRANSACTION if version == FIRST_VERSION else TTL_TRANSACTION


def encode_key(part: Delete | Get | Exists | Absent) -> bytes:
    """Encode a part whose only field is a key."""
    return _LETTERS[type(part)] + encode_text(part.key)


def _encode_key_and_value(part: SetKeepingTTL | HasValue) -> bytes:
    return _LETTERS[type(part)] + encode_text(part.key) + encode_text(part.value)


def _encode_key_and_indexes(part: ChangedAt | NotChangedAt) -> bytes:
    count = len(part.indexes)
    indexes = struct.pack(f">I{count}Q", count, *part.indexes)
    return _LETTERS[type(part)] + encode_text(part.key) + indexes


def _encode_expire(part: Expire) -> bytes:
    time = encode_milliseconds(part.ttl or 0, least=0 if part.ttl is None else 1)
    return _LETTERS[Expire] + encode_text(part.key) + time


_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    Set: encode_set,
    Delete: encode_key,
    Get: encode_key,
    SetKeepingTTL: _encode_key_and_value,
    Expire: _encode_expire,
    Exists: encode_key,
    Absent: encode_key,
    HasValue: _encode_key_and_value,
    ChangedAt: _encode_key_and_indexes,
    NotChangedAt: _encode_key_and_indexes,
}
_LETTERS = {kind: letter_of(kind) for kind in _ENCODERS}


# Decoding.

_DELETE = letter_of(Delete)
_GET = letter_of(Get)
_SET_KEEPING_TTL = letter_of(SetKeepingTTL)
_CHANGE_TTL = letter_of(Expire)

_CONDITIONS: dict[bytes, Callable[..., Condition]] = {
    letter_of(kind): kind
    for kind in (Exists, Absent, HasValue, ChangedAt, NotChangedAt)
}


def read_transaction(
    data: bytes, position: int, step: int
) -> Generator[None, None, tuple[Transaction, int]]:
    """Decode a transaction, starting at its letter, and yield every ``step`` parts."""
    letter = data[position : position + 1]
    position += 1
    parts: list[tuple[Any, ...]] = []
    read: Callable[[bytes, int], tuple[object, int]]
    for read in (_read_condition, read_operation, read_operation):
        (count,) = COUNT.unpack_from(data, position)
        position += COUNT.size
        items: list[object] = []
        for number in range(1, count + 1):
            item, position = read(data, position)
            items.append(item)
            if number % step == 0:
                yield
        parts.append(tuple(items))
    transaction = Transaction(*parts)
    if letter != _letter_for(required_version(transaction)):
        raise CodecError(
            "the transaction contains operations that are not valid for command type "
            f"{letter!r}"
        )
    return transaction, position


def read_operation(data: bytes, position: int) -> tuple[Operation, int]:
    kind = data[position : position + 1]
    if kind in (SET, SET_EXPIRING):
        return read_set(data, position)
    position += 1
    if kind in (_DELETE, _GET):
        key, position = read_text(data, position)
        return Delete(key) if kind == _DELETE else Get(key), position
    if kind == _SET_KEEPING_TTL:
        key, position = read_text(data, position)
        value, position = read_text(data, position)
        return SetKeepingTTL(key, value), position
    if kind == _CHANGE_TTL:
        key, position = read_text(data, position)
        ttl, position = read_milliseconds(data, position)
        return Expire(key, ttl or None), position
    if not kind:
        raise CodecError("the command is truncated")
    raise CodecError(f"unknown command type {kind!r}")


def _read_condition(data: bytes, position: int) -> tuple[Condition, int]:
    letter = data[position : position + 1]
    key, position = read_text(data, position + 1)
    condition = _CONDITIONS.get(letter)
    if condition is None:
        raise CodecError(f"unknown condition type {letter!r}")
    if condition is HasValue:
        value, position = read_text(data, position)
        return HasValue(key, value), position
    if condition in (Exists, Absent):
        return condition(key), position
    (count,) = COUNT.unpack_from(data, position)
    position += COUNT.size
    end = position + count * 8
    if end > len(data):
        # Checked first: a malformed count must not make Python allocate gigabytes.
        raise CodecError("a condition's list of indexes is truncated")
    return condition(key, struct.unpack_from(f">{count}Q", data, position)), end

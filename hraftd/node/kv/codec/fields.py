"""
Encodes and decodes the fields of commands: numbers, text and times.

Throughout this package, a ``read_`` function takes the position at which to read, and
also returns the position after what it read. That may be past the end, because an
out-of-range slice is silently short. So the caller must compare the final position with
the length of the command.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.commands import MAX_IDEMPOTENCY_KEY_LENGTH, is_idempotency_key
from hraftd.node.kv.ttl import MAX_MILLISECONDS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


COUNT = Struct(">I")
TWO = Struct(">II")
MILLISECONDS = Struct(">Q")
EPOCH_AND_LENGTH = Struct(">QI")


def encode_text(text: str) -> bytes:
    encoded = text.encode()
    return COUNT.pack(len(encoded)) + encoded


def read_text(data: bytes, position: int) -> tuple[str, int]:
    (length,) = COUNT.unpack_from(data, position)
    start = position + COUNT.size
    end = start + length
    return data[start:end].decode(), end


def encode_milliseconds(number: int, least: int = 0) -> bytes:
    _check_milliseconds(number, least)
    return MILLISECONDS.pack(number)


def read_milliseconds(data: bytes, position: int, least: int = 0) -> tuple[int, int]:
    (number,) = MILLISECONDS.unpack_from(data, position)
    _check_milliseconds(number, least)
    return number, position + MILLISECONDS.size


def _check_milliseconds(number: int, least: int) -> None:
    if not least <= number <= MAX_MILLISECONDS:
        raise CodecError(f"a TTL or timestamp of {number} milliseconds is out of range")


def check_idempotency_key(idempotency_key: str) -> None:
    if not is_idempotency_key(idempotency_key):
        raise CodecError(
            f"an idempotency key must be 1 to {MAX_IDEMPOTENCY_KEY_LENGTH} visible "
            "ASCII characters"
        )


def slices[T](items: Sequence[T], step: int) -> Iterator[Sequence[T]]:
    """Split pairs or operations into the groups that are encoded in one step."""
    for start in range(0, len(items), step):
        yield items[start : start + step]

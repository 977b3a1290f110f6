"""Looks into an encoded MessagePack array or map without decoding its items."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Raw
from msgspec.msgpack import Decoder

_ARRAY = Decoder(list[Raw])

# The first bytes of MessagePack values.
_FIXMAP = range(0x80, 0x90)
_FIXARRAY = range(0x90, 0xA0)
_ARRAY_16 = 0xDC
_ARRAY_32 = 0xDD
_MAP_16 = 0xDE
_MAP_32 = 0xDF

_HEADER_SIZES = {_ARRAY_16: 3, _ARRAY_32: 5, _MAP_16: 3, _MAP_32: 5}


class Header(NamedTuple):
    """The bytes before the items of an array or a map."""

    size: int
    #: The number of items in an array, or of pairs in a map.
    length: int
    is_map: bool


def decode_header(data: bytes | Raw) -> Header:
    view = memoryview(data)
    first = view[0]
    if first in _FIXMAP:
        return Header(1, first - _FIXMAP.start, is_map=True)
    if first in _FIXARRAY:
        return Header(1, first - _FIXARRAY.start, is_map=False)
    size = _HEADER_SIZES[first]
    return Header(size, int.from_bytes(view[1:size]), first in (_MAP_16, _MAP_32))


def encode_header(length: int, *, is_map: bool) -> bytes:
    return bytes([_MAP_32 if is_map else _ARRAY_32]) + length.to_bytes(4)


def items_of(data: bytes | Raw) -> list[Raw]:
    """Split an array into its items, or a map into its keys and values by turns."""
    header = decode_header(data)
    if not header.is_map:
        return _ARRAY.decode(data)
    # A map is read as an array, since its keys may be maps themselves.
    as_array = encode_header(2 * header.length, is_map=False)
    return _ARRAY.decode(as_array + memoryview(data)[header.size :])

"""Looks into an encoded MessagePack array or map without decoding its items."""

from __future__ import annotations

from msgspec import Raw
from msgspec.msgpack import Decoder

_ARRAY = Decoder(list[Raw])

# The first bytes of MessagePack values.
_FIXMAP = range(0x80, 0x90)
_MAP_16 = 0xDE
_MAP_32 = 0xDF
_ARRAY_32 = b"\xdd"

_MAP_HEADER_SIZES = {**dict.fromkeys(_FIXMAP, 1), _MAP_16: 3, _MAP_32: 5}


def items_of(data: bytes | Raw) -> list[Raw]:
    """Split an array into its items, or a map into its keys and values by turns."""
    view = memoryview(data)
    size = _MAP_HEADER_SIZES.get(view[0])
    if size is None:
        return _ARRAY.decode(data)
    pairs = view[0] - _FIXMAP.start if size == 1 else int.from_bytes(view[1:size])
    # A map is read as an array, since its keys may be maps themselves.
    return _ARRAY.decode(_ARRAY_32 + (2 * pairs).to_bytes(4) + view[size:])

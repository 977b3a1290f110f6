"""
Restores the integers that were stored in ``float`` fields.

``total: float = 0`` is a common way to declare a field. A checkpoint keeps that value
as an integer, but msgspec decodes it as a float, which a command could tell apart.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Raw
from msgspec.msgpack import Decoder, decode

from hraftd.replicated.values import ATOMS, assign, field_names

_ARRAY = Decoder(list[Raw])

# The first bytes of MessagePack values.
_FIXMAP, _MAP_16, _MAP_32, _ARRAY_32 = range(0x80, 0x90), 0xDE, 0xDF, b"\xdd"


def restore_integers(value: Any, data: bytes | Raw) -> Any:
    """Return a value that was decoded from ``data``, which may be changed in place."""
    cls: Any = type(value)
    if cls is float:
        return decode(data)
    if cls in ATOMS:
        return value
    if cls is dict:
        return _restore_dict(value, data)
    if isinstance(value, list | tuple):
        stored = _ARRAY.decode(data)
        items = [*map(restore_integers, value, stored), *value[len(stored) :]]
        return getattr(cls, "_make", cls)(items)
    if field_names(cls) and not hasattr(cls, "__members__"):
        for name, item in _fields(cls, data):
            assign(value, name, restore_integers(getattr(value, name), item))
    return value


def _restore_dict(value: dict[Any, Any], data: bytes | Raw) -> dict[Any, Any]:
    pairs = _pairs(data)
    if all(type(key) is str for key in value):
        # A TypedDict may have other keys than the version that stored it.
        stored = {decode(key): item for key, item in pairs}
        return {
            key: restore_integers(item, stored[key]) if key in stored else item
            for key, item in value.items()
        }
    return {
        restore_integers(key, pair[0]): restore_integers(item, pair[1])
        for (key, item), pair in zip(value.items(), pairs, strict=True)
    }


def _fields(cls: Any, data: bytes | Raw) -> list[tuple[str, Raw]]:
    """Return the name and the data of each stored field that a class has."""
    names = keys = field_names(cls)
    if issubclass(cls, msgspec.Struct):
        config, keys = cls.__struct_config__, cls.__struct_encode_fields__
        if config.array_like:
            first = 0 if config.tag is None else 1
            return [*zip(names, _ARRAY.decode(data)[first:], strict=False)]
    stored = {decode(key): item for key, item in _pairs(data)}
    return [(n, stored[k]) for n, k in zip(names, keys, strict=True) if k in stored]


def _pairs(data: bytes | Raw) -> list[tuple[Raw, Raw]]:
    """Split a map. It is read as an array, since its keys may be maps themselves."""
    view = memoryview(data)
    if view[0] in _FIXMAP:
        start, size = 1, view[0] - _FIXMAP.start
    else:
        start = {_MAP_16: 3, _MAP_32: 5}[view[0]]
        size = int.from_bytes(view[1:start])
    items = _ARRAY.decode(_ARRAY_32 + (2 * size).to_bytes(4) + view[start:])
    return [*zip(items[::2], items[1::2], strict=True)]

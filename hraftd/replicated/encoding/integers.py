"""
Restores the integers that were stored in ``float`` fields.

``total: float = 0`` is a common way to declare a field. A checkpoint keeps that value
as an integer, but msgspec decodes it as a float, which a command could tell apart.

The walk that does this follows a decoded value and its MessagePack together. Remote
calls use it too (:mod:`hraftd.replicated.encoding.json_zones`).
"""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Raw
from msgspec.msgpack import Decoder, decode

from hraftd.replicated.encoding.msgpack_items import items_of
from hraftd.replicated.encoding.values import ATOMS, assign, field_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_ARRAY = Decoder(list[Raw])
_FIELDS = Decoder(dict[str, Raw])

# The first bytes of MessagePack's extension types.
_EXTENSIONS = frozenset({*range(0xC7, 0xCA), *range(0xD4, 0xD9)})

#: By type, how to read a value of that type from its MessagePack.
type Readers = "Mapping[type, Callable[[bytes | Raw], Any]]"


def restore_integers(value: Any, data: bytes | Raw) -> Any:
    """
    Turn the floats that ``data`` stores as integers back into integers.

    :param value: the value that was decoded from ``data``. It may be changed in place.
    """
    return reread({float: decode}, value, data)


def reread(readers: Readers, value: Any, data: bytes | Raw) -> Any:
    """
    Replace each part of a value that has a reader with what it reads from ``data``.

    The data must have the same structure as the value.

    :return: the value, which may have been changed in place.
    """
    cls: Any = type(value)
    if cls in readers:
        return readers[cls](data)
    if cls in ATOMS:
        return value
    if cls is dict:
        return _reread_dict(readers, value, data)
    if isinstance(value, list | tuple):
        stored = _ARRAY.decode(data)
        items = [*map(reread, repeat(readers), value, stored), *value[len(stored) :]]
        return getattr(cls, "_make", cls)(items)
    if field_names(cls) and not hasattr(cls, "__members__"):
        for name, item in _fields(cls, data):
            field = getattr(value, name)
            if (read := reread(readers, field, item)) is not field:
                assign(value, name, read)
    return value


def _reread_dict(
    readers: Readers, value: dict[Any, Any], data: bytes | Raw
) -> dict[Any, Any]:
    items = items_of(data)
    pairs = [*zip(items[::2], items[1::2], strict=True)]
    if all(type(key) is str for key in value):
        # A TypedDict may have other keys than the version that stored it.
        stored = {decode(key): item for key, item in pairs}
        return {
            key: reread(readers, item, stored[key]) if key in stored else item
            for key, item in value.items()
        }
    return {
        reread(readers, key, pair[0]): reread(readers, item, pair[1])
        for (key, item), pair in zip(value.items(), pairs, strict=True)
    }


def _fields(cls: Any, data: bytes | Raw) -> list[tuple[str, Raw]]:
    """Return the name and the data of each stored field that a class has."""
    if memoryview(data)[0] in _EXTENSIONS:
        # The zoned encoding wraps the records in a dict's keys.
        data = decode(data).data
    names = keys = field_names(cls)
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        keys = cls.__struct_encode_fields__
        if config.array_like:
            first = 0 if config.tag is None else 1
            return [*zip(names, _ARRAY.decode(data)[first:], strict=False)]
    stored = _FIELDS.decode(data)
    return [(n, stored[k]) for n, k in zip(names, keys, strict=True) if k in stored]

"""
The *zoned* encoding of a value, in which datetimes and times come back exactly.

An argument or a part of a checkpoint is encoded in this way only if plain MessagePack
would change it. Release 0.5.0 cannot read it, so such data has format 3
(:mod:`hraftd.replicated.journal.batches`).

It is one byte that MessagePack never uses, and an array of two items: the labels of the
zones (:mod:`hraftd.replicated.encoding.zones`), and the value. That value differs from
the plain one only in its extension types, so it survives the same edits of the class.
It is decoded without types and then converted, so validators see the exact values.
"""

from __future__ import annotations

from datetime import datetime, time, tzinfo
from enum import Enum
from functools import cache, partial
from struct import Struct
from typing import Any

from msgspec import Raw, convert
from msgspec.msgpack import Decoder, Ext, decode, encode

from hraftd.replicated.encoding.values import ATOMS, field_names, plain_value, stand_in
from hraftd.replicated.encoding.zones import label_of, zone_of

_MARK = b"\xc1"
_ENVELOPE = Decoder(tuple[list[str], Raw])

# The codes of the extension types. The last three hold MessagePack: a record within a
# dict's key, which would not be hashable without its type, and a user's Raw or Ext.
_DATETIME, _TIME, _KEY, _RAW, _EXT = range(5)

# The arguments of the constructors, followed by the number of the zone, and the fold.
_DATETIME_FIELDS = Struct(">H5BIIB")
_TIME_FIELDS = Struct(">3BIIB")


def is_zoned(data: bytes) -> bool:
    return data.startswith(_MARK)


def encode_zoned(value: object) -> bytes | None:
    """Encode every field of a value; return ``None`` if it has no datetime or time."""
    writer = _Writer()
    try:
        prepared = writer.prepare(value, in_key=False)
    except AttributeError, RecursionError:
        # The plain encoding has a better message for a missing field or a cycle.
        return None
    return _MARK + _encode(([*writer.zones], prepared)) if writer.zones else None


def decode_value(decoder: Decoder[Any], data: bytes) -> Any:
    """
    Decode a value in either encoding.

    :raises UnknownZone: if this machine lacks one of its zones.
    """
    if not data.startswith(_MARK):
        return decoder.decode(data)
    labels, body = _ENVELOPE.decode(memoryview(data)[1:])
    untyped = decode(body, ext_hook=partial(_read, [*map(zone_of, labels)]))
    return convert(untyped, decoder.type, builtin_types=(bytes, bytearray))


def body_of(data: bytes) -> bytes | Raw:
    """Return the MessagePack of a value in either encoding."""
    return _ENVELOPE.decode(memoryview(data)[1:])[1] if is_zoned(data) else data


class _Extension:
    """Stands for an ``Ext``, which cannot be the key of a dict."""

    __slots__ = "code", "data"

    def __init__(self, code: int, data: bytes) -> None:
        self.code = code
        self.data = data


def _encode_other(value: object) -> object:
    if isinstance(value, _Extension):
        return Ext(value.code, value.data)
    return plain_value(value)


_encode = partial(encode, enc_hook=_encode_other)


class _Writer:
    def __init__(self) -> None:
        #: The number of each zone so far, by its label.
        self.zones: dict[str, int] = {}

    def prepare(self, value: Any, in_key: bool) -> Any:
        """Return a copy of a value with the extensions in place."""
        cls: Any = type(value)
        if cls in ATOMS:
            return value
        if cls is datetime or cls is time:
            return self._moment(value)
        if isinstance(value, Enum):
            return value
        if isinstance(value, list | tuple):
            return tuple([self.prepare(item, in_key) for item in value])
        if isinstance(value, dict):
            return {
                self.prepare(key, True): self.prepare(item, False)
                for key, item in value.items()
            }
        if cls is Raw or cls is Ext:
            return _Extension(_RAW if cls is Raw else _EXT, encode(value))
        if not _is_record(cls):
            return value
        fields = [self.prepare(getattr(value, n), False) for n in field_names(cls)]
        record = stand_in(cls)(*fields)
        return _Extension(_KEY, _encode(record)) if in_key else record

    def _moment(self, value: Any) -> _Extension:
        zone = self.zones.setdefault(label_of(value), len(self.zones))
        rest = value.hour, value.minute, value.second, value.microsecond
        if isinstance(value, time):
            return _Extension(_TIME, _TIME_FIELDS.pack(*rest, zone, value.fold))
        day = value.year, value.month, value.day
        data = _DATETIME_FIELDS.pack(*day, *rest, zone, value.fold)
        return _Extension(_DATETIME, data)


@cache
def _is_record(cls: type) -> bool:
    marks = "__attrs_attrs__", "__dataclass_fields__", "__struct_fields__"
    return any(hasattr(cls, mark) for mark in marks)


class _KeyItems(list[Any]):
    """The fields of an ``array_like`` struct within a dict's key."""

    __hash__ = object.__hash__  # type: ignore[assignment]


class _KeyFields(dict[str, Any]):
    """The fields of a record within a dict's key."""

    __hash__ = object.__hash__  # type: ignore[assignment]


def _read(zones: list[tzinfo | None], code: int, data: memoryview) -> object:
    if code == _DATETIME:
        *wall, zone, fold = _DATETIME_FIELDS.unpack(data)
        return datetime(*wall, tzinfo=zones[zone], fold=fold)  # type: ignore[misc]
    if code == _TIME:
        *wall, zone, fold = _TIME_FIELDS.unpack(data)
        return time(*wall, tzinfo=zones[zone], fold=fold)  # type: ignore[misc]
    if code == _KEY:
        fields = decode(data, ext_hook=partial(_read, zones))
        return _KeyFields(fields) if isinstance(fields, dict) else _KeyItems(fields)
    return Raw(bytes(data)) if code == _RAW else decode(data)

"""
Converts the parts of a remote result whose annotation does not determine their type.

Under an annotation such as ``Hashable``, the text ``"1"`` may stand for a string or a
decimal, and as a key of ``dict[int | str, int]``, for a string or a number. The caller
takes such a part as plain JSON data. Only the member has seen the original, so it marks
the result as *lossy* if that part was anything else, and the caller then refuses it.

Comparing the whole decoded result with the original would refuse too much. Other parts
may change as documented: a decimal under ``Any`` becomes text, a tuple under
``Iterable`` a list, and a subclass its base. Only the annotation tells the two apart.
"""

from __future__ import annotations

from collections import abc, defaultdict
from contextlib import suppress
from functools import lru_cache
from typing import Any, TypeAlias, get_args, get_origin

from msgspec import ValidationError, json, structs
from msgspec import inspect as types

from hraftd.replicated.encoding.values import encoder_for

#: The abstract types that have items, and that msgspec checks only with ``isinstance``.
_ITERABLES = abc.Iterable, abc.Reversible, abc.Container

#: The types that JSON has itself.
_NATIVE = (
    *(types.NoneType, types.BoolType, types.IntType, types.FloatType, types.StrType),
    *(types.ListType, types.DictType, types.UnionType, types.AnyType),
)

#: The annotations under which each doubtful part was decoded, by their class and the
#: part's JSON. msgspec's own description of a type omits the arguments of such a class.
_Hints: TypeAlias = defaultdict[tuple[Any, bytes], set[Any]]

_encode = encoder_for(None, json.encode)


def convert_abstract(hint: Any, value: object) -> object:
    """Convert the items of an abstract type if it says how; a msgspec ``dec_hook``."""
    if not isinstance(value, list | dict):
        return value
    try:
        decoder = _concrete_decoder(hint, isinstance(value, dict))
        return decoder.decode(json.encode(value))
    except TypeError:
        return value
    except ValidationError:
        if all(isinstance(p, _NATIVE) for p in _parts(types.type_info(decoder.type))):
            return value
        raise


@lru_cache(1024)
def _concrete_decoder(hint: Any, is_dict: bool) -> json.Decoder[Any]:
    if (get_origin(hint) or hint) not in _ITERABLES:
        raise TypeError(f"{hint} has no item type")
    [item] = get_args(hint) or [Any]
    concrete = dict[item, Any] if is_dict else list[item]  # type: ignore[valid-type]
    return json.Decoder(concrete, dec_hook=convert_abstract)


def is_lossy(hint: Any, value: object, encoded: bytes) -> bool:
    """Return whether a caller would take a value's JSON for another value."""
    hints: _Hints = defaultdict(set)

    def record(abstract: Any, part: object) -> object:
        data = json.encode(part)
        with suppress(TypeError, ValidationError):
            decoder = _concrete_decoder(abstract, isinstance(part, dict))
            concrete: Any = decoder.type
            if _ambiguous_type(concrete) is None:
                return decoder.decode(data)
        hints[get_origin(abstract) or abstract, data].add(abstract)
        return convert_abstract(abstract, part)

    try:
        if (kind := _ambiguous_type(hint)) is None:
            return False
        json.decode(encoded, type=hint, dec_hook=record)
    except Exception:
        # The caller fails in the same way. Decoding runs validators, too.
        return False
    return _has_lossy_part(kind, value, hints)


@lru_cache(1024)
def _ambiguous_type(hint: Any) -> types.Type | None:
    """Describe an annotation, or return ``None`` if no value of it can be lossy."""
    kind = types.type_info(hint)
    is_ambiguous = any(
        _hides_keys(part.key_type)
        if isinstance(part, types.DictType)
        else _is_abstract(part)
        for part in _parts(kind)
    )
    return kind if is_ambiguous else None


def _is_lossy_abstract(hint: Any, value: object, encoded: bytes) -> bool:
    try:
        decoder = _concrete_decoder(hint, isinstance(value, dict))
        decoder.decode(encoded)
    except (TypeError, ValidationError):
        return not _is_plain(value)
    return is_lossy(decoder.type, value, encoded)


def _has_lossy_part(kind: types.Type, value: Any, hints: _Hints) -> bool:
    pairs: abc.Iterable[tuple[types.Type, Any]] = ()
    match kind, value:
        case types.CustomType(cls=cls), _ if hints and _is_abstract(kind):
            data = json.encode(json.decode(_encode(value)))
            return any(_is_lossy_abstract(it, value, data) for it in hints[cls, data])
        case types.Metadata(type=inner), _:
            pairs = [(inner, value)]
        case types.UnionType(types=options), _:
            pairs = ((option, value) for option in options)
        case types.DictType(key_type=key, value_type=item), dict():
            if not all(isinstance(each, str) for each in value) and _hides_keys(key):
                return True
            pairs = ((item, each) for each in value.values())
        case types.CollectionType(item_type=item), list() | tuple() | abc.Set():
            pairs = ((item, each) for each in value)
        case types.TupleType(item_types=items), list() | tuple():
            pairs = zip(items, value, strict=False)
        case types.TypedDictType(fields=fields), dict():
            pairs = ((each.type, value.get(each.name)) for each in fields)
        case object(cls=cls, fields=fields), _ if isinstance(
            value, get_origin(cls) or cls
        ):
            pairs = ((each.type, getattr(value, each.name, None)) for each in fields)
    return any(_has_lossy_part(*pair, hints) for pair in pairs)


def _is_plain(value: object) -> bool:
    """Return whether a value consists only of the types that JSON has."""
    if isinstance(value, dict):
        return all(isinstance(k, str) and _is_plain(v) for k, v in value.items())
    if isinstance(value, list):
        return all(map(_is_plain, value))
    return value is None or isinstance(value, str | int | float)


def _is_abstract(kind: object) -> bool:
    return isinstance(kind, types.CustomType) and kind.cls is not object


def _hides_keys(key: types.Type) -> bool:
    """Return whether a key of some type may be text, but need not be."""
    options = getattr(key, "types", ())
    return _is_abstract(key) or any(isinstance(it, types.StrType) for it in options)


def _parts(kind: types.Type) -> list[types.Type]:
    """Return a type, and all those that are nested in it."""
    parts: list[Any] = [kind]
    found = {}
    for part in parts:
        if isinstance(part, tuple):
            parts += part
        elif isinstance(part, types.Type | types.Field) and id(part) not in found:
            found[id(part)] = part
            parts += structs.astuple(part)
    return [part for part in found.values() if isinstance(part, types.Type)]

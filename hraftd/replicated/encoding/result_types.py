"""
Decodes the result of a remote call according to the method's return annotation.

Only the member has seen the original, so it decodes the result too. If that changes it
(:mod:`hraftd.replicated.encoding.fidelity`), the member marks the result as *lossy*,
and the caller refuses it.
"""

from __future__ import annotations

from collections import abc
from functools import lru_cache
from typing import Any, get_args, get_origin

from msgspec import ValidationError, json, structs
from msgspec import inspect as types

from hraftd.replicated.encoding.fidelity import is_unchanged
from hraftd.replicated.encoding.json_zones import with_zones

#: The abstract types that have items, and that msgspec checks only with ``isinstance``.
_ITERABLES = abc.Iterable, abc.Reversible, abc.Container

#: The types that JSON has itself.
_NATIVE = (
    *(types.NoneType, types.BoolType, types.IntType, types.FloatType, types.StrType),
    *(types.ListType, types.DictType, types.UnionType, types.AnyType),
)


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
        parts = _parts(types.type_info(decoder.type))
        if all(isinstance(part, _NATIVE) for part in parts):
            return value
        raise


@lru_cache(1024)
def _concrete_decoder(hint: Any, is_dict: bool) -> json.Decoder[Any]:
    if (get_origin(hint) or hint) not in _ITERABLES:
        raise TypeError(f"{hint} has no item type")
    [item] = get_args(hint) or [Any]
    concrete = dict[item, Any] if is_dict else list[item]  # type: ignore[valid-type]
    return json.Decoder(concrete, dec_hook=convert_abstract)


@lru_cache(1024)
def result_decoder(hint: Any) -> json.Decoder[Any]:
    """Return the decoder for an annotation; raise :exc:`TypeError` if there is none."""
    return json.Decoder(hint, dec_hook=convert_abstract)


def is_lossy(hint: Any, value: object, encoded: bytes, tree: bytes | None) -> bool:
    """Return whether a caller would take a value's JSON and zone tree for another."""
    try:
        arrived = result_decoder(hint).decode(encoded)
        if tree:
            arrived = with_zones(arrived, json.decode(tree))
    except Exception:
        # The caller fails in the same way. Decoding runs validators, too.
        return False
    return not is_unchanged(hint, value, arrived)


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

"""
Decides whether an argument or a result of a remote call has arrived unchanged.

The sender decodes its own JSON as the receiver will, and compares the two values. Every
part must be equal, and have the same type. The exception is a conversion that the
annotation asks for, and that keeps a value equal: an ``int`` may become a ``float``,
and an instance of a subclass of a built-in type, such as a ``Counter``, its base.

A result is compared in the thread that sends heartbeats. So all values of one type at
one depth are compared together, which keeps the loops in C.
"""

from __future__ import annotations

from decimal import Decimal
from functools import lru_cache
from itertools import chain, compress, repeat
from typing import TYPE_CHECKING, Any

from msgspec import inspect as types

from hraftd.replicated.encoding.values import ATOMS, field_names
from hraftd.replicated.encoding.zones import MOMENTS, loses_rules, to_text

if TYPE_CHECKING:
    from collections.abc import Iterator

_BASES = ATOMS | {list, tuple, dict, set, frozenset}

#: The steps into a value, besides the names of fields.
_KEY = "[key]"
_ITEM = "[item]"

#: A step, and the parts that it leads to in the sent and in the arrived values.
type _Column = tuple[str, list[Any], list[Any]]


def is_unchanged(hint: Any, sent: object, arrived: object) -> bool:
    """Return whether a value that was decoded as ``hint`` is the one that was sent."""
    if type(sent) is type(arrived) and type(sent) in ATOMS:
        return sent == arrived
    return _are_unchanged(hint, (), [sent], [arrived])


def _are_unchanged(
    hint: Any, path: tuple[str, ...], sent: list[Any], arrived: list[Any]
) -> bool:
    for before, after, olds, news in _by_type(sent, arrived):
        if before is not after and (before, after) != (int, float):
            is_base = after in _BASES and issubclass(before, after)
            if not is_base or _is_open(hint, path):
                return False
        if (columns := _columns(after, olds, news)) is None:
            return False
        for step, old_parts, new_parts in columns:
            if not _are_unchanged(hint, (*path, step), old_parts, new_parts):
                return False
    return True


def _by_type(
    sent: list[Any], arrived: list[Any]
) -> Iterator[tuple[type, type, list[Any], list[Any]]]:
    """Yield each pair of types that occurs, with the values that have them."""
    befores = set(map(type, sent))
    afters = set(map(type, arrived))
    if len(befores) == len(afters) == 1:
        yield befores.pop(), afters.pop(), sent, arrived
        return
    kinds = list(zip(map(type, sent), map(type, arrived), strict=True))
    for kind in dict.fromkeys(kinds):
        selected = list(map(kind.__eq__, kinds))
        yield *kind, list(compress(sent, selected)), list(compress(arrived, selected))


def _columns(cls: Any, olds: list[Any], news: list[Any]) -> list[_Column] | None:
    """Pair up the parts of values of one class; return ``None`` if they differ."""
    if issubclass(cls, list | tuple | dict | set | frozenset):
        if list(map(len, olds)) != list(map(len, news)):
            return None
        if issubclass(cls, list | tuple):
            return [(_ITEM, _flat(olds), _flat(news))]
        if _flat(olds) != _flat(news):
            # Sets and TypedDicts may come back in another order.
            if list(map(set, olds)) != list(map(set, news)):
                return None
            news = list(map(_in_order_of, olds, news, strict=False))
        if cls is not dict:
            return [(_ITEM, _flat(olds), _flat(news))]
        values = _flat(map(dict.values, olds)), _flat(map(dict.values, news))
        return [(_KEY, _flat(olds), _flat(news)), (_ITEM, *values)]
    if names := field_names(cls):
        return [(name, _field(olds, name), _field(news, name)) for name in names]
    if cls in MOMENTS and any(map(loses_rules, olds)):
        return None
    if cls in MOMENTS or cls is Decimal:
        # Equality ignores zones and trailing zeros, and fails for NaN.
        text: Any = str if cls is Decimal else to_text
        return [] if list(map(text, olds)) == list(map(text, news)) else None
    return [] if olds == news else None


def _flat(collections: Any) -> list[Any]:
    return list(chain.from_iterable(collections))


def _field(records: list[Any], name: str) -> list[Any]:
    return list(map(getattr, records, repeat(name), repeat(None)))


def _in_order_of(old: Any, new: Any) -> Any:
    own_keys = {key: key for key in new}
    keys = [own_keys[key] for key in old]
    return {key: new[key] for key in keys} if isinstance(new, dict) else keys


@lru_cache(1024)
def _is_open(hint: Any, path: tuple[str, ...]) -> bool:
    """Return whether a path leads to an open annotation, such as ``Any``."""
    kinds = _options(types.type_info(hint))
    for step in path:
        kinds = _flat(map(_options, _flat(_parts(kind, step) for kind in kinds)))
    return any(isinstance(kind, types.AnyType | types.CustomType) for kind in kinds)


def _options(kind: types.Type) -> list[types.Type]:
    if isinstance(kind, types.Metadata):
        return _options(kind.type)
    if isinstance(kind, types.UnionType):
        return _flat(map(_options, kind.types))
    return [kind]


def _parts(kind: types.Type, step: str) -> list[types.Type]:
    match kind:
        case types.AnyType() | types.CustomType():
            return [kind]
        case types.DictType():
            return [kind.key_type if step == _KEY else kind.value_type]
        case types.CollectionType():
            return [kind.item_type]
        case types.TupleType():
            return [*kind.item_types]
    return [it.type for it in getattr(kind, "fields", ()) if step in (_ITEM, it.name)]

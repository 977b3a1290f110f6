"""
Checks that a checkpoint would restore the object exactly.

Every part is decoded and compared with the values that it was made from. To make that
affordable for millions of values, the comparison works on *columns*: the same field of
all records in a part, or the items of all lists in such a field. Nearly all loops over
values therefore run in C. The ``__eq__`` of a user's class is never called, since it
may ignore fields, or raise.
"""

from __future__ import annotations

from collections import defaultdict
from copy import deepcopy
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from itertools import chain
from operator import attrgetter
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any

from msgspec import NODEFAULT, UNSET
from msgspec import inspect as types

from hraftd.replicated.values import (
    ATOMS,
    LOST_KEYS,
    MAX_DEPTH,
    TOO_DEEP,
    converted_defaults,
    field_names,
    type_change,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

#: Attributes that Python and attrs maintain themselves.
_INTERNAL = frozenset({"__orig_class__", "_attrs_cached_hash"})


class Audit:
    """
    Checks the parts of one checkpoint.

    :ivar in_use: each class and field name that has a value other than its default.
    """

    def __init__(self, *, allows_sharing: bool = False) -> None:
        self.in_use: set[tuple[type, str]] = set()
        self._allows_sharing = allows_sharing
        #: The ids of the mutable values so far.
        self._mutable: set[int] = set()
        #: By id. They are kept so that their ids are not reused.
        self._substitutes: dict[int, object] = {}

    def substitute(self, original: Any, skeleton: Any) -> None:
        """Check a value whose skeleton is going to be encoded in its place."""
        self._substitutes[id(skeleton)] = skeleton
        self._inspect(type(original), [original])

    def check(self, value: Any, decoded: Any) -> None:
        """Raise :exc:`TypeError` unless a part's value has been decoded exactly."""
        # The value itself is a temporary container, or a skeleton.
        if type(value) is not type(decoded):
            raise TypeError(type_change(type(value), type(decoded)))
        self._compare_insides(type(value), [value], [decoded], 0)

    def _compare(self, values: list[Any], decoded: list[Any], depth: int) -> None:
        before, after = [*map(type, values)], [*map(type, decoded)]
        if before != after:
            values, before = [*map(_as_decoded, values, decoded)], after
        groups: dict[type, tuple[list[Any], list[Any]]]
        if len(set(before)) == 1:
            groups = {before[0]: (values, decoded)}
        else:
            groups = defaultdict(lambda: ([], []))
            for cls, value, copy in zip(before, values, decoded, strict=True):
                group = groups[cls]
                group[0].append(value)
                group[1].append(copy)
        for cls, (originals, copies) in groups.items():
            if cls not in ATOMS:
                if depth >= MAX_DEPTH:
                    raise TypeError(TOO_DEEP)
                skeletons = self._substitutes
                self._inspect(cls, [v for v in originals if id(v) not in skeletons])
            self._compare_insides(cls, originals, copies, depth)

    def _compare_insides(
        self, cls: Any, values: list[Any], decoded: list[Any], depth: int
    ) -> None:
        if _is_record(cls):
            for name in _names(cls):
                get = attrgetter(name)
                try:
                    self._compare([*map(get, values)], [*map(get, decoded)], depth + 1)
                except TypeError as error:
                    if str(error).startswith("in "):
                        raise
                    raise TypeError(f"in {cls.__name__}.{name}, {error}") from None
        elif issubclass(cls, list | tuple | dict):
            if [*map(len, values)] != [*map(len, decoded)]:
                raise TypeError(LOST_KEYS)
            self._compare(_flat(values), _flat(decoded), depth + 1)
            if cls is dict:
                items, copies = map(dict.values, values), map(dict.values, decoded)
                self._compare(_flat(items), _flat(copies), depth + 1)
        elif not _are_equal(cls, values, decoded):
            raise TypeError(f"a value of type {cls.__name__} would be changed")

    def _inspect(self, cls: Any, values: list[Any]) -> None:
        """Check what encoding cannot see in some values of one type."""
        if _is_mutable(cls) and not self._allows_sharing:
            expected = len(self._mutable) + len(values)
            self._mutable.update(map(id, values))
            if len(self._mutable) != expected:
                raise TypeError(
                    f"the same {cls.__name__} is stored in two places, and would be "
                    "two separate objects after a restart; store a copy"
                )
        if not _is_record(cls):
            return
        if strays := _stray_attributes(cls, values):
            raise TypeError(
                f"{cls.__name__}.{min(strays)} is not an annotated field, so it cannot "
                "be stored"
            )
        for name, default in _defaults(cls).items():
            if (cls, name) not in self.in_use:
                column = [*map(attrgetter(name), values)]
                if not _are_all(column, default):
                    self.in_use.add((cls, name))


class ClassAttributes:
    """Notices changes to an unannotated ``items = []``, which looks like a field."""

    def __init__(self, classes: Iterable[type]) -> None:
        self._watched = [
            (f"{base.__name__}.{name}", value, _contents(value))
            for cls in classes
            for base in cls.__mro__
            for name, value in [*vars(base).items()]
            if type(value) in (list, dict, set)
            and not name.startswith("__")
            and name not in field_names(cls)
            and name not in getattr(base, "__annotations__", ())
        ]

    def check(self) -> None:
        for name, value, contents in self._watched:
            if [*map(id, _contents(value))] != [*map(id, contents)]:
                raise TypeError(
                    f"{name} has changed, but is not an annotated field, so it cannot "
                    "be stored"
                )


def _contents(container: Any) -> list[Any]:
    return [*container, *(container.values() if type(container) is dict else ())]


def _flat(containers: Iterable[Iterable[Any]]) -> list[Any]:
    return [*chain.from_iterable(containers)]


def _as_decoded(value: Any, copy: Any) -> Any:
    """Allow only an integer in place of an equal float, which loading restores."""
    if type(value) is type(copy):
        return value
    if (type(value), type(copy)) != (int, float) or value != copy:
        raise TypeError(type_change(type(value), type(copy)))
    return copy


def _are_equal(cls: type, values: list[Any], others: list[Any]) -> bool:
    """Compare values of a type that has no fields or items."""
    if cls is Decimal:
        # Comparing a signalling NaN raises an exception.
        return [*map(str, values)] == [*map(str, others)]
    if cls is datetime or cls is time:
        return [*map(_moment, values)] == [*map(_moment, others)]
    if values == others:
        return True
    return cls is float and [*map(repr, values)] == [*map(repr, others)]


def _moment(value: datetime | time) -> object:
    if value.tzinfo is None:
        return value, value.fold
    return value.astimezone(UTC) if isinstance(value, datetime) else value


def _are_all(column: list[Any], default: Any) -> bool:
    if type(default) in ATOMS and {*map(type, column)} == {type(default)}:
        return _are_equal(type(default), column, [default] * len(column))
    return all(_is_same(value, default) for value in column)


def _is_same(value: Any, default: Any) -> bool:
    cls: Any = type(value)
    other: Any = type(default)
    if cls is not other:
        return {cls, other} == {int, float} and value == default
    if _is_record(cls):
        return all(
            _is_same(getattr(value, n), getattr(default, n)) for n in _names(cls)
        )
    if issubclass(cls, list | tuple | dict):
        return len(value) == len(default) and all(
            map(_is_same, _contents(value), _contents(default))
        )
    return _are_equal(cls, [value], [default])


@cache
def _is_record(cls: Any) -> bool:
    marks = "__attrs_attrs__", "__dataclass_fields__", "__struct_fields__"
    is_marked = any(hasattr(cls, mark) for mark in marks) or _is_named_tuple(cls)
    return is_marked and not issubclass(cls, Enum)


def _is_named_tuple(cls: Any) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


@cache
def _names(cls: Any) -> tuple[str, ...]:
    names: tuple[str, ...] = cls._fields if _is_named_tuple(cls) else field_names(cls)
    return names


@cache
def _is_mutable(cls: Any) -> bool:
    if hasattr(cls, "__struct_config__"):
        return not cls.__struct_config__.frozen and bool(_names(cls))
    if hasattr(cls, "__dataclass_params__"):
        return not cls.__dataclass_params__.frozen and bool(_names(cls))
    if hasattr(cls, "__attrs_attrs__"):
        return cls.__setattr__.__name__ != "_frozen_setattrs" and bool(_names(cls))
    return cls in (list, dict, bytearray)


@cache
def _defaults(cls: Any) -> dict[str, Any]:
    """Return the default of each field; ``NODEFAULT`` matches no value."""
    info: Any = types.type_info(cls)
    defaults = {field.name: _default(field) for field in info.fields}
    for name, (_, convert) in converted_defaults(cls).items():
        defaults[name] = convert(defaults[name])
    return defaults


def _default(field: types.Field) -> Any:
    if field.default_factory is not NODEFAULT:
        return deepcopy(field.default_factory())
    is_unset = field.default is NODEFAULT and not field.required
    return UNSET if is_unset else deepcopy(field.default)


def _stray_attributes(cls: Any, values: list[Any]) -> set[str]:
    """Return the attributes of some records that are neither fields nor caches."""
    found: set[str] = set()
    if values and hasattr(values[0], "__dict__"):
        found.update(*map(vars, values))
    for name in _spare_slots(cls):
        if any(hasattr(value, name) for value in values):
            found.add(name)
    return {
        name
        for name in found.difference(_names(cls), _INTERNAL)
        if not isinstance(getattr(cls, name, None), cached_property)
    }


@cache
def _spare_slots(cls: Any) -> list[str]:
    return [
        name
        for base in cls.__mro__
        # attrs keeps cached properties in slots, which a ``__getattr__`` fills.
        if "__slots__" in vars(base) and "__getattr__" not in vars(base)
        for name, member in vars(base).items()
        if isinstance(member, MemberDescriptorType) and name not in _names(cls)
    ]

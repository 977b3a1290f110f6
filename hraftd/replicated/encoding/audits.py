"""
Finds what a checkpoint could not keep, although every value in it is encoded exactly.

Encoding does not notice a mutable value that is stored in two places, an attribute that
is not a field, or data that is kept in the class. A copy that was loaded from the
checkpoint would have lost them.
"""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from functools import cache, cached_property
from itertools import repeat
from operator import attrgetter
from types import MemberDescriptorType
from typing import TYPE_CHECKING, Any

from msgspec import NODEFAULT, UNSET
from msgspec import inspect as types

from hraftd.replicated.encoding.columns import (
    field_path,
    first_change,
    is_record,
    record_fields,
)
from hraftd.replicated.encoding.values import ATOMS, converted_defaults, field_names

if TYPE_CHECKING:
    from collections.abc import Iterable

#: Attributes that Python and attrs maintain themselves.
_INTERNAL = frozenset({"__orig_class__", "_attrs_cached_hash"})


class Audit:
    """
    Inspects the values of one object, and finds the fields that hold data.

    :ivar in_use: by path, the class and the name of each field that has a value other
        than its default.
    """

    def __init__(self) -> None:
        self.in_use: dict[str, tuple[type, str]] = {}
        #: The ids of the mutable values so far.
        self._mutable: set[int] = set()

    def inspect(self, cls: Any, values: list[Any], path: str) -> None:
        """Raise :exc:`TypeError` if some values of one class cannot be kept."""
        if _is_mutable(cls):
            expected = len(self._mutable) + len(values)
            self._mutable.update(map(id, values))
            if len(self._mutable) != expected:
                raise TypeError(
                    f"in {path}, the same {cls.__name__} is stored in two places, and "
                    "would be two separate objects after a restart; store a copy"
                )
        if is_record(cls):
            self._inspect_records(cls, values, path)

    def _inspect_records(self, cls: Any, records: list[Any], path: str) -> None:
        if strays := _stray_attributes(cls, records):
            raise TypeError(
                f"{cls.__name__}.{min(strays)} is not an annotated field, so it cannot "
                "be stored"
            )
        for name, default in defaults_of(cls).items():
            field = field_path(path, name)
            values = map(attrgetter(name), records)
            blanks = repeat(default, len(records))
            if field not in self.in_use and first_change(values, blanks, field):
                self.in_use[field] = cls, name


class VaryingDefaults:
    """Collects the paths of the fields in an object whose defaults are not constant."""

    def __init__(self) -> None:
        self.paths: set[str] = set()

    def inspect(self, cls: Any, values: list[Any], path: str) -> None:
        if is_record(cls):
            self.paths.update(field_path(path, name) for name in varying_defaults(cls))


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


def fields_set(argument: object) -> set[tuple[type, str]]:
    """
    Return the class and the name of each field that differs from its default somewhere.

    The keys of a dict count as fields of ``dict``, since it may be a ``TypedDict``.
    """
    found: set[tuple[type, str]] = set()
    values: list[Any] = [argument]
    for value in values:
        cls: Any = type(value)
        if cls in ATOMS:
            continue
        if field_names(cls):
            for name, default in defaults_of(cls).items():
                item = getattr(value, name, default)
                if item is default:
                    continue
                if type(item) is not type(default) or _differs(item, default):
                    found.add((cls, name))
                    values.append(item)
        elif isinstance(value, dict):
            found.update(zip(repeat(dict), value))
            values += *value, *value.values()
        elif isinstance(value, list | tuple):
            values += value
    return found


def _differs(value: Any, default: Any) -> bool:
    if type(value) in ATOMS or default in ([], {}):
        return bool(value != default)
    return bool(first_change([value], [default], ""))


def _contents(container: Any) -> list[Any]:
    return [*container, *(container.values() if type(container) is dict else ())]


@cache
def _is_mutable(cls: Any) -> bool:
    if hasattr(cls, "__struct_config__"):
        return not cls.__struct_config__.frozen and bool(record_fields(cls))
    if hasattr(cls, "__dataclass_params__"):
        return not cls.__dataclass_params__.frozen and bool(record_fields(cls))
    if hasattr(cls, "__attrs_attrs__"):
        return cls.__setattr__.__name__ != "_frozen_setattrs" and bool(
            record_fields(cls)
        )
    return cls in (list, dict, bytearray)


@cache
def defaults_of(cls: Any) -> dict[str, Any]:
    """Return the default of each field; ``NODEFAULT`` matches no value."""
    info: Any = types.type_info(cls)
    defaults = {field.name: _default(field) for field in info.fields}
    for name, (_, convert) in converted_defaults(cls).items():
        defaults[name] = convert(defaults[name])
    return defaults


@cache
def varying_defaults(cls: Any) -> list[str]:
    """Return the fields of a record whose default differs from one time to the next."""
    info: Any = types.type_info(cls)
    varying = []
    for field in info.fields:
        # A factory that fails is reported when it is needed.
        with suppress(Exception):
            make = field.default_factory
            if make is not NODEFAULT and first_change([make()], [make()], ""):
                varying.append(field.name)
    return varying


def _default(field: types.Field) -> Any:
    if field.default_factory is not NODEFAULT:
        # A factory that fails is reported when it is needed.
        with suppress(Exception):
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
        for name in found.difference(record_fields(cls), _INTERNAL)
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
        if isinstance(member, MemberDescriptorType) and name not in record_fields(cls)
    ]

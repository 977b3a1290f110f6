"""
Visits everything that a program can see in a value, however that value is encoded.

To make this affordable, values are visited in *columns*: the same field of many
records, or the items of many lists. Nearly all loops over values therefore run in C.
The ``__eq__`` of a user's class is not trusted, since it may ignore fields.

Each column has a *path*, such as ``jobs[].owner``. ``[]`` stands for the items of a
list or a tuple, or for the keys and values of a dict. If records of several classes
share a path, the second class adds ``#2`` to it, and so on.

Checksums of the columns are stored (:mod:`hraftd.replicated.encoding.inventories`), so
their paths, their order and the result of :func:`visible` are all part of a format.
"""

from __future__ import annotations

from collections import defaultdict
from decimal import Decimal
from enum import Enum, Flag
from functools import cache
from itertools import chain, islice
from operator import attrgetter, is_not, le
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import UnsetType

from hraftd.replicated.encoding.values import (
    LOST_KEYS,
    MAX_DEPTH,
    TOO_DEEP,
    field_names,
    type_change,
)
from hraftd.replicated.encoding.zones import MOMENTS, visible_moment

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

#: The most values in a column. A path that has more values has several columns.
_COLUMN_VALUES = 1000

#: An integer may be in a ``float`` field, so both are one kind of value.
_NUMBERS = {int: float}

#: Called with a class, some values of that class, and their path.
type OnGroup = "Callable[[Any, list[Any], str], None]"


class Column(NamedTuple):
    """Some of the values at one path."""

    path: str
    values: list[Any]
    #: The class of each value.
    kinds: list[type]
    #: The values of each class.
    groups: dict[type, list[Any]]


class Walk:
    """Splits the values of one object into columns."""

    def __init__(self, on_group: OnGroup = lambda *_: None) -> None:
        self._on_group = on_group
        #: By path, a number for each class. Classes may be renamed, so they are told
        #: apart by the order in which they appear.
        self._classes: defaultdict[str, dict[type, int]] = defaultdict(dict)

    def columns(self, values: Iterable[Any], path: str = "") -> Iterator[Column]:
        """
        Yield the columns of some values, and of everything inside them.

        :raises TypeError: if they are nested too deeply, or contain themselves.
        """
        return self._columns(values, path, {}, 0)

    def _columns(
        self, values: Iterable[Any], path: str, parents: dict[type, str], depth: int
    ) -> Iterator[Column]:
        """
        Yield the columns at a path, and recursively those inside them.

        :param parents: the enclosing classes, whose paths a recursion reuses.
        """
        rest = iter(values)
        while some := [*islice(rest, _COLUMN_VALUES)]:
            if depth > MAX_DEPTH + 1:
                raise TypeError(TOO_DEEP)
            column = _column(path, some)
            yield column
            for cls, group in column.groups.items():
                place = path
                enclosing = parents
                if is_record(cls):
                    enclosing = {cls: self._numbered(path, cls)} | parents
                    place = enclosing[cls]
                self._on_group(cls, group, place)
                for inner, items in _insides(cls, group, place):
                    yield from self._columns(items, inner, enclosing, depth + 1)

    def _numbered(self, path: str, cls: type) -> str:
        seen = self._classes[path]
        number = seen.setdefault(cls, len(seen) + 1)
        return path if number == 1 else f"{path}#{number}"


def _column(path: str, values: list[Any]) -> Column:
    kinds: list[Any] = [*map(type, values)]
    distinct = set(kinds)
    if int in distinct:
        kinds = [*map(_NUMBERS.get, kinds, kinds, strict=False)]
    if len(distinct) == 1 or distinct == {int, float}:
        return Column(path, values, kinds, {kinds[0]: values})
    groups = defaultdict(list)
    for cls, value in zip(kinds, values, strict=True):
        groups[cls].append(value)
    return Column(path, values, kinds, groups)


def _insides(cls: Any, values: list[Any], path: str) -> Iterator[tuple[str, Any]]:
    """Yield each path inside some values of one class, and the values there."""
    if is_record(cls):
        # The order in which fields are declared does not count.
        for name in sorted(record_fields(cls)):
            yield field_path(path, name), map(attrgetter(name), values)
    elif issubclass(cls, list | tuple | dict):
        # Containers within containers share a path, which limits the number of paths.
        path = path.removesuffix("[]") + "[]"
        yield path, chain.from_iterable(values)
        if issubclass(cls, dict):
            yield path, chain.from_iterable(map(dict.values, values))


def field_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


@cache
def is_record(cls: Any) -> bool:
    """Return whether a class is a dataclass, attrs class, struct or named tuple."""
    marks = "__attrs_attrs__", "__dataclass_fields__", "__struct_fields__"
    is_marked = any(hasattr(cls, mark) for mark in marks) or _is_named_tuple(cls)
    return is_marked and not issubclass(cls, Enum)


def _is_named_tuple(cls: Any) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


@cache
def record_fields(cls: Any) -> tuple[str, ...]:
    names: tuple[str, ...] = cls._fields if _is_named_tuple(cls) else field_names(cls)
    return names


def visible(cls: Any, values: list[Any]) -> tuple[str, list[Any]]:
    """
    Return the name of a class's kind, and what a program can see of its values.

    The fields of records and the items of containers are left to their own columns.
    """
    if is_record(cls):
        return "named tuple" if issubclass(cls, tuple) else "record", [len(values)]
    if cls is UnsetType:
        return "unset", [len(values)]
    if issubclass(cls, Flag):
        # The name of a combination depends on the order of the members, and on aliases.
        names = {flag: sorted(bit._name_ for bit in flag) for flag in set(values)}
        return enum_family(cls), [(names[flag], flag._value_) for flag in values]
    if issubclass(cls, Enum):
        return enum_family(cls), [*map(attrgetter("_name_", "_value_"), values)]
    if issubclass(cls, list | tuple | dict):
        values = [*map(len, values)]
    elif cls is Decimal:
        values = [*map(str, values)]
    elif cls in MOMENTS:
        values = [*map(visible_moment, values)]
    return cls.__name__, values


def enum_family(cls: type[Enum]) -> str:
    """Return a name that says if an enum's members are also numbers or strings."""
    bases = (base.__name__ for base in (int, float, str, Flag) if issubclass(cls, base))
    return " ".join([*bases, "enum"])


def first_change(values: Iterable[Any], copies: Iterable[Any], path: str) -> str | None:
    """Describe the first difference between some values and their decoded copies."""
    before = Walk().columns(values, path)
    after = Walk().columns(copies, path)
    for ours, theirs in zip(before, after, strict=True):
        if change := _change(ours, theirs):
            return f"in {ours.path}, {change}" if ours.path != path else change
    return None


def _change(ours: Column, theirs: Column) -> str | None:
    if ours.kinds != theirs.kinds:
        n = [*map(is_not, ours.kinds, theirs.kinds, strict=False)].index(True)
        return type_change(type(ours.values[n]), type(theirs.values[n]))
    for cls, values in ours.groups.items():
        copies = theirs.groups[cls]
        if cls is dict and not _finds_keys(values, copies):
            return LOST_KEYS
        _, shown = visible(cls, values)
        _, other = visible(cls, copies)
        if shown != other and not all(map(_is_equal, shown, other, strict=False)):
            advice = "; use a ZoneInfo or a fixed offset" if cls in MOMENTS else ""
            return f"a value of type {cls.__name__} would be changed{advice}"
    return None


def _finds_keys(dicts: list[dict[Any, Any]], copies: list[dict[Any, Any]]) -> bool:
    """Return whether each key of some dicts can be looked up in that dict's copy."""
    return all(map(le, map(dict.keys, dicts), map(dict.keys, copies), strict=False))


def _is_equal(value: Any, copy: Any) -> bool:
    return bool(value == copy) or repr(value) == repr(copy) == "nan"

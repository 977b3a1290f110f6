"""
Computes fingerprints of code, to notice that it has been edited.

A fingerprint has a checksum for each *part* of the code: a function's bytecode and
closure, each of its defaults, and each method, constant, function and class of its
module that it mentions by name. Adding a parameter, a field or a method adds a part,
and leaves the others as they were.

Code in other modules is not covered, nor is a list, set or dict whose name does not
mark it as a constant. Equal fingerprints are therefore no proof of equal behaviour.
"""

from __future__ import annotations

import inspect
import re
import sys
import zlib
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from numbers import Number
from types import FunctionType
from typing import TYPE_CHECKING, Any
from uuid import UUID

from hraftd.replicated.bytecode import listing, names_in
from hraftd.replicated.values import field_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: Bytecode is comparable only within a version of Python.
_PYTHON = f"{sys.implementation.cache_tag}.{sys.version_info.micro}"

#: The types whose ``repr`` says everything, and is the same in every process.
_CONSTANTS = type(None), Number, Decimal, str, bytes, range, date, timedelta, time, UUID

#: The attributes in which other callables keep their code.
_CONTENTS: dict[type, tuple[str, ...]] = {
    property: ("fget", "fset"),
    cached_property: ("func",),
    partial: ("func", "args", "keywords"),
    re.Pattern: ("pattern", "flags"),
}


def fingerprint(value: object, classes: Sequence[type]) -> str:
    """:param classes: where to look for the methods and constants that are named."""
    parts = _Walk(classes).parts(value)
    sums = sorted(f"{_checksum(key)}:{_checksum(text)}" for key, text in parts.items())
    return " ".join([_PYTHON, *sums])


def is_different(first: str, second: str) -> bool:
    """Return whether two fingerprints are comparable, and differ in any way."""
    return first != second and first.partition(" ")[0] == second.partition(" ")[0]


def is_changed(first: str, second: str) -> bool:
    """Return whether two fingerprints differ in a part that both of them have."""
    if not is_different(first, second):
        return False
    ours, theirs = _checksums_in(first), _checksums_in(second)
    return any(ours[key] != theirs[key] for key in ours.keys() & theirs.keys())


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='replace')):x}"


def _checksums_in(text: str) -> dict[str, str]:
    return dict(part.split(":") for part in text.split()[1:] if ":" in part)


class _Walk:
    """Finds everything that a value depends on."""

    def __init__(self, classes: Sequence[type]) -> None:
        self._classes = dict.fromkeys(classes)
        #: The names that any of the code mentions.
        self._names: dict[str, None] = {}
        self._values: dict[str, object] = {}
        #: By id, each value that has been seen, and its description. This also ends the
        #: recursion if a value contains itself.
        self._seen: dict[int, tuple[object, str]] = {}

    def parts(self, root: object) -> dict[str, str]:
        """Return a description of each part."""
        self._values[""] = root
        texts: dict[str, str] = {}
        while pending := [key for key in self._values if key not in texts]:
            for key in pending:
                texts[key] = self._describe(self._values[key])
            for cls in self._classes:
                self._add_members(cls)
        return texts

    def _add_members(self, cls: type) -> None:
        label = getattr(cls, "hraftd_name", cls.__name__)
        for name in [*self._names, *_special_methods(cls)]:
            # Any of the definitions may be reached through ``super()``.
            found = [vars(base)[name] for base in cls.__mro__ if name in vars(base)]
            if found and not _is_variable(name, found[0]):
                self._values.setdefault(f"{label}.{name}", found)

    def _add_global(self, name: str, function: FunctionType) -> None:
        value = function.__globals__.get(name)
        is_code = isinstance(value, type) or inspect.isroutine(value)
        is_foreign = is_code and getattr(value, "__module__", "") != function.__module__
        if isinstance(value, type) and (value in self._classes or not is_foreign):
            self._add_class(value)
        elif not (value is None or is_foreign or _is_variable(name, value)):
            self._values.setdefault(name, value)

    def _add_class(self, cls: type) -> None:
        """Add what decides the contents of a new instance."""
        self._classes[cls] = None
        for name, member in getattr(cls, "__members__", {}).items():
            self._values.setdefault(f"{cls.__name__}.{name}", member)
        for field in getattr(cls, "__attrs_attrs__", ()):
            key = f"{cls.__name__}.{field.name} converter"
            self._values.setdefault(key, field.converter)
        if field_names(cls) and not issubclass(cls, Enum):
            # The signature of a struct is unavailable if its annotations are.
            with suppress(NameError):
                self._add_defaults(cls)

    def _add_defaults(self, function: Any) -> None:
        signature = inspect.signature(function, follow_wrapped=False)
        for name, parameter in signature.parameters.items():
            if parameter.default is not parameter.empty:
                key = f"{function.__qualname__}({name})"
                self._values.setdefault(key, parameter.default)

    def _describe(self, value: Any) -> str:
        if isinstance(value, Enum):
            return f"{value.name}={self._describe(value.value)}"
        if isinstance(value, int):
            # Unlike ``repr``, this works for any number of digits.
            return f"{type(value).__name__} {value:x}"
        if isinstance(value, _CONSTANTS):
            return repr(value)
        if isinstance(value, type):
            members = getattr(value, "__members__", {}).values()
            return value.__name__ + self._describe([*members])
        if id(value) not in self._seen:
            self._seen[id(value)] = value, "..."
            items = [*map(self._describe, self._contents(value))]
            if isinstance(value, set | frozenset):
                items.sort()
            self._seen[id(value)] = value, f"({_checksum(' '.join(items))})"
        return self._seen[id(value)][1]

    def _contents(self, value: Any) -> Iterator[object]:
        cls: Any = type(value)
        if isinstance(value, tuple | list | set | frozenset):
            yield from value
        elif isinstance(value, dict):
            yield set(map(self._describe, value.items()))
        elif isinstance(value, FunctionType):
            yield from self._function(value)
        elif inspect.isroutine(value) and hasattr(value, "__wrapped__"):
            yield value.__wrapped__
        else:
            # The validators of attrs are themselves attrs classes.
            names = _CONTENTS.get(cls) or field_names(cls)
            yield from (getattr(value, name, None) for name in names)

    def _function(self, function: FunctionType) -> Iterator[object]:
        self._add_defaults(function)
        for name in names_in(function.__code__):
            self._names[name] = None
            self._add_global(name, function)
        yield from listing(function.__code__)
        for cell in function.__closure__ or ():
            try:
                yield cell.cell_contents
            except ValueError:
                # The variable has not been assigned yet.
                continue


def _is_variable(name: str, value: Any) -> bool:
    """Return whether a value may be a cache or the like, which differs by process."""
    cls: Any = type(value)
    is_mutable = isinstance(value, list | set | dict) or field_names(cls)
    return bool(is_mutable) and not name.isupper()


def _special_methods(cls: type) -> Iterator[str]:
    """Yield the methods that run without being named, except generated ones."""
    for base in cls.__mro__:
        for name, member in vars(base).items():
            if name.startswith("__") and isinstance(member, FunctionType):
                code = inspect.unwrap(member).__code__
                is_own = code.co_qualname.endswith(f"{base.__name__}.{name}")
                if is_own and not code.co_filename.startswith("<"):
                    yield name

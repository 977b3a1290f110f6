"""
Computes fingerprints of code, to notice that it has been edited.

A fingerprint covers a function's bytecode and default arguments, and the methods, the
functions of its module and the simple constants that it mentions by name. Comments,
docstrings and line numbers do not count. Code in other modules is not covered, so equal
fingerprints are no proof of equal behaviour.
"""

from __future__ import annotations

import dis
import inspect
import re
import sys
import zlib
from decimal import Decimal
from enum import Enum
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: Bytecode is comparable only within a version of Python.
_PYTHON = f"{sys.implementation.cache_tag}.{sys.version_info.micro}"

_CONSTANTS = type(None), int, float, str, bytes, Decimal, Enum, re.Pattern
_METHODS = FunctionType, staticmethod, classmethod, property


def fingerprint(value: object, classes: Sequence[type]) -> str:
    """:param classes: where to look for the methods and constants that are named."""
    text = "\n".join(_Walk(classes).words(value))
    return f"{_PYTHON} {zlib.crc32(text.encode(errors='replace'))}"


def is_changed(first: str, second: str) -> bool:
    """Return whether two fingerprints are comparable, and differ."""
    return first != second and first.partition(" ")[0] == second.partition(" ")[0]


class _Walk:
    def __init__(self, classes: Sequence[type]) -> None:
        self._classes = classes
        self._seen: dict[int, object] = {}

    def words(self, value: Any) -> Iterator[str]:
        if isinstance(value, _CONSTANTS):
            yield repr(value)
        elif isinstance(value, tuple | list):
            for item in value:
                yield from self.words(item)
        elif isinstance(value, frozenset | set):
            yield from sorted(" ".join(_Walk(()).words(item)) for item in value)
        elif isinstance(value, type):
            yield value.__name__
        elif id(value) not in self._seen:
            self._seen[id(value)] = value
            yield from self._object(value)

    def _object(self, value: Any) -> Iterator[str]:
        if isinstance(value, FunctionType):
            yield from self.words(value.__defaults__)
            yield from self.words([*(value.__kwdefaults__ or {}).values()])
            yield from self._code(value.__code__, value)
            yield from self._named(getattr(value, "__wrapped__", None), value)
        elif isinstance(value, staticmethod | classmethod):
            yield from self.words(value.__func__)
        elif isinstance(value, property):
            yield from self.words([value.fget, value.fset])
        else:
            # The validators of attrs are themselves attrs classes.
            for field in getattr(type(value), "__attrs_attrs__", ()):
                yield from self.words(getattr(value, field.name, None))

    def _code(self, code: CodeType, function: FunctionType) -> Iterator[str]:
        for instruction in dis.get_instructions(code):
            yield instruction.opname
            if isinstance(instruction.argval, CodeType):
                yield from self._code(instruction.argval, function)
            else:
                yield from self.words(instruction.argval)
        for name in code.co_names:
            yield from self._named(function.__globals__.get(name), function)
            for cls in self._classes:
                member = inspect.getattr_static(cls, name, None)
                if isinstance(member, (*_CONSTANTS, *_METHODS)) and member is not None:
                    yield from self.words(member)

    def _named(self, value: object, user: FunctionType) -> Iterator[str]:
        is_constant = value is not None and isinstance(value, _CONSTANTS)
        is_local = (
            isinstance(value, FunctionType) and value.__module__ == user.__module__
        )
        if is_constant or is_local:
            yield from self.words(value)

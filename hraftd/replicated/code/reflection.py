"""
Reads the defaults, fields and variables of functions and records, for fingerprints.

The results are the same in every version of Python, and whichever library defines a
record. Nothing here evaluates annotations.
"""

from __future__ import annotations

import dataclasses
import dis
from contextlib import suppress
from dataclasses import MISSING
from enum import Enum
from typing import TYPE_CHECKING, Any

from attrs import NOTHING
from msgspec import NODEFAULT

from hraftd.replicated.code.sources import code_within
from hraftd.replicated.encoding.values import field_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from types import CodeType, FunctionType

_GLOBAL_READS = "LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"


def globals_read(code: CodeType) -> set[str]:
    """Return the global names that some code reads, and never assigns."""
    read = set()
    assigned = set()
    for each in code_within(code):
        for instruction in dis.get_instructions(each):
            if instruction.opname in _GLOBAL_READS:
                read.add(instruction.argval)
            elif instruction.opname == "STORE_GLOBAL":
                assigned.add(instruction.argval)
    return read - assigned


def closure_of(function: FunctionType) -> dict[str, object]:
    """Return the variables that a function has captured, except for ``super()``."""
    variables = {}
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    for name, cell in cells:
        # A variable may not have been assigned yet.
        with suppress(ValueError):
            variables[name] = cell.cell_contents
    variables.pop("__class__", None)
    return variables


def parameter_defaults(function: FunctionType) -> dict[str, object]:
    """Return the default values of a function's parameters."""
    code = function.__code__
    names = code.co_varnames[: code.co_argcount]
    return _last(names, function.__defaults__ or ()) | (function.__kwdefaults__ or {})


def _last(names: Sequence[str], defaults: Sequence[object]) -> dict[str, object]:
    """Pair defaults with the names at the end of a list, as in a signature."""
    return dict(zip(reversed(names), reversed(defaults), strict=False))


def fields_of(cls: Any) -> tuple[str, ...]:
    return field_names(cls) or getattr(cls, "_fields", ())


def binding_of(callee: Any, count: int, keywords: list[str]) -> list[object]:
    """
    Describe how a call's arguments bind to a callee's parameters or fields.

    The result has the names that the call fills by position, those that it lacks, those
    that the callee lacks, and whether the callee makes a dict or a tuple.
    """
    if isinstance(callee, type):
        order = getattr(callee, "__match_args__", ())
        names = fields_of(callee)
        defaults = field_defaults(callee)
    else:
        code = callee.__code__
        order = code.co_varnames[: code.co_argcount]
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        defaults = parameter_defaults(callee)
    given = {*order[:count], *keywords}
    missing = {*names} - given - {*defaults}
    unknown = given - {*names}
    bases = (dict, tuple) if isinstance(callee, type) else ()
    made = [base.__name__ for base in bases if issubclass(callee, base)]
    return [order[:count], sorted(missing), sorted(unknown), made]


def field_defaults(cls: Any) -> dict[str, object]:
    """Return the defaults or factories of a record, or the members of an enum."""
    if issubclass(cls, Enum):
        return dict(cls.__members__)
    if hasattr(cls, "__attrs_attrs__"):
        found = {field.name: field.default for field in cls.__attrs_attrs__}
    elif dataclasses.is_dataclass(cls):
        found = {
            field.name: field.default_factory
            if field.default is MISSING
            else field.default
            for field in dataclasses.fields(cls)
        }
    elif hasattr(cls, "__struct_defaults__"):
        found = _last(field_names(cls), cls.__struct_defaults__)
    else:
        found = getattr(cls, "_field_defaults", {})
    return {
        name: attributes_of(default, ["factory"]).get("factory", default)
        for name, default in found.items()
        if not any(default is absent for absent in (MISSING, NOTHING, NODEFAULT))
    }


def state_of(value: object) -> dict[str, object]:
    """Return an object's attributes, except for the fields that hold their default."""
    cls: Any = type(value)
    names = field_names(cls) or attributes_of(value, ["__dict__"]).get("__dict__", ())
    defaults = field_defaults(cls)
    return {
        name: item
        for name, item in attributes_of(value, names).items()
        if name not in defaults or item is not defaults[name]
    }


def attributes_of(value: object, names: Iterable[str]) -> dict[str, Any]:
    """Return the named attributes that an object has, ignoring ``__getattr__``."""
    found = {}
    for name in names:
        with suppress(Exception):
            found[name] = object.__getattribute__(value, name)
    return found

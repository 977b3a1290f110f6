"""
Lists a function's instructions in a form that survives harmless edits.

Line breaks move instructions and add ``NOP``, and local variables can have any name, so
neither appears in the listing.
"""

from __future__ import annotations

import dis
import re
from bisect import bisect_left
from types import CodeType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

_PADDING = "NOP", "EXTENDED_ARG"
_JUMPS = {*dis.hasjrel, *dis.hasjabs}
_VARIABLES = {*dis.haslocal, *dis.hasfree}

#: Since Python 3.13, two instructions on one line may be joined into one.
_JOINT = re.compile(r"_(?=LOAD_FAST|STORE_FAST)")


def listing(code: CodeType) -> Iterator[object]:
    """Yield the name and the argument of each instruction, nested functions too."""
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    return _listing(code, {name: (name, n) for n, name in enumerate(parameters)})


def names_in(code: CodeType) -> Iterator[str]:
    """Yield the globals and attributes that a function mentions."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from names_in(constant)


def _listing(code: CodeType, variables: dict[str, object]) -> Iterator[object]:
    """:param variables: what stands for each variable that has appeared so far."""
    bytecode = dis.Bytecode(code)
    instructions = [each for each in bytecode if each.opname not in _PADDING]
    offsets = [each.offset for each in instructions]
    handlers = getattr(bytecode, "exception_entries", ())
    for each in instructions:
        if each.opcode in _VARIABLES:
            names = each.argval if isinstance(each.argval, tuple) else [each.argval]
            operations = _JOINT.split(each.opname)
            for operation, name in zip(operations, names, strict=False):
                yield operation, variables.setdefault(name, len(variables))
        elif each.opcode in _JUMPS:
            yield each.opname, bisect_left(offsets, each.argval)
        elif isinstance(each.argval, CodeType):
            yield from _listing(each.argval, variables)
        else:
            yield each.opname, each.argval
        for handler in handlers:
            if handler.start <= each.offset < handler.end:
                yield bisect_left(offsets, handler.target)

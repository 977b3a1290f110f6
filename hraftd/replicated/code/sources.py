"""
Finds the source code of a running function.

A deployment may replace a file after Python has imported it. The text of a file is
therefore trusted only if compiling it gives exactly the function's code.
"""

from __future__ import annotations
import __future__

import ast
import inspect
import linecache
import tokenize
import warnings
from functools import lru_cache
from types import CodeType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FunctionType

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

#: By file name, the text that a file had while it was being imported.
_imported: dict[str, str] = {}


def remember_source(function: FunctionType) -> None:
    """Keep the text of a new function's file, which may be replaced later."""
    for each in function, inspect.unwrap(function):
        if inspect.isfunction(each):
            _imported[each.__code__.co_filename] = _read(each)


def definition_of(function: FunctionType) -> Definition | None:
    """Return a function's syntax tree, or ``None`` if its source is not available."""
    code = function.__code__
    # Code that is run by ``exec`` inherits this flag from the caller.
    flags = code.co_flags & __future__.annotations.compiler_flag
    for text in _imported.get(code.co_filename, ""), _read(function):
        compiled, definitions = _compile(text, flags)
        if code in compiled:
            candidates = [each for each in definitions if _starts_like(each, code)]
            return max(candidates, key=lambda each: _fit(each, code), default=None)
    return None


def code_within(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and all those that are nested in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_within(constant)


def _read(function: FunctionType) -> str:
    """Return the current text of a function's file; empty if there is none."""
    name = function.__code__.co_filename
    try:
        with tokenize.open(name) as file:
            return file.read()
    except OSError, SyntaxError, ValueError:
        # The text may be in a zip file or a notebook.
        return "".join(linecache.getlines(name, function.__globals__))


@lru_cache(maxsize=16)
def _compile(text: str, flags: int) -> tuple[set[CodeType], list[Definition]]:
    """Return the code objects and the functions in a module, without running it."""
    try:
        # The import has already shown any warnings.
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(text)
            module = compile(text, "<source>", "exec", flags, dont_inherit=True)
    except SyntaxError, ValueError, RecursionError:
        return set(), []
    definitions = [node for node in ast.walk(tree) if isinstance(node, Definition)]
    return set(code_within(module)), definitions


def _starts_like(node: Definition, code: CodeType) -> bool:
    """Return whether a definition has the name and the first line of some code."""
    if isinstance(node, ast.Lambda):
        name = "<lambda>"
        line = node.lineno
    else:
        name = node.name
        line = min(x.lineno for x in (node, *node.decorator_list))
    return (name, line) == (code.co_name, code.co_firstlineno)


def _fit(node: Definition, code: CodeType) -> tuple[int, int]:
    """
    Return a sort key for choosing among the lambdas that start on one line.

    The best is the innermost of those whose body holds most of the code's instructions.
    """
    if not isinstance(node, ast.Lambda):
        return 0, 0
    body = node.body
    start = body.lineno, body.col_offset
    end = body.end_lineno or 0, body.end_col_offset or 0
    inside = sum(
        start <= (line or 0, column or 0) and (end_line or 0, end_column or 0) <= end
        for line, end_line, column, end_column in code.co_positions()
    )
    return inside, node.col_offset

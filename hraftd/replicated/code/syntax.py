"""
Writes a function's syntax tree in a canonical form, for its fingerprint.

The form leaves out whatever a code formatter or an import sorter may change, as well as
docstrings, annotations and the names of local variables. It is the same in every
version of Python, because it omits empty fields, which is how the fields that a later
version adds appear in older code.

Checksums of this form are stored, so it must not change.
"""

from __future__ import annotations

import ast
from itertools import groupby
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.replicated.code.sources import Definition

#: The fields that hold annotations, or only record how something was spelled.
_IGNORED = {"annotation", "returns", "type_params", "ctx", "kind", "str"}


def canonical_text(function: Definition) -> str:
    """
    Return the canonical form of a function's body.

    Parameters appear only where the body uses them, so adding one changes nothing.
    """
    return _Writer(_variables(function)).write(function.body)


def calls_in(function: Definition) -> Iterator[tuple[str, int, list[str]]]:
    """
    Yield the name, the number of positional arguments and the keywords of each call.

    The name of a method starts with a dot.
    """
    for node in ast.walk(function):
        if isinstance(node, ast.Call):
            keywords = [each.arg for each in node.keywords if each.arg]
            if isinstance(node.func, ast.Name):
                yield node.func.id, len(node.args), keywords
            elif isinstance(node.func, ast.Attribute):
                yield f".{node.func.attr}", len(node.args), keywords


def _variables(function: Definition) -> dict[str, str]:
    """Return what to write for each parameter and local variable."""
    given = function.args
    positional = enumerate(given.posonlyargs + given.args)
    variables = {each.arg: f"{each.arg}@{number}" for number, each in positional}
    variables |= {each.arg: each.arg for each in given.kwonlyargs}
    body = function.body if isinstance(function.body, list) else [function.body]
    assigned = dict.fromkeys(
        name for node in body for name in _assigned(node) if name not in variables
    )
    return variables | {name: f"@{number}" for number, name in enumerate(assigned)}


def _assigned(node: ast.AST) -> Iterator[str]:
    """Yield the names that are assigned to within a node, depth first."""
    if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        yield node.id
    for child in ast.iter_child_nodes(node):
        yield from _assigned(child)


class _Writer:
    """Writes the nodes of one function."""

    def __init__(self, variables: dict[str, str]) -> None:
        self._variables = variables

    def write(self, node: Any) -> str:
        """Return the text of a node or a field; empty for one that has no effect."""
        match node:
            case list():
                return ",".join(self._write_all(node))
            case ast.Pass() | ast.Expr(ast.Constant()) | ast.AnnAssign(value=None):
                return ""
            case ast.Name(name):
                return self._variables.get(name, name)
            case ast.AnnAssign(target=target, value=ast.expr() as value):
                return self._write_node("Assign", targets=[target], value=value)
            case ast.Delete(targets):
                return self._write_node("Delete", targets=[*_deleted(targets)])
            case ast.BoolOp(op):
                return self._write_node("BoolOp", op=op, values=[*_operands(node)])
            case ast.Constant(str()) | ast.JoinedStr():
                return self._write_node("String", pieces=[*_pieces(node)])
            case ast.AST():
                return self._write_node(
                    type(node).__name__, **dict(ast.iter_fields(node))
                )
        # Unlike ``ascii``, ``hex`` works for any number of digits.
        return hex(node) if type(node) is int else ascii(node)

    def _write_node(self, name: str, /, **fields: object) -> str:
        texts = {
            key: self.write(value)
            for key, value in fields.items()
            if key not in _IGNORED and value is not None
        }
        written = [f"{key}=[{text}]" for key, text in sorted(texts.items()) if text]
        return f"{name}({','.join(written)})"

    def _write_all(self, nodes: list[Any]) -> Iterator[str]:
        for are_imports, group in groupby(nodes, _is_import):
            if are_imports:
                yield from sorted({line for node in group for line in _imports(node)})
            else:
                yield from filter(None, map(self.write, group))


def _is_import(node: object) -> bool:
    return isinstance(node, ast.Import | ast.ImportFrom)


def _imports(node: ast.Import | ast.ImportFrom) -> Iterator[str]:
    """Yield a separate import for each name in a statement."""
    origin = ""
    if isinstance(node, ast.ImportFrom):
        origin = f"from {'.' * node.level}{node.module or ''} "
    for alias in node.names:
        yield f"{origin}import {alias.name} as {alias.asname or alias.name}"


def _deleted(targets: list[ast.expr]) -> Iterator[ast.expr]:
    """Yield the targets of ``del``, without any parentheses around them."""
    for target in targets:
        if isinstance(target, ast.Tuple):
            yield from _deleted(target.elts)
        else:
            yield target


def _operands(node: ast.BoolOp) -> Iterator[ast.expr]:
    """Yield the operands of ``and`` or ``or``, without redundant parentheses."""
    for value in node.values:
        if isinstance(value, ast.BoolOp) and type(value.op) is type(node.op):
            yield from _operands(value)
        else:
            yield value


def _pieces(node: ast.expr) -> Iterator[str | ast.expr]:
    """Yield the text and the replacement fields of a string, however it was split."""
    parts: list[Any] = node.values if isinstance(node, ast.JoinedStr) else [node]
    for is_text, group in groupby(parts, lambda part: isinstance(part, ast.Constant)):
        if not is_text:
            yield from group
        elif text := "".join(part.value for part in group):
            yield text

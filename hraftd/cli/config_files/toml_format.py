"""
Parses TOML with tomlkit, which unlike :mod:`tomllib` preserves values as written.

tomlkit gets one statement at a time, because it takes minutes to merge a few thousand
tables that are defined out of order. :mod:`tomllib` then checks the rules that span
statements, such as that a table is declared only once.
"""

from __future__ import annotations

import re
import tomllib
from typing import TYPE_CHECKING

import tomlkit
from tomlkit import items
from tomlkit.exceptions import ParseError, TOMLKitError

from hraftd.cli.config_files.tree import (
    MAX_NODES,
    TOO_DEEP,
    TOO_MANY,
    InvalidFile,
    Scalar,
    TableEntry,
    duplicate,
    mask_escapes,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tomlkit.container import Container

    from hraftd.cli.config_files.tree import Node, Table

#: Lower than for other formats, because tomlkit is slow.
MAX_CHARACTERS = 1 << 20

#: A string, a comment or punctuation. Closing quotes are optional so that a broken
#: file, too, is scanned only once.
_TOKEN = re.compile(
    r'"{3}(?s:.*?)(?:"{3,5}|\Z)|"[^"\n]*"?|'
    r"'{3}(?s:.*?)(?:'{3,5}|\Z)|'[^'\n]*'?|"
    r"#.*|[][{}=,.\n]"
)


def parse(text: str) -> Table:
    """Parse a TOML file, or raise :exc:`InvalidFile`."""
    if len(text) > MAX_CHARACTERS:
        limit = f"{MAX_CHARACTERS >> 20} MiB"
        raise InvalidFile(f"a TOML file is limited to {limit}; split it, or use JSON")
    root: Table = {}
    section = root
    outline = []
    line = 1
    statements = list(_statements(text))
    if sum(nodes for *_, nodes in statements) > MAX_NODES:
        raise InvalidFile(TOO_MANY)
    for statement, name, _ in statements:
        if statement.strip(" \t\n"):
            table = _parse_statement(statement, line)
            is_header = statement.lstrip().startswith("[")
            for key, member in table.items():
                _add(root if is_header else section, key, member)
            if is_header:
                section = _section(root, table)
        lines = statement.count("\n")
        outline.append(statement if name is None else f"{name}=0" + "\n" * lines)
        line += lines
    _check_outline("".join(outline))
    return root


def _statements(text: str) -> Iterator[tuple[str, str | None, int]]:
    """
    Yield each statement, the text before any ``=``, and a count of names and values.

    The count leaves out the parts of dotted names in inline tables.
    """
    start = depth = nodes = 0
    name = None
    for token in _TOKEN.finditer(mask_escapes(text, '"')):
        symbol = text[token.start()]
        if symbol in "[{":
            depth += 1
            nodes += 1
        elif symbol in "]}":
            depth -= 1
        elif symbol == ",":
            nodes += 1
        elif symbol in "=." and name is None:
            nodes += 2
            name = text[start : token.start()] if symbol == "=" else None
        elif symbol == "=":
            nodes += 1
        elif symbol == "\n" and depth <= 0:
            yield text[start : token.end()], name, nodes
            start = token.end()
            name = None
            nodes = 0
    yield text[start:], name, nodes


def _parse_statement(statement: str, line: int) -> Table:
    try:
        return _table(tomlkit.parse(statement), line)
    except TOMLKitError as error:
        reason = re.sub(r"\.? at line \d+ col \d+$", "", str(error))
        if isinstance(error, ParseError):
            line += min(error.line - 1, statement.rstrip().count("\n"))
        raise InvalidFile(f"invalid TOML: {reason}", line) from None
    except RecursionError:
        raise InvalidFile(TOO_DEEP, line) from None


def _section(root: Table, header: Table) -> Table:
    """Return the table to which the statements after a header belong."""
    path = []
    node: Node = header
    while isinstance(node, dict) and node:
        [(name, member)] = node.items()
        path.append(name)
        node = member.value
    section = root
    for name in path:
        member = section[name]
        match member.value:
            case (dict() as table) | [*_, dict() as table]:
                section = table
    return section


def _check_outline(outline: str) -> None:
    """
    Raise :exc:`InvalidFile` if a file breaks a rule that spans statements.

    :param outline: the file with every value replaced by 0, because :mod:`tomllib` may
        not support the TOML 1.1 syntax in a value.
    """
    try:
        tomllib.loads(outline)
    except tomllib.TOMLDecodeError as error:
        reason, _, place = str(error).rpartition(" (at ")
        found = re.match(r"line (\d+)", place)
        line = int(found[1]) if found else outline.count("\n") + 1
        raise InvalidFile(f"invalid TOML: {reason}", line) from None


def _table(container: Container, line: int) -> Table:
    table: Table = {}
    for key, item in container.body:
        # Comments and blank lines have no key.
        if key is not None:
            _add(table, key.key, TableEntry(_node(item, line), line))
    return table


def _add(table: Table, name: str, member: TableEntry) -> None:
    """Add a member to a table, merging tables that are defined in several parts."""
    first = table.setdefault(name, member)
    if first is member:
        return
    match first.value, member.value:
        case dict() as earlier, dict() as later:
            for inner_name, inner in later.items():
                _add(earlier, inner_name, inner)
        case list() as tables, list() as more:
            tables.extend(more)
        case [*_, dict() as last], dict() as later:
            # [a.b] after [[a]] belongs to the last element.
            for inner_name, inner in later.items():
                _add(last, inner_name, inner)
        case _:
            raise duplicate(name, first.line, member.line)


def _node(item: items.Item, line: int) -> Node:
    match item:
        case items.Table() | items.InlineTable():
            return _table(item.value, line)
        case items.AoT():
            return [_node(table, line) for table in item.body]
        case items.Array():
            return [_node(tomlkit.item(element), line) for element in item]
        case items.String():
            return Scalar(item.unwrap())
        case _:
            return Scalar(item.as_string().strip(), is_string=False)

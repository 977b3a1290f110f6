"""Parses TOML with tomlkit, which unlike :mod:`tomllib` preserves values as written."""

from __future__ import annotations

import re
import tomllib
from functools import partial
from typing import TYPE_CHECKING

import tomlkit
from tomlkit import items
from tomlkit.exceptions import ParseError, TOMLKitError

from hraftd.cli.config_files.tree import (
    TOO_DEEP,
    InvalidFile,
    Member,
    Scalar,
    duplicate,
)

if TYPE_CHECKING:
    from tomlkit.container import Container

    from hraftd.cli.config_files.tree import Node, Table

#: Lower than for other formats, because tomlkit is slow.
MAX_CHARACTERS = 1 << 20


def parse(text: str) -> Table:
    """Parse a TOML file, or raise :exc:`InvalidFile`."""
    if len(text) > MAX_CHARACTERS:
        limit = f"{MAX_CHARACTERS >> 20} MiB"
        raise InvalidFile(f"a TOML file is limited to {limit}; split it, or use JSON")
    try:
        document = tomlkit.parse(text)
        return _table(document, document)
    except TOMLKitError as error:
        raise _invalid(error, text) from None
    except RecursionError:
        raise InvalidFile(TOO_DEEP) from None


def _invalid(error: TOMLKitError, text: str) -> InvalidFile:
    reason = re.sub(r"\.? at line \d+ col \d+$", "", str(error))
    line = error.line if isinstance(error, ParseError) else None
    if line is None or error.__cause__ is not None:
        # tomlkit reports a duplicate several lines late; tomllib gives the exact line.
        try:
            tomllib.loads(text)
        except (ValueError, RecursionError) as exact:
            found = re.search(r"at line (\d+)", str(exact))
            line = int(found[1]) if found else text.count("\n") + 1
    return InvalidFile(f"invalid TOML: {reason}", line)


def _table(container: Container, document: Container) -> Table:
    table: Table = {}
    for key, item in container.body:
        # Comments and blank lines have no key.
        if key is not None:
            line = partial(_line_of, item, document)
            _add(table, key.key, Member(_node(item, document), line))
    return table


def _add(table: Table, name: str, member: Member) -> None:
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


def _node(item: items.Item, document: Container) -> Node:
    match item:
        case items.Table() | items.InlineTable():
            return _table(item.value, document)
        case items.AoT():
            return [_node(table, document) for table in item.body]
        case items.Array():
            return [_node(tomlkit.item(element), document) for element in item]
        case items.String():
            return Scalar(item.unwrap())
        case _:
            return Scalar(item.as_string().strip(), is_string=False)


def _line_of(item: items.Item, document: Container) -> int:
    """
    Return an item's line number.

    tomlkit does not record positions, so this temporarily inserts a NUL character
    before the item, serializes the document and searches for that character.
    """
    if isinstance(item, items.AoT):
        item = item.body[0]
    if isinstance(item, items.Table) and item.is_super_table():
        # The first part of a dotted name is written only together with the rest.
        inner = (one for key, one in item.value.body if key is not None)
        return _line_of(next(inner), document)
    indent = item.trivia.indent
    item.trivia.indent += "\0"
    before, _, _ = document.as_string().partition("\0")
    item.trivia.indent = indent
    return before.count("\n") + 1

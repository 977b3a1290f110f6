"""Parses JSON, preserving the text of numbers and the line number of each key."""

from __future__ import annotations

import json
import re
from functools import partial
from typing import TYPE_CHECKING

from hraftd.cli.config_files import dumps
from hraftd.cli.config_files.tree import (
    MAX_DEPTH,
    MAX_NODES,
    TOO_DEEP,
    TOO_MANY,
    InvalidFile,
    Member,
    Scalar,
    new_table,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Node, Table

#: A string or punctuation. The closing quote is optional so that a broken file, too, is
#: scanned only once.
_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?|[][{}:,]')


def parse(text: str) -> Table:
    """Parse a JSON object, or the output of ``consul kv export`` or ``etcdctl``."""
    if not text.strip():
        # A failed export typically leaves an empty file or pipe.
        raise InvalidFile("the input is empty")
    lines = _lines_of_names(text)
    literal = partial(Scalar, is_string=False)
    try:
        document = json.loads(
            text,
            object_pairs_hook=tuple,
            parse_int=literal,
            parse_float=literal,
            parse_constant=literal,
        )
    except json.JSONDecodeError as error:
        raise InvalidFile(f"invalid JSON: {_reason(error)}", error.lineno) from None
    root = _node(document, iter(lines))
    if isinstance(root, dict):
        return dumps.from_etcdctl(root) if dumps.is_etcdctl(root) else root
    if isinstance(root, list) and all(map(dumps.is_consul_entry, root)):
        return dumps.from_consul(root)
    raise InvalidFile("expected a JSON object, or the output of consul kv export", 1)


def _reason(error: json.JSONDecodeError) -> str:
    before, rest = error.doc[: error.pos].rstrip(), error.doc[error.pos :]
    if rest.startswith(("//", "/*", "#")):
        reason = "comments are not allowed"
    elif before.endswith(",") and rest.startswith(("}", "]")):
        reason = "a trailing comma is not allowed"
    else:
        reason = error.msg.removesuffix(" at").removesuffix(" starting")
    return f"{reason} (column {error.colno})"


def _lines_of_names(text: str) -> list[int]:
    """
    Return the line number of each member name, which :mod:`json` does not report.

    :raises InvalidFile: if the JSON is too deeply nested or too large to parse.
    """
    lines = []
    line, counted, depth, nodes = 1, 0, 0, 0
    for token in _TOKEN.finditer(text):
        position = token.start()
        symbol = text[position]
        if symbol == '"':
            line += text.count("\n", counted, position)
            counted = position
            continue
        if symbol == ":":
            lines.append(line)
        elif symbol in "[{":
            depth += 1
        elif symbol in "]}":
            depth -= 1
        nodes += 1
        if depth > MAX_DEPTH or nodes > MAX_NODES:
            reason = TOO_DEEP if depth > MAX_DEPTH else TOO_MANY
            raise InvalidFile(reason, line + text.count("\n", counted, position))
    return lines


def _node(value: object, lines: Iterator[int]) -> Node:
    match value:
        case Scalar():
            return value
        case str():
            return Scalar(value)
        case list():
            return [_node(item, lines) for item in value]
        case tuple():
            # Consume the name's line number before those of the names inside its value.
            return new_table(
                (name, Member(line=next(lines), value=_node(item, lines)))
                for name, item in value
            )
        case _:
            return Scalar(json.dumps(value), is_string=False)

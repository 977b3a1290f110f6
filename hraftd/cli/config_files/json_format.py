"""
Parses JSON, preserving the text of numbers and the line number of each key.

Comments and trailing commas are replaced with spaces before :mod:`json` sees the text,
so that its errors have the right line and column.

The json5 library is not used, because it is far too slow for a large file.
"""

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
    Scalar,
    TableEntry,
    mask_escapes,
    new_table,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Node, Table

#: A string, a comment or punctuation. Closing delimiters are optional so that a broken
#: file, too, is scanned only once.
_TOKEN = re.compile(r'"[^"]*"?|//.*|/\*(?s:.*?)(?:\*/|\Z)|[][{}:,]')


def parse(text: str) -> Table:
    """Parse a JSON object, or the output of ``consul kv export`` or ``etcdctl``."""
    text, lines = to_strict_json(text)
    if not text.strip():
        # A failed export typically leaves an empty file or pipe.
        raise InvalidFile("the input is empty")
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
    if error.doc.startswith("#", error.pos):
        reason = "a comment must begin with // or /*"
    else:
        reason = error.msg.removesuffix(" at").removesuffix(" starting")
    return f"{reason} (column {error.colno})"


def to_strict_json(text: str) -> tuple[str, list[int]]:
    """
    Return strict JSON, and the line of each name, which :mod:`json` does not report.

    :raises InvalidFile: if the JSON is too deeply nested or too large to parse.
    """
    lines: list[int] = []
    segments: list[str] = []
    line = name_line = 1
    end = depth = nodes = 0
    #: The index in ``segments`` of a comma that no value has followed yet.
    comma: int | None = None
    follows_value = False
    for count, token in enumerate(_TOKEN.finditer(mask_escapes(text, '"'))):
        gap = text[end : token.start()]
        chunk = text[token.start() : token.end()]
        end = token.end()
        line += gap.count("\n")
        if gap.strip():
            comma = None
            follows_value = True
        symbol = chunk[0]
        if symbol == "/":
            chunk = _blank(chunk, line)
        else:
            if symbol == '"':
                name_line = line
            elif symbol == ":":
                lines.append(name_line)
            elif symbol in "[{":
                depth += 1
            elif symbol in "]}":
                depth -= 1
                if comma is not None:
                    segments[comma] = " "
            comma = len(segments) + 1 if symbol == "," and follows_value else None
            follows_value = symbol in '"]}'
            if symbol != '"':
                nodes += 1
        # Besides its punctuation, a node may have a string and a comment.
        if depth > MAX_DEPTH or nodes > MAX_NODES or count > 3 * MAX_NODES:
            raise InvalidFile(TOO_DEEP if depth > MAX_DEPTH else TOO_MANY, line)
        segments += gap, chunk
        line += chunk.count("\n")
    return "".join([*segments, text[end:]]), lines


def _blank(comment: str, line: int) -> str:
    """Return whitespace that ends in the same line and column as a comment."""
    if comment.startswith("/*") and not comment.endswith("*/", 2):
        raise InvalidFile("invalid JSON: the comment is not closed with */", line)
    return "\n" * comment.count("\n") + " " * len(comment.rpartition("\n")[2])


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
                (name, TableEntry(line=next(lines), value=_node(item, lines)))
                for name, item in value
            )
        case _:
            return Scalar(json.dumps(value), is_string=False)

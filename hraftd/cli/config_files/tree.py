"""A format-independent tree for a parsed file, and the parsers' shared limits."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Iterable

#: The maximum depth of nesting, because the parsers are recursive.
MAX_DEPTH = 50
#: The maximum number of names and values in a file, including those inside lists.
MAX_NODES = 400_000
#: The maximum size of a file in bytes, and in characters after expansion. It is larger
#: than a transaction, because keys that are up to date are not written.
MAX_SIZE = 32 << 20

TOO_DEEP = f"the data is nested more than {MAX_DEPTH} levels deep"
TOO_MANY = (
    f"the file is too complex: it contains more than {MAX_NODES:,} names and values; "
    "split it into smaller files"
)

_JSON_LITERAL = re.compile(
    r"true|false|null|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?"
)


class InvalidFile(Exception):
    """A file cannot be imported; ``line`` is ``None`` if no single line is at fault."""

    def __init__(self, reason: str, line: int | None = None) -> None:
        super().__init__(reason)
        self.line = line


@frozen
class Scalar:
    """A string, number, date or other literal, as it is written in the file."""

    text: str
    is_string: bool = True

    @property
    def is_null(self) -> bool:
        """Whether this is one of the ways in which YAML or JSON write "no value"."""
        return not self.is_string and self.text in ("", "~", "null", "Null", "NULL")

    @property
    def is_json_literal(self) -> bool:
        """Whether the text is valid in JSON without quotes, like ``42`` or ``true``."""
        return not self.is_string and _JSON_LITERAL.fullmatch(self.text) is not None


@frozen
class TableEntry:
    """A value in a table, with the line number on which its name appears."""

    value: Node
    line: int
    #: Whether the key had a lease in the store that it was exported from.
    expires: bool = False
    #: Whether it comes from Consul or etcd, where a slash does not begin a section.
    is_dumped: bool = False


type Table = dict[str, TableEntry]
type Node = "Scalar | list[Node] | Table"


@frozen
class Document:
    """One of the documents in a file, with the line number on which it begins."""

    table: Table
    line: int


def mask_escapes(text: str, characters: str) -> str:
    """
    Overwrite escaped backslashes and escaped ``characters``, keeping all positions.

    A plain search of the result finds the next unescaped character. A regular
    expression that skips escapes would need memory for each of them.
    """
    for character in f"\\{characters}":
        text = text.replace(f"\\{character}", "__")
    return text


def new_table(members: Iterable[tuple[str, TableEntry]]) -> Table:
    """
    Build a table from ``(name, member)`` pairs.

    :raises InvalidFile: if a name occurs twice.
    """
    table: Table = {}
    for name, member in members:
        if name in table:
            raise duplicate(name, table[name].line, member.line)
        table[name] = member
    return table


def duplicate(name: str, first: int, second: int) -> InvalidFile:
    earlier, later = sorted((first, second))
    return InvalidFile(f"{quoted(name)} is already set on line {earlier}", later)


def quoted(name: str) -> str:
    """Quote a name for an error message, truncating it if it is very long."""
    return repr(name if len(name) <= 80 else f"{name[:77]}...")

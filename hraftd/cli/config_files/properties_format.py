"""
Parses ``.properties`` files by the rules of ``java.util.Properties.load``.

As in Spring Boot, a line ``#---`` or ``!---`` separates documents, unless it continues
a comment. The javaproperties library is not used, because it takes quadratic time for a
value that is continued over many lines.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.cli.config_files.tree import (
    MAX_NODES,
    TOO_MANY,
    Document,
    InvalidFile,
    Scalar,
    TableEntry,
    mask_escapes,
    new_table,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

#: Lower than for other formats, because each escape is decoded separately.
MAX_CHARACTERS = 8 << 20

_SPACE = " \t\f"
_NAME = re.compile(r"([^ \t\f=:]*)[ \t\f]*[=:]?[ \t\f]*")
_ESCAPE = re.compile(r"\\(u[0-9A-Fa-f]{4}|.)")
_CONTROLS = {"t": "\t", "n": "\n", "f": "\f", "r": "\r"}


def parse(text: str) -> list[Document]:
    """Return the documents that are not empty, or raise :exc:`InvalidFile`."""
    if len(text) > MAX_CHARACTERS:
        limit = f"{MAX_CHARACTERS >> 20} MiB"
        raise InvalidFile(f"a .properties file is limited to {limit}; split it")
    # Each line counts as two nodes: a name and a value.
    if 2 * text.count("\n") > MAX_NODES:
        raise InvalidFile(TOO_MANY)
    return [
        Document(new_table(_member(*entry) for entry in entries), entries[0][1])
        for entries in _documents(text.split("\n"))
        if entries
    ]


def _documents(lines: list[str]) -> Iterator[list[tuple[str, int]]]:
    """
    Yield each document as a list of its entries and their first line numbers.

    An entry that is continued over several lines is joined into one string.
    """
    entries: list[tuple[str, int]] = []
    parts: list[str] = []
    # The extra line ends an entry that is continued at the end of the file.
    for index, line in enumerate([*lines, ""]):
        part = line.lstrip(_SPACE)
        if not parts and part[:1] in ("", "#", "!"):
            if _is_separator(lines, index):
                yield entries
                entries = []
        elif (len(part) - len(part.rstrip("\\"))) % 2:
            if parts or part != "\\":
                parts.append(part[:-1])
        else:
            entries.append(("".join([*parts, part]), index + 1 - len(parts)))
            parts = []
    yield entries


def _is_separator(lines: list[str], index: int) -> bool:
    """Whether a line is ``#---`` or ``!---``, and does not continue a comment."""
    if index == len(lines) or lines[index].rstrip(_SPACE) not in ("#---", "!---"):
        return False
    previous = lines[index - 1].lstrip(_SPACE) if index else ""
    return not previous.startswith(lines[index][0])


def _member(entry: str, line: int) -> tuple[str, TableEntry]:
    found = _NAME.match(mask_escapes(entry, f"{_SPACE}=:"))
    assert found is not None
    name = entry[: found.end(1)]
    value = entry[found.end() :]
    # Java would accept these as names, but nobody means them as such.
    if name.startswith("```") or "\N{NO-BREAK SPACE}" in name:
        raise InvalidFile("expected NAME=VALUE", line)
    return _unescape(name, line), TableEntry(Scalar(_unescape(value, line)), line)


def _unescape(text: str, line: int) -> str:
    def character(escape: re.Match[str]) -> str:
        code = escape[1]
        if code == "u":
            reason = r"\u needs four hexadecimal digits; write a backslash as \\"
            raise InvalidFile(reason, line)
        return chr(int(code[1:], 16)) if code[0] == "u" else _CONTROLS.get(code, code)

    # Java writes a character above U+FFFF as two escapes, which this joins.
    units = _ESCAPE.sub(character, text).encode("utf-16-le", "surrogatepass")
    return units.decode("utf-16-le", "surrogatepass")

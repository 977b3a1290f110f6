r"""
Parses ``.env`` files.

The format has no standard, and a file does not say whether it was written for bash,
python-dotenv or Node's dotenv. So a value is refused if it contains syntax that they do
not all read alike: most escapes, ``$NAME`` and backticks, and quotes, ``#`` and shell
syntax such as ``;`` in an unquoted value. Bash has no say about a line that it would
run as a command, such as ``NAME=two words``.

Three forms have only one sensible meaning, although one of the tools lacks each:

- ``${NAME}`` stands for a value that is set earlier in the file.
- In double quotes, ``\n`` and ``\r`` are line breaks.
- Single quotes keep every character.

python-dotenv is not used, because it drops backslashes in single quotes, reads the
environment, and needs hundreds of bytes per quoted character.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.cli.config_files.tree import (
    MAX_NODES,
    MAX_SIZE,
    TOO_MANY,
    InvalidFile,
    Scalar,
    TableEntry,
    mask_escapes,
    new_table,
    quoted,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hraftd.cli.config_files.tree import Table

_ASSIGNMENT = re.compile(
    r"[^\S\n]*(?:export[^\S\n]+)?('?)(?P<name>[\w./:-]+)\1[^\S\n]*=[^\S\n]*"
)
#: The rest of a line that holds nothing but a comment, if that.
_LINE_END = re.compile(r"[^\S\n]*(?:#.*)?(?:\n|\Z)")
_UNQUOTED_END = re.compile(r"(?<=\s)#|\n|\Z")
_REFERENCE = re.compile(r"(?<!\\)\$\{([A-Za-z_][A-Za-z0-9_]*)\}")

_EXPANSION = r"\$[\w{(\[@*#?$!-]|`"
#: For double quotes and for none, the syntax that the tools disagree about.
_DISPUTED = {
    '"': {
        "a backslash": re.compile(r"""\\[\\'"abftv$`\n]"""),
        "a Windows path": re.compile(r'(?s)^"(?:[A-Za-z]:|\.+)(?:\\.*)?\\[nr]'),
        "a backtick or a variable other than ${NAME}": re.compile(_EXPANSION),
    },
    "": {
        "a backslash": re.compile(r"\\"),
        "a backtick or a variable other than ${NAME}": re.compile(_EXPANSION),
        "a quote": re.compile(r"""['"]"""),
        "a '#' without a space before it": re.compile("#"),
        "shell syntax": re.compile(r"^[~(]|:~|[;<>]|&&|\|\||\s\w+="),
        "an unusual space": re.compile(r"[^\S \t]"),
    },
}

_ADVICE = "to keep it as text, put the value in single quotes"

# The message does not echo the line, as it may contain a secret.
_MALFORMED = "expected NAME=VALUE, with balanced quotes"


def parse(text: str) -> Table:
    """Parse a ``.env`` file, or raise :exc:`InvalidFile`."""
    # Each line counts as two nodes: a name and a value.
    if 2 * text.count("\n") > MAX_NODES:
        raise InvalidFile(TOO_MANY)
    return new_table(_members(text))


def _members(text: str) -> Iterator[tuple[str, TableEntry]]:
    masked = mask_escapes(text, "'\"")
    values: dict[str, str] = {}
    room = MAX_SIZE
    position = 0
    line = 1
    while position < len(text):
        end = position
        assignment = _ASSIGNMENT.match(text, position)
        if assignment:
            value, end = _value(text, masked, assignment.end(), line)
        rest = _LINE_END.match(text, end)
        if rest is None:
            raise InvalidFile(_MALFORMED, line)
        if assignment:
            name = assignment["name"]
            if syntax := _disputed_syntax(text, text.index("=", position) + 1, end):
                raise InvalidFile(
                    f"the value of {quoted(name)} has {syntax}, which shells and "
                    f"dotenv libraries read differently; {_ADVICE}",
                    line,
                )
            if not text.startswith("'", assignment.end()):
                value = _expand(value, values, room, line)
            values[name] = value
            room -= len(value)
            yield name, TableEntry(Scalar(value), line)
        line += text.count("\n", position, rest.end())
        position = rest.end()


def _expand(value: str, earlier: Mapping[str, str], room: int, line: int) -> str:
    """Replace each ``${NAME}``, unless the result exceeds ``room`` characters."""
    for reference in _REFERENCE.finditer(value):
        if reference[1] not in earlier:
            raise InvalidFile(
                f"{quoted(reference[0])} is not set earlier in this file; {_ADVICE}",
                line,
            )
        room -= len(earlier[reference[1]])
    if room < 0:
        raise InvalidFile("the variables expand to too much data", line)
    return _REFERENCE.sub(lambda reference: earlier[reference[1]], value)


def _disputed_syntax(text: str, start: int, end: int) -> str | None:
    """Describe what the tools disagree about in the value at ``text[start:end]``."""
    written = text[start:end].strip(" \t")
    quote = written[:1] if written[:1] in ("'", '"') else ""
    if quote and text.startswith("#", end):
        return "a '#' directly after its closing quote"
    plain = _REFERENCE.sub("x", written)
    for syntax, pattern in _DISPUTED.get(quote, {}).items():
        if pattern.search(plain):
            return syntax
    return None


def _value(text: str, masked: str, start: int, line: int) -> tuple[str, int]:
    """Return the value that begins at ``start``, and the position after it."""
    quote = text[start : start + 1]
    if quote not in ("'", '"'):
        found = _UNQUOTED_END.search(text, start)
        assert found is not None
        return text[start : found.start()].rstrip(), found.start()
    if quote == "'":
        end = text.find(quote, start + 1)
        if end >= 0 and _LINE_END.match(text, end + 1):
            return text[start + 1 : end], end + 1
    end = masked.find(quote, start + 1)
    if end < 0:
        raise InvalidFile(_MALFORMED, line)
    if quote == '"':
        return text[start + 1 : end].replace("\\n", "\n").replace("\\r", "\r"), end + 1
    # A shell rejects 'it\'s', but python-dotenv writes it. Any other backslash in such
    # a value could be either an escape or text.
    value = text[start + 1 : end].replace("\\'", "'")
    if "\\" in value:
        raise InvalidFile(f"{_MALFORMED}; put this value in double quotes", line)
    return value, end + 1

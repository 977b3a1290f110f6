"""
Parses ``.env`` files.

The format has no standard. A value gets a warning if it contains syntax that bash,
python-dotenv and Node's dotenv do not all read alike, because the file does not say
which of them it was written for. Bash has no say about a line that it would run as a
command, such as ``NAME=two words``.

python-dotenv is not used, because it drops backslashes in single quotes, takes
quadratic time for a run of spaces, and needs hundreds of bytes per quoted character.

The three tools disagree about escapes, variables and backticks, and about quotes, ``#``
and shell syntax such as ``;`` in unquoted values. Single quotes avoid the warning,
unless the value contains a single quote, two backslashes or ``${``, or ends in a
backslash.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.cli.config_files.tree import (
    MAX_NODES,
    TOO_MANY,
    InvalidFile,
    Scalar,
    TableEntry,
    mask_escapes,
    new_table,
    quoted,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Table

_ASSIGNMENT = re.compile(
    r"[^\S\n]*(?:export[^\S\n]+)?('?)(?P<name>[\w./:-]+)\1[^\S\n]*=[^\S\n]*"
)
#: The rest of a line that holds nothing but a comment, if that.
_LINE_END = re.compile(r"[^\S\n]*(?:#.*)?(?:\n|\Z)")
_UNQUOTED_END = re.compile(r"(?<=\s)#|\n|\Z")
_ESCAPES = dict(zip("'\"abfnrtv", "'\"\a\b\f\n\r\t\v", strict=True))

_EXPANSION = r"\$[\w{(\[@*#?$!-]|`"
#: For each kind of quoting, the syntax that the tools disagree about.
_DISPUTED = {
    "'": {
        "a backslash": re.compile(r"\\[\\']"),
        "a variable": re.compile(r"\$\{"),
    },
    '"': {
        "a backslash": re.compile(r"""\\[\\'"abfnrtv$`\n]"""),
        "a variable or a backtick": re.compile(_EXPANSION),
    },
    "": {
        "a backslash": re.compile(r"\\"),
        "a variable or a backtick": re.compile(_EXPANSION),
        "a quote": re.compile(r"""['"]"""),
        "a '#' without a space before it": re.compile("#"),
        "shell syntax": re.compile(r"^[~(]|:~|[;<>]|&&|\|\||\s\w+="),
        "an unusual space": re.compile(r"[^\S \t]"),
    },
}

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
    position = 0
    line = 1
    while position < len(text):
        end = position
        if assignment := _ASSIGNMENT.match(text, position):
            value, end = _value(text, masked, assignment.end(), line)
            name = assignment["name"]
            start = text.index("=", position) + 1
            syntax = _disputed_syntax(text, start, end)
            warning = syntax and (
                f"the value of {quoted(name)} has {syntax}, which shells and dotenv "
                "libraries read differently; check it with --dry-run"
            )
            yield name, TableEntry(Scalar(value), line, warning)
        rest = _LINE_END.match(text, end)
        if rest is None:
            raise InvalidFile(_MALFORMED, line)
        line += text.count("\n", position, rest.end())
        position = rest.end()


def _disputed_syntax(text: str, start: int, end: int) -> str | None:
    """Describe what the tools disagree about in the value at ``text[start:end]``."""
    written = text[start:end].strip(" \t")
    quote = written[:1] if written[:1] in _DISPUTED else ""
    if quote and text.startswith("#", end):
        return "a '#' directly after its closing quote"
    for syntax, pattern in _DISPUTED[quote].items():
        if pattern.search(written):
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
        return _unescape(text[start + 1 : end]), end + 1
    # A shell rejects 'it\'s', but python-dotenv writes it. Any other backslash in such
    # a value could be either an escape or text.
    value = text[start + 1 : end].replace("\\'", "'")
    if "\\" in value:
        raise InvalidFile(f"{_MALFORMED}; put this value in double quotes", line)
    return value, end + 1


def _unescape(value: str) -> str:
    # NUL can stand in for a backslash, because a file that contains it is rejected.
    value = value.replace("\\\\", "\0")
    for letter, character in _ESCAPES.items():
        value = value.replace(f"\\{letter}", character)
    return value.replace("\0", "\\")

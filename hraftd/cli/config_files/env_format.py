"""
Parses ``.env`` files with python-dotenv's parser.

The library's higher-level ``dotenv_values`` function is not used, because it skips
invalid lines, hides duplicate names and does not report line numbers.
"""

from __future__ import annotations

import re
from io import StringIO
from typing import TYPE_CHECKING

from dotenv.parser import parse_stream

from hraftd.cli.config_files.tree import (
    MAX_NODES,
    TOO_MANY,
    InvalidFile,
    Member,
    Scalar,
    new_table,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Table

#: A valid name. python-dotenv accepts anything, even ``"A"``, ``A+`` or ``;A``.
_NAME = re.compile(r"[\w./:-]+")


def parse(text: str) -> Table:
    """Parse a ``.env`` file, or raise :exc:`InvalidFile`."""
    # Each line counts as two nodes: a name and a value.
    if 2 * text.count("\n") > MAX_NODES:
        raise InvalidFile(TOO_MANY)
    return new_table(_members(text))


def _members(text: str) -> Iterator[tuple[str, Member]]:
    for name, value, original, is_broken in parse_stream(StringIO(text)):
        if name is None and not is_broken:
            continue
        # The parser's line number points at the blank lines before the binding.
        blank = original.string.removesuffix(original.string.lstrip())
        line = original.line + blank.count("\n")
        if name is None or value is None or not _NAME.fullmatch(name):
            # Do not echo the line, as it may contain a secret.
            raise InvalidFile("expected NAME=VALUE, with balanced quotes", line)
        yield name, Member(Scalar(value), line)

"""Words in quotes, as shells read them."""

from __future__ import annotations

import shlex
import sys

from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.cli.tokenizer import Lines

#: On Windows a backslash is also part of a path.
_LETTERS = "ab é\n\t'\"" + ("" if sys.platform == "win32" else "\\")


@settings(deadline=None)
@given(st.text(_LETTERS, max_size=12))
def test_as_in_python(text: str) -> None:
    """The rules are those of :mod:`shlex`, except for a backslash where a line ends."""
    text = text.rstrip("\\\n")
    try:
        expected = shlex.split(text)
    except ValueError:
        expected = None
    assert Lines().add(f"{text}\n") == expected


def test_a_long_value() -> None:
    """One with thousands of lines, and quotation marks in them, is read at once."""
    value = 'it\'s \\"here\\"\n' * 50_000
    lines = Lines()
    *others, last = [lines.add(f"{line}\n") for line in f'set a "{value}"'.split("\n")]
    assert others == [None] * 50_000
    assert last == ["set", "a", value.replace("\\", "")]


def test_a_backslash_at_the_end() -> None:
    """It stays, as in the name of a directory on Windows."""
    assert Lines().add("set a C:\\\n") == ["set", "a", "C:\\"]

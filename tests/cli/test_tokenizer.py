"""Splitting a line into words, with shell-style quoting."""

import shlex
import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.cli.client.tokenizer import Lines

#: On Windows a backslash is also part of a path.
_LETTERS = "ab é\n\t'\"" + ("" if sys.platform == "win32" else "\\")


@pytest.mark.medium
@settings(deadline=None)
@given(st.text(_LETTERS, max_size=12))
def test_tokenizer_splits_words_like_shlex(text: str) -> None:
    """The only exception is a backslash at the end of a line."""
    text = text.rstrip("\\\n")
    try:
        expected = shlex.split(text)
    except ValueError:
        expected = None
    assert Lines().add(f"{text}\n") == expected


@pytest.mark.medium
def test_quoted_value_of_thousands_of_lines_is_read_quickly() -> None:
    value = 'it\'s \\"here\\"\n' * 50_000
    lines = Lines()
    *others, last = [lines.add(f"{line}\n") for line in f'set a "{value}"'.split("\n")]
    assert others == [None] * 50_000
    assert last == ["set", "a", value.replace("\\", "")]


def test_trailing_backslash_is_kept() -> None:
    """A Windows directory name may end with a backslash."""
    assert Lines().add("set a C:\\\n") == ["set", "a", "C:\\"]

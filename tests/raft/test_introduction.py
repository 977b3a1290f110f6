"""The introduction to Raft, which is the docstring of :mod:`hraftd.raft`."""

import re
from pathlib import Path
from textwrap import dedent
from typing import TYPE_CHECKING

import hraftd.raft

if TYPE_CHECKING:
    import pytest

TEXT = hraftd.raft.__doc__ or ""


def block(language: str) -> str:
    """Return the one code block of that language."""
    [found] = re.findall(
        rf"^\.\. code-block:: {language}\n\n((?:    .*\n|\n)+)", TEXT, re.M
    )
    return dedent(found).strip() + "\n"


def test_example_program_prints_the_documented_output(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Three servers elect a leader and apply a command."""
    exec(block("python"), {"__name__": "__main__"})
    assert capsys.readouterr().out == block("text")


def test_introduction_lists_every_module_once() -> None:
    named = re.findall(r"^(?:\d\.|  ) .*", TEXT, re.M)
    modules = re.findall(r":mod:`~hraftd\.raft\.(\w+)`", "\n".join(named))
    files = Path(hraftd.raft.__file__).parent.glob("[a-z]*.py")
    assert sorted(modules) == sorted(file.stem for file in files)

"""The puzzles of ``hraftd dev --puzzle``."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from hraftd.cli.arguments.dev_options import PUZZLES as COUNT
from hraftd.simulator.puzzles import PUZZLES, make_puzzle
from tests.cli.real import run
from tests.simulator.pages import content_of

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("number", range(1, COUNT + 1))
def test_each_puzzle_shows_a_violation_without_revealing_the_answer(
    number: int,
) -> None:
    puzzle = content_of(make_puzzle(number))
    assert puzzle["answer"] == PUZZLES[number - 1].rule
    assert puzzle["choices"] == [one.rule for one in PUZZLES]
    assert re.search(r"\bs\d .* term \d|^In term \d, s\d ", puzzle["why"])
    assert puzzle["begin"] < puzzle["at"] <= puzzle["end"]
    assert "violated" not in str(puzzle["events"])


def test_puzzle_command_prints_the_location_of_the_page() -> None:
    """It exits at once, without starting a node."""
    done = run("dev", "--puzzle", "1", "--no-browser")
    assert done.returncode == 0, done.stderr
    file = Path(url2pathname(urlsplit(done.stdout.split()[-1]).path))
    assert "Puzzle 1 of 4" in file.read_text("utf-8")
    file.unlink()

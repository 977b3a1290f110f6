"""Randomized tests use a fixed seed, unless a developer asks for another one."""

import re
from pathlib import Path

import pytest
from hypothesis import settings

TESTS = Path(__file__).parents[1]

#: The programs that choose a fresh seed, or need no repeatable one.
UNSEEDED = {
    "cli/real.py",
    "faults/__main__.py",
    "faults/clients.py",
    "fuzz/__main__.py",
    "specification/__main__.py",
    "tools/ports.py",
    "tools/seeds.py",
}


@pytest.mark.medium
def test_no_test_uses_an_unseeded_random_generator():
    unseeded = re.compile(r"\b(System)?Random\(\)")
    files = {*TESTS.rglob("*.py")} - {TESTS / it for it in UNSEEDED}
    assert [file for file in files if unseeded.search(file.read_text("utf-8"))] == []


def test_hypothesis_runs_deterministically(request):
    assert settings().derandomize or request.config.getoption("hypothesis_seed")
    assert settings().database is None

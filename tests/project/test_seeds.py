"""Randomized tests use a fixed seed, unless a developer asks for another one."""

import re
from pathlib import Path

import pytest
from hypothesis import settings

TESTS = Path(__file__).parents[1]


@pytest.mark.medium
def test_no_test_uses_an_unseeded_random_generator():
    unseeded = re.compile(r"\b(System)?Random\(\)")
    files = TESTS.rglob("test_*.py")
    assert [file for file in files if unseeded.search(file.read_text("utf-8"))] == []


def test_hypothesis_runs_deterministically(request):
    assert settings().derandomize or request.config.getoption("hypothesis_seed")
    assert settings().database is None

"""Randomized tests use a fixed seed, unless a developer asks for another one."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import settings

from tests.tools import seeds

TESTS = Path(__file__).parents[1]


@pytest.mark.medium
def test_no_test_uses_an_unseeded_random_generator():
    unseeded = re.compile(r"\b(System)?Random\(\)")
    files = TESTS.rglob("test_*.py")
    assert [file for file in files if unseeded.search(file.read_text("utf-8"))] == []


def test_seed_runner_finds_the_tests_that_import_the_seed():
    assert str(TESTS / "etcd_api" / "test_member_races.py") in seeds.randomized_tests()


def test_hypothesis_runs_deterministically(request):
    assert settings().derandomize or request.config.getoption("hypothesis_seed")
    assert settings().database is None


@pytest.mark.slow
def test_seed_runner_picks_a_new_seed_and_prints_how_to_reproduce_it(tmp_path):
    probe = tmp_path / "test_probe.py"
    probe.write_text(
        "from tests.tools.seeds import SEED\ndef test(): print(f'<{SEED}>')\n"
    )

    def explore(*seed):
        command = [sys.executable, "-m", "tests.tools.seeds", *seed, "-s", probe]
        output = subprocess.check_output(command, cwd=TESTS.parent, text=True)
        [used] = re.findall(r"<(\d+)>", output)
        assert f"python -m tests.tools.seeds {used} -s" in output
        return used

    first = explore()
    assert explore() != first
    assert explore(first) == first

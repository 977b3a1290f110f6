"""The benchmark of the commands for settings."""

import sys

import pytest

from benchmarks.commands import COMMANDS, measure

pytestmark = [
    pytest.mark.slow,
    pytest.mark.release,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"),
]


def test_every_command_succeeds_on_a_small_store():
    cells = measure(keys=3, value_bytes=1, runs=1)
    assert cells.keys() == COMMANDS.keys()
    assert "refused" not in cells.values()

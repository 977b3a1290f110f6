"""The same seed is the same history, in any process, whoever looks."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.simulator.recording import Recording
from hraftd.simulator.schedule import Schedule
from hraftd.simulator.specification.steps import Steps

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = Path(__file__).parent.parent.parent


def transcript(seed: int, path: Path, hash_seed: str) -> str:
    """Run a schedule in a process of its own, and return what happened."""
    words = f"--seed {seed} --schedules 1 --seconds 6 --trace {path}".split()
    done = subprocess.run(
        [sys.executable, "-m", "hraftd.simulator", *words],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        check=True,
        capture_output=True,
        timeout=60,
    )
    assert done.stdout.startswith(b"seeds 12 to 12: nothing wrong")
    assert not done.stderr
    return path.read_text()


@pytest.mark.slow
def test_hash_seeds_do_not_matter(tmp_path: Path) -> None:
    """No order in which anything is done comes from a set or from an address."""
    one = transcript(12, tmp_path / "one", "1")
    assert one.count("\n") > 100
    assert one == transcript(12, tmp_path / "other", "2")


def test_other_seeds_are_other_histories() -> None:
    """So that many schedules are more than one."""
    schedules = [Schedule(seed, seconds=2.0, is_traced=True) for seed in (1, 2)]
    for schedule in schedules:
        schedule.run()
    assert schedules[0].transcript.lines != schedules[1].transcript.lines


@pytest.mark.parametrize("look", [Recording, Steps])
def test_looking_changes_nothing(look: Callable[[Schedule], object]) -> None:
    """A schedule has the same history with and without a recording or a transcript."""
    plain, seen = (Schedule(3, seconds=3.0, is_traced=one) for one in (False, True))
    look(seen)
    plain.run()
    seen.run()
    assert plain.world.events == seen.world.events
    assert plain.transcript.seen == seen.transcript.seen
    assert not plain.transcript.lines

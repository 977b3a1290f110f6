"""A seed produces the same history in any process, with or without observers."""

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


@pytest.mark.release
def test_history_does_not_depend_on_the_python_hash_seed(tmp_path: Path) -> None:
    """No ordering depends on set iteration or on memory addresses."""
    one = transcript(12, tmp_path / "one", "1")
    assert one.count("\n") > 100
    assert one == transcript(12, tmp_path / "other", "2")


@pytest.mark.medium
def test_different_seeds_give_different_histories() -> None:
    schedules = [Schedule(seed, seconds=2.0, is_traced=True) for seed in (1, 2)]
    for schedule in schedules:
        schedule.run()
    assert schedules[0].transcript.lines != schedules[1].transcript.lines


@pytest.mark.medium
@pytest.mark.parametrize("look", [Recording, Steps])
def test_observing_a_schedule_does_not_change_its_history(
    look: Callable[[Schedule], object],
) -> None:
    plain, seen = (Schedule(3, seconds=3.0, is_traced=one) for one in (False, True))
    look(seen)
    plain.run()
    seen.run()
    assert plain.world.events == seen.world.events
    assert plain.transcript.seen == seen.transcript.seen
    assert not plain.transcript.lines

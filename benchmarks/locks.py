"""How fast a lock passes along its queue."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.clients import figures_in
from benchmarks.measurements import Measurement, Setting, Turn
from benchmarks.processes import ROOT, run_clients

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import System

__all__ = ["Handovers"]

_PROGRAM = ROOT / "benchmarks" / "lock_waiters.py"

_TURN_SECONDS = 600


@frozen(kw_only=True)
class Handovers(Measurement):
    """Tasks of one asyncio program that each take a lock once, and release it."""

    waiters: int

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Run this checkout's client against the leader of each system's cluster."""
        program = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-P", str(_PROGRAM)]
        for system in systems:
            with Setting().cluster(system, trial) as cluster:
                for number in range(1, trial.scenario_rounds + 1):
                    arguments = str(self.waiters), str(cluster.until_led().http)
                    output = run_clients([*program, *arguments], _TURN_SECONDS)
                    yield Turn(number, system.name, figures_in(output, system.name))

"""How fast a lock passes along its queue, beside a client that keeps no order."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.clients import figures_in
from benchmarks.measurements import Measurement, Setting, Turn
from benchmarks.processes import ROOT, run, run_clients
from tests.integration.releases import RELEASED, extract

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import System

__all__ = ["UNORDERED", "Handovers"]

#: The last release whose waiters took a free lock in any order.
UNORDERED = "1.0.0"

_PROGRAM = ROOT / "benchmarks" / "lock_waiters.py"

_TURN_SECONDS = 600


@frozen(kw_only=True)
class Handovers(Measurement):
    """Tasks of one asyncio program that each take a lock once, and release it."""

    waiters: int
    #: The lowest acceptable rate, as a share of the unordered client's.
    target: float = 0.8

    def why_missing(self) -> str | None:
        kind = run("git", "-C", str(ROOT), "cat-file", "-t", RELEASED[UNORDERED])
        return None if kind.strip() == "commit" else f"needs the commit of {UNORDERED}"

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Run both clients in turn, against the leader of the same cluster."""
        [system] = systems
        with trial.own_folder() as old, Setting().cluster(system, trial) as cluster:
            extract(RELEASED[UNORDERED], old, "hraftd")
            contenders = [("hraftd", ROOT), (UNORDERED, old)]
            for number in range(1, trial.scenario_rounds + 1):
                for name, checkout in contenders:
                    program = ["env", f"PYTHONPATH={checkout}", sys.executable, "-P"]
                    port = cluster.until_led().http
                    arguments = map(str, (_PROGRAM, self.waiters, port))
                    output = run_clients([*program, *arguments], _TURN_SECONDS)
                    yield Turn(number, name, figures_in(output, name))
                contenders.reverse()

"""
The cost of a call to a replicated object, in :mod:`hraftd.replicated` and PySyncObj.

Each cluster is three processes of :mod:`benchmarks.library_node`, and the callers are
threads in one of them. The clusters take turns, as in :mod:`benchmarks.load`.
"""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from benchmarks.asking import ask, until
from benchmarks.measurements import Figures, Measurement, Trial, Turn
from benchmarks.processes import ROOT, free_port
from benchmarks.scenario import roles
from benchmarks.systems.cluster import Cluster, Node
from benchmarks.systems.hraftd import Hraftd

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from benchmarks.systems.cluster import System

__all__ = ["TUNED", "CounterCluster", "LibraryCalls"]

#: The name of the contender that runs PySyncObj without batching and with a shorter
#: tick.
TUNED = "pysyncobj tuned"

_PROGRAM = Path(__file__).with_name("library_node.py")

_WARM_UP_SECONDS = 0.5


@define(eq=False)
class CounterCluster(Cluster):
    """Processes that share a counter, and a tally of the calls that they have made."""

    #: The library's name in :mod:`benchmarks.library_node`.
    library: str = "hraftd"
    #: The checkout that the processes import hraftd from.
    root: Path = ROOT
    answered: int = 0
    failed: int = 0

    def start(self, size: int) -> None:
        ports = [(free_port(), free_port(), free_port()) for _ in range(size)]
        for number, (control, _, _) in enumerate(ports):
            self.add(
                f"node{number}",
                control,
                *("env", f"PYTHONPATH={self.root}", sys.executable, "-P"),
                *(str(_PROGRAM), self.library, str(number), json.dumps(ports)),
            ).child.start()
        self.until_led()

    def leader(self) -> Node | None:
        """
        Return the leader, if exactly one process claims that role.

        :raises ChildProcessError: if a process has exited.
        """
        for node in self.nodes:
            if not node.child.is_running:
                log = node.child.log[-2000:]
                raise ChildProcessError(f"{self.library} {node.name} has ended: {log}")
        leaders = [
            node for node in self.nodes if ask(node.http, "GET", "/status")["leads"]
        ]
        return leaders[0] if len(leaders) == 1 else None

    def term(self) -> int:
        return max(ask(node.http, "GET", "/status")["term"] for node in self.nodes)

    def call(self, node: Node, callers: int, seconds: float) -> Figures:
        """Increment the counter from one process's threads; return the figures."""
        job = {"callers": callers, "seconds": seconds}
        figures: Figures = ask(node.http, "POST", "/calls", job, timeout=seconds + 60)
        self.answered += figures["calls"]
        self.failed += figures["errors"]
        return figures

    def verify(self, seconds: float = 10.0) -> None:
        """
        Check that every copy of the counter equals the number of answered calls.

        A call that failed may have run too, but at most once.

        :param seconds: how long the copies may take to catch up.
        :raises ValueError: if a call was lost or repeated, or the copies differ.
        """
        allowed = range(self.answered, self.answered + self.failed + 1)

        def totals() -> list[int]:
            return [ask(node.http, "GET", "/total") for node in self.nodes]

        def is_correct() -> bool:
            first, *others = totals()
            return first in allowed and all(total == first for total in others)

        try:
            until(is_correct, "correct counters", seconds)
        except TimeoutError:
            raise ValueError(
                f"the counters of {self.library} are {totals()} after "
                f"{self.answered} answered and {self.failed} failed calls"
            ) from None


@frozen(kw_only=True)
class LibraryCalls(Measurement):
    """Threads that each increment a replicated counter as fast as they can."""

    callers: int
    at_follower: bool = False
    #: The lowest acceptable throughput of hraftd, as a multiple of each contender's.
    targets: Mapping[str, float] = field(factory=dict)

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Start a cluster for each contender, call them in turn, and verify them."""
        with ExitStack() as stack:
            clusters = {}
            for name, library, root in _contenders(systems):
                folder = stack.enter_context(trial.own_folder())
                cluster = clusters[name] = CounterCluster(
                    folder, library=library, root=root
                )
                stack.enter_context(cluster).start(3)
                self._take_turn(cluster, _WARM_UP_SECONDS)
            names = list(clusters)
            for number in range(1, trial.rounds + 1):
                for name in names:
                    figures = self._take_turn(clusters[name], trial.seconds)
                    yield Turn(number, name, figures)
                names.reverse()
            for cluster in clusters.values():
                cluster.verify()

    def _take_turn(self, cluster: CounterCluster, seconds: float) -> Figures:
        leader, followers = roles(cluster)
        node, term = followers[0] if self.at_follower else leader, cluster.term()
        figures = cluster.call(node, self.callers, seconds)
        cluster.until_at_rest()
        return {**figures, "elections": cluster.term() - term}


def _contenders(systems: Sequence[System]) -> Iterator[tuple[str, str, Path]]:
    """Yield the name, the library and the checkout of each contender."""
    for system in systems:
        if isinstance(system, Hraftd):
            yield system.name, "hraftd", system.root
        else:
            yield system.name, system.name, ROOT
            yield TUNED, TUNED, ROOT

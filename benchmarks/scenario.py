"""What the slow-disk and distance measurements have in common."""

from __future__ import annotations

import math
from contextlib import contextmanager
from typing import TYPE_CHECKING, ClassVar

from attrs import frozen

from benchmarks.asking import fill
from benchmarks.measurements import NEVER, Figures, Measurement, Trial
from benchmarks.open_loop import KEYS
from benchmarks.requests import Kind, value_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from benchmarks.requests import Pattern
    from benchmarks.systems.cluster import Cluster, Node, Route, System

__all__ = ["Scenario", "current_term", "pattern_for", "roles", "three_nodes"]


@frozen
class Scenario(Measurement):
    """A measurement whose figures are table rows, with a column for each system."""

    #: The names of its figures, each with its label in the table.
    LABELS: ClassVar[Mapping[str, str]]

    def measure(self, system: System, trial: Trial) -> Figures:
        """Run the scenario, and spell out infinite figures, which JSON cannot hold."""
        return {
            name: NEVER if math.isinf(value) else round(value, 4)
            for name, value in self.run(system, trial).items()
        }

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        """Return the figures; a time is infinite if its limit was exceeded."""
        raise NotImplementedError


@contextmanager
def three_nodes(
    system: System,
    trial: Trial,
    routes: Sequence[Route] = (),
    options: Sequence[str] = (),
) -> Iterator[Cluster]:
    """Run a cluster that holds 1,000 keys and accepts writes at every node."""
    with trial.own_folder() as folder, system.cluster(folder) as cluster:
        cluster.routes = routes
        cluster.options = (*system.FORWARDING_OPTIONS, *options)
        cluster.start(3)
        request = system.body_of_many(value_of(100))
        assert request is not None
        fill(cluster.until_led().http, request.pattern(100), KEYS)
        cluster.until_at_rest()
        yield cluster


def roles(cluster: Cluster) -> tuple[Node, list[Node]]:
    """Wait for a leader, and return it with its followers."""
    leader = cluster.until_led()
    return leader, [node for node in cluster.nodes if node is not leader]


def current_term(cluster: Cluster) -> int:
    term = cluster.term()
    assert term is not None
    return term


def pattern_for(system: System, kind: Kind, value_bytes: int = 100) -> Pattern:
    """Return the pattern of a request for a single key."""
    request = system.request(kind, value_of(value_bytes))
    assert request is not None
    return request.pattern()

"""Shared code for the crash, large-store, slow-disk and slow-network measurements."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, ClassVar

from attrs import frozen

from benchmarks.measurements import NEVER, Measurement, Setting, Trial, Turn
from benchmarks.open_loop import KEYS
from benchmarks.requests import Kind, value_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from contextlib import AbstractContextManager

    from benchmarks.requests import Pattern
    from benchmarks.systems.cluster import Cluster, Node, Route, System

__all__ = ["Scenario", "pattern_for", "roles", "three_nodes"]


@frozen
class Scenario(Measurement):
    """A measurement whose figures are table rows, with a column for each system."""

    #: The names of its figures, each with its label in the table.
    LABELS: ClassVar[Mapping[str, str]]

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Run the scenario, replacing infinite figures, which JSON cannot hold."""
        for number in range(1, trial.scenario_rounds + 1):
            for system in systems:
                figures = {
                    name: NEVER if value == math.inf else value
                    for name, value in self.run(system, trial).items()
                }
                yield Turn(number, system.name, figures)

    def run(self, system: System, trial: Trial) -> Mapping[str, float | list[float]]:
        """Return the figures; a time is infinite if its limit was exceeded."""
        raise NotImplementedError


def three_nodes(
    system: System,
    trial: Trial,
    routes: Sequence[Route] = (),
    options: Sequence[str] = (),
) -> AbstractContextManager[Cluster]:
    """Run a cluster that holds 1,000 keys and accepts writes on every node."""
    options = (*system.FORWARDING_OPTIONS, *options)
    return Setting(keys=KEYS).cluster(system, trial, options, routes)


def roles(cluster: Cluster) -> tuple[Node, list[Node]]:
    """Wait for a leader, and return it with its followers."""
    leader = cluster.until_led()
    return leader, [node for node in cluster.nodes if node is not leader]


def pattern_for(system: System, kind: Kind, value_bytes: int = 100) -> Pattern:
    """Return the pattern of a request for a single key."""
    return system.request(kind, value_of(value_bytes)).pattern()

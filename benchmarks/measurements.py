"""
The interface that all measurements share, and the clusters that they start.

A measurement starts whatever it needs and yields plain figures, which are saved as JSON
and have their units in their names. The runner therefore does not need to know about
load generators or killed leaders.
"""

from __future__ import annotations

import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from benchmarks.asking import UserPort, fill
from benchmarks.requests import value_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.systems.cluster import Cluster, Route, System

__all__ = ["MIB", "NEVER", "Figures", "Measurement", "Setting", "Trial", "Turn"]

#: Numbers, or lists of numbers, by name.
Figures = dict[str, Any]

MIB = 1 << 20

#: Replaces a time in the figures if the event did not happen within its limit.
NEVER = "never"

#: Keys per request when a cluster is filled; etcd accepts at most 128.
_FILL_KEYS = 100

_MEMORY = Path("/dev/shm")


@frozen
class Trial:
    """How long and how often to measure, and where clusters keep their data."""

    #: The length of a turn under load.
    seconds: int
    #: Each cluster gets a temporary directory in here.
    folder: Path
    #: In each round, every contender of a measurement has one turn.
    rounds: int = 1
    #: The same for a scenario, in which each turn needs a new cluster.
    scenario_rounds: int = 1

    def in_memory(self) -> Trial:
        """Return this trial with its data in memory, so that the disk has no effect."""
        return evolve(self, folder=_MEMORY)

    @contextmanager
    def own_folder(self) -> Iterator[Path]:
        """Create a temporary directory."""
        with tempfile.TemporaryDirectory(
            prefix="hraftd-bench-", dir=self.folder, ignore_cleanup_errors=True
        ) as name:
            yield Path(name)


@frozen
class Setting:
    """The size and the initial contents of a cluster."""

    nodes: int = 3
    keys: int = 1000
    value_bytes: int = 100
    #: Whether to wait until the cluster is idle after filling it.
    rests: bool = True
    is_binary: bool = False

    @property
    def value(self) -> str:
        return value_of(self.value_bytes, is_binary=self.is_binary)

    @contextmanager
    def cluster(
        self,
        system: System,
        trial: Trial,
        options: Sequence[str] = (),
        routes: Sequence[Route] = (),
    ) -> Iterator[Cluster]:
        """Start and fill a cluster, and stop it afterwards."""
        with trial.own_folder() as folder, system.cluster(folder) as cluster:
            cluster.options = (*cluster.options, *options)
            cluster.routes = routes
            cluster.start(self.nodes)
            self.fill(system, cluster, self.keys)
            yield cluster

    def fill(self, system: System, cluster: Cluster, keys: int) -> None:
        """Write the first ``keys`` keys."""
        request = system.body_of_many(self.value)
        port = cluster.until_led().http
        if isinstance(port, UserPort):
            request = request.with_headers(f"Authorization: {port.authorization}")
        fill(port, request.pattern(min(keys, _FILL_KEYS)), keys)
        if self.rests:
            cluster.until_at_rest()


@frozen
class Turn:
    """The figures of one contender in one round."""

    round: int
    #: The name of a system, or of whatever else the measurement compares.
    contender: str
    figures: Figures


@frozen
class Measurement:
    """The base class of all measurements."""

    #: The name that selects it on the command line.
    name: str
    #: Its description in the tables.
    title: str
    #: The names of the systems that take part.
    systems: tuple[str, ...]

    def why_missing(self) -> str | None:
        """Return what has to be installed first, or ``None`` if it can run."""
        return None

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Run all rounds on these systems."""
        raise NotImplementedError

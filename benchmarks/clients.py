"""
The cost of a call in hraftd's Python clients, compared with other clients.

Each turn runs :mod:`benchmarks.client_calls` in a new process, so that its processor
time belongs to one client alone.
"""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack
from importlib.metadata import PackageNotFoundError, version
from typing import TYPE_CHECKING

from attrs import field, frozen

from benchmarks.measurements import Figures, Measurement, Setting, Trial, Turn
from benchmarks.processes import run_clients

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from benchmarks.systems.cluster import Cluster, Node, System

__all__ = ["REFERENCE", "ClientCalls", "aetcd_version", "figures_in", "run_client"]

#: The client whose processor time the others are compared with.
REFERENCE = "http.client"

#: The clients of each system, by their names in :mod:`benchmarks.client_calls`.
_CLIENTS = {"hraftd": (REFERENCE, "blocking", "asyncio", "Twisted"), "etcd": ("aetcd",)}

#: The length of a client's turn relative to a load's turn. It can be shorter because
#: processor time varies less than throughput.
_TURN_SHARE = 0.5


def aetcd_version() -> str | None:
    """Return the version of the etcd client, or ``None`` if it is not installed."""
    try:
        return version("aetcd")
    except PackageNotFoundError:
        return None


@frozen(kw_only=True)
class ClientCalls(Measurement):
    """One method of each client, called in a loop."""

    #: ``get``, ``local-get`` or ``set``.
    method: str
    #: Whether the clients know only a follower's address, instead of the leader's.
    at_follower: bool = False
    #: The number of threads or tasks that call it.
    callers: int = 1
    #: The highest acceptable processor time for each client, as a multiple of the
    #: reference client's.
    targets: Mapping[str, float] = field(factory=dict)

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Run the clients in turn, each against one node of its system's cluster."""
        with ExitStack() as stack:
            clusters = {}
            for system in systems:
                if clients := _installed_clients(system):
                    cluster = stack.enter_context(Setting().cluster(system, trial))
                    clusters.update(dict.fromkeys(clients, cluster))
            names, seconds = list(clusters), trial.seconds * _TURN_SHARE
            for number in range(1, trial.rounds + 1):
                for name in names:
                    port = self._node(clusters[name]).http
                    figures = run_client(name, self.method, self.callers, port, seconds)
                    yield Turn(number, name, figures)
                names.reverse()

    def _node(self, cluster: Cluster) -> Node:
        leader = cluster.until_led()
        if not self.at_follower:
            return leader
        return next(node for node in cluster.nodes if node is not leader)


def _installed_clients(system: System) -> Sequence[str]:
    if system.name == "etcd" and aetcd_version() is None:
        return ()
    return _CLIENTS.get(system.name, ())


def run_client(
    name: str, method: str, callers: int, port: int, seconds: float
) -> Figures:
    """
    Measure one client in a new process.

    :raises ValueError: with the output of the process, if any call fails.
    """
    program = [sys.executable, "-m", "benchmarks.client_calls"]
    arguments = [name, method, str(callers), str(port), str(seconds)]
    return figures_in(run_clients([*program, *arguments], seconds + 60), name)


def figures_in(output: str, name: str) -> Figures:
    """Return the figures that a client has printed, or raise ``ValueError``."""
    for line in output.splitlines():
        if line.startswith("figures "):
            figures: Figures = json.loads(line.removeprefix("figures "))
            return figures
    raise ValueError(f"{name} failed: {output.strip()}")

"""Base classes for the systems under test and their clusters."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, ClassVar

from attrs import define, field, frozen

from benchmarks.asking import until
from benchmarks.processes import Child, free_port
from benchmarks.wrk import run_wrk

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from benchmarks.requests import Kind, Request, Workload
    from benchmarks.wrk import Result

__all__ = ["Cluster", "Node", "Route", "System"]

#: A cluster is idle when its processes together use less than this share of a core for
#: this many seconds. It is checked after every turn, so the time has to be short.
_REST_CORES = 0.25
_REST_SECONDS = 0.1


@frozen
class Route:
    """The port on which a node listens for its peers, and the port that they dial."""

    listen: int
    advertised: int


@define(eq=False)
class Node:
    """One cluster member: its process and its client port."""

    name: str
    child: Child
    http: int = field(factory=free_port)


@define(eq=False)
class Cluster:
    """A cluster of processes. Use it as a context manager to kill them on exit."""

    folder: Path
    nodes: list[Node] = field(factory=list)
    #: Extra command-line options for every node.
    options: Sequence[str] = ()
    #: The peer ports of the nodes, in order, if they are behind a relay.
    routes: Sequence[Route] = ()

    def route(self, number: int) -> Route:
        """Return the peer ports for a new node; without a relay, one free port."""
        if self.routes:
            return self.routes[number]
        port = free_port()
        return Route(port, port)

    def add(self, name: str, http: int, *command: str) -> Node:
        """Add a node without starting it."""
        child = Child(self.folder / name, line=command)
        node = Node(name, child, http)
        self.nodes.append(node)
        return node

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *error: object) -> None:
        for node in self.nodes:
            node.child.kill()

    def start(self, size: int) -> None:
        """Start ``size`` nodes, and wait until they have a leader."""
        raise NotImplementedError

    def leader(self) -> Node | None:
        """Return the current leader, or ``None`` if it is not known."""
        raise NotImplementedError

    def term(self) -> int:
        """Return the highest term that any node knows."""
        raise NotImplementedError

    def has_key(self, node: Node, number: int) -> bool:
        """
        Return whether a node's own state has the key with this number.

        :raises Unanswered: if the node does not respond, or responds with an error.
        """
        raise NotImplementedError

    def compact_log(self) -> None:
        """
        Discard the log so far, so that a node that is down will need a snapshot.

        The cluster must have been started with :attr:`System.SHORT_LOG_OPTIONS`.
        """
        raise NotImplementedError

    def until_led(self, seconds: float = 60.0) -> Node:
        """Wait for a leader and return it, or raise :exc:`TimeoutError`."""
        try:
            leader: Node = until(self.leader, "a leader", seconds)
        except TimeoutError as error:
            ended = [node for node in self.nodes if not node.child.is_running]
            logs = "".join(
                f"\n{node.name} has ended: {node.child.log[-2000:]}" for node in ended
            )
            raise TimeoutError(f"{error}{logs}") from None
        return leader

    def cpu_seconds(self) -> float:
        """Return the total CPU time that the cluster's processes have used."""
        return sum(node.child.cpu_seconds() for node in self.nodes)

    def until_at_rest(self) -> None:
        """Wait until the cluster's processes are idle."""
        running = [node.child for node in self.nodes if node.child.is_running]

        def used() -> float:
            return sum(child.cpu_seconds() for child in running)

        def is_at_rest() -> bool:
            cpu, start = used(), time.monotonic()
            time.sleep(_REST_SECONDS)
            cpu, elapsed = used() - cpu, time.monotonic() - start
            return cpu < _REST_CORES * elapsed

        until(is_at_rest, "an idle cluster", 120.0)

    def rss_bytes(self) -> list[int]:
        """Return the resident set size of each process."""
        return [node.child.rss_bytes() for node in self.nodes]


@define(eq=False)
class System:
    """A system under test."""

    #: Options that make a follower forward writes to the leader.
    FORWARDING_OPTIONS: ClassVar[Sequence[str]] = ()
    #: Options that make a node keep little of its log after a snapshot.
    SHORT_LOG_OPTIONS: ClassVar[Sequence[str]] = ()
    #: Options that make a node accept thousands of keys in one write.
    LARGE_WRITE_OPTIONS: ClassVar[Sequence[str]] = ()

    name: str

    def why_missing(self) -> str | None:
        """Return installation instructions, or ``None`` if nothing is missing."""
        raise NotImplementedError

    def version(self) -> str:
        """Return the system's version."""
        raise NotImplementedError

    def cluster(self, folder: Path) -> Cluster:
        """Return an unstarted cluster that keeps its data in ``folder``."""
        raise NotImplementedError

    def request(self, kind: Kind, value: str) -> Request:
        """
        Return this system's HTTP request for ``kind``.

        :param value: the value that a write stores.
        :raises NotImplementedError: if the system has no such request.
        """
        raise NotImplementedError

    def body_of_many(self, value: str) -> Request:
        """Return a write whose item may be repeated to set several keys."""
        raise NotImplementedError

    def run_load(self, port: int, workload: Workload) -> Result:
        """Run the system's load generator against one node."""
        return run_wrk(port, self.request(workload.kind, workload.value), workload)

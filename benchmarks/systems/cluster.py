"""What all systems share: nodes, one of which leads, and how they are ended."""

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
    """One member: its process, and the port where clients find it."""

    name: str
    child: Child
    http: int = field(factory=free_port)


@define(eq=False)
class Cluster:
    """A cluster that runs; use it in a ``with``, which ends it."""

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
        """Name a node; it is still to be started."""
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
        """Start so many nodes, and return when one of them leads the others."""
        raise NotImplementedError

    def leader(self) -> Node | None:
        """Return who leads now, if it is known."""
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
        """Wait for a leader among the nodes that run."""
        try:
            leader: Node = until(self.leader, "a leader", seconds)
        except TimeoutError as error:
            ended = [node for node in self.nodes if not node.child.is_running]
            said = "".join(
                f"\n{node.name} has ended: {node.child.log[-2000:]}" for node in ended
            )
            raise TimeoutError(f"{error}{said}") from None
        return leader

    def cpu_seconds(self) -> float:
        """Return what all of its processes have used so far."""
        return sum(node.child.cpu_seconds() for node in self.nodes)

    def until_at_rest(self) -> None:
        """Wait until its processes are done with what they were asked for."""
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
        """Return how much memory each of its processes holds."""
        return [node.child.rss_bytes() for node in self.nodes]


@define(eq=False)
class System:
    """Somebody who takes part."""

    #: Options that make a follower forward writes to the leader.
    FORWARDING_OPTIONS: ClassVar[Sequence[str]] = ()
    #: Options that make a node keep little of its log after a snapshot.
    SHORT_LOG_OPTIONS: ClassVar[Sequence[str]] = ()

    name: str

    def why_missing(self) -> str | None:
        """Return what to install, as one line; ``None`` if everything is there."""
        raise NotImplementedError

    def version(self) -> str:
        """Say of what version it is."""
        raise NotImplementedError

    def cluster(self, folder: Path) -> Cluster:
        """Return a cluster that has not started yet, with its data below a folder."""
        raise NotImplementedError

    def request(self, kind: Kind, value: str) -> Request:
        """
        Return the HTTP request of a kind.

        :param value: what a write sets its key to.
        :raises NotImplementedError: if the system has no such request.
        """
        raise NotImplementedError

    def body_of_many(self, value: str) -> Request:
        """Return a write whose item may be repeated to set several keys."""
        raise NotImplementedError

    def run_load(self, port: int, workload: Workload) -> Result:
        """Run the system's load generator against one node."""
        return run_wrk(port, self.request(workload.kind, workload.value), workload)

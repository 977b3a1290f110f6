"""PySyncObj, a Python library. See ``pysyncobj_node.py`` for its guarantees."""

from __future__ import annotations

import sys
from importlib.metadata import PackageNotFoundError, version
from typing import TYPE_CHECKING

from attrs import define, field

from benchmarks.asking import ask
from benchmarks.processes import free_port
from benchmarks.requests import KEY, Kind, Request
from benchmarks.systems.cluster import Cluster, Node, System

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["PySyncObj"]


@define(eq=False)
class PySyncObjCluster(Cluster):
    """A PySyncObj cluster with a static list of members."""

    #: The nodes, keyed by the address that their peers use.
    addresses: dict[str, Node] = field(factory=dict)

    def start(self, size: int) -> None:
        """Start all members at once, and wait for a leader."""
        ports = [str(free_port()) for _ in range(size)]
        for number, port in enumerate(ports):
            http = free_port()
            node = self.add(
                f"pysyncobj{number}",
                http,
                *(sys.executable, "-m", "benchmarks.systems.pysyncobj_node"),
                *(str(http), port, *(other for other in ports if other != port)),
            )
            self.addresses[f"127.0.0.1:{port}"] = node
            node.child.start()
        self.until_led()

    def leader(self) -> Node | None:
        """Return the leader, if all running nodes are connected and agree on it."""
        running = [node for node in self.nodes if node.child.is_running]
        statuses = [ask(node.http, "GET", "/status") for node in running]
        named = {status["leader"] for status in statuses}
        for status in statuses:
            if not status["ready"] or status["connected"] < len(running) - 1:
                return None
        if len(named) != 1:
            return None
        leader = self.addresses.get(named.pop() or "")
        return leader if leader in running else None

    def term(self) -> int:
        """Return the highest term of any running node."""
        return max(
            ask(node.http, "GET", "/status")["term"]
            for node in self.nodes
            if node.child.is_running
        )


@define(eq=False)
class PySyncObj(System):
    """PySyncObj, the established Raft library for Python."""

    name: str = "pysyncobj"

    def why_missing(self) -> str | None:
        """Return installation instructions if PySyncObj is missing."""
        try:
            version("pysyncobj")
        except PackageNotFoundError:
            return 'install PySyncObj (pip install ".[bench]")'
        return None

    def version(self) -> str:
        """Return the installed version."""
        return version("pysyncobj")

    def cluster(self, folder: Path) -> PySyncObjCluster:
        """Return an unstarted cluster."""
        return PySyncObjCluster(folder)

    def request(self, kind: Kind, value: str) -> Request:
        """Return a write or a local read; the node's HTTP API supports no others."""
        match kind:
            case Kind.WRITE:
                return self.body_of_many(value)
            case Kind.LOCAL_READ:
                return Request("GET", f"/key/{KEY}")
            case _:
                raise NotImplementedError(kind)

    def body_of_many(self, value: str) -> Request:
        """Return a write of several pairs, which become a single log entry."""
        return Request("POST", "/key", "{", f'"{KEY}": "{value}"', "}")

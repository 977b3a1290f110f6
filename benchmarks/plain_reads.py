"""
Measures what a ``GET`` without a level costs, against a cluster that reads locally.

Each figure is the processor time of all three nodes for one request. The two clusters
take turns in short rounds, so that a busy machine affects both alike::

    python -m benchmarks.plain_reads [OTHER_CHECKOUT]

The second cluster has ``--read-level local``, and runs the other checkout if given.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import psutil
from attrs import frozen

from benchmarks.processes import ROOT, free_port
from hraftd import Client

ROUNDS = 15

_REQUEST = b"GET /key/key HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: %d\r\n\r\n"


@frozen
class _Load:
    name: str
    #: The first node is the leader.
    node: int
    connections: int
    requests: int
    #: Whether the requests are identical, so that the node may cache the response.
    is_repeated: bool = True


_LOADS = (
    _Load("leader, 64 clients", 0, 64, 25_600),
    _Load("leader, 64 clients, no cache", 0, 64, 12_800, is_repeated=False),
    _Load("follower, 64 clients", 1, 64, 12_800),
    _Load("follower, 64 clients, no cache", 1, 64, 12_800, is_repeated=False),
    _Load("follower, one client", 1, 1, 2000),
)


class _Cluster:
    """Three nodes without disks."""

    def __init__(self, stack: ExitStack, checkout: Path, *options: str) -> None:
        self._ports = [free_port() for _ in range(3)]
        self._processes = []
        for port in self._ports:
            command = [sys.executable, "-m", "hraftd", "--inmem", *options]
            command += ["--haddr", f":{port}", "--raddr", f":{free_port()}"]
            if self._processes:
                command += ["--join", f"localhost:{self._ports[0]}"]
            process = subprocess.Popen(command, cwd=checkout, stdout=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            self._processes.append(psutil.Process(process.pid))
            with Client([f"localhost:{port}"], timeout=60) as client:
                client.set("key", "x" * 100)

    def _seconds(self) -> float:
        return float(sum(sum(it.cpu_times()[:2]) for it in self._processes))

    def measure(self, load: _Load) -> float:
        """Return the nodes' microseconds for each request."""
        address = "127.0.0.1", self._ports[load.node]
        with ExitStack() as stack:
            connections = [
                stack.enter_context(socket.create_connection(address))
                for _ in range(load.connections)
            ]
            began = self._seconds()
            for first in range(0, load.requests, load.connections):
                for number, connection in enumerate(connections, first):
                    connection.sendall(_REQUEST % (0 if load.is_repeated else number))
                for connection in connections:
                    response = connection.recv(4096)
                    assert response.startswith(b"HTTP/1.1 200")
                    assert b"Hraftd-Fallback" not in response
            return 1e6 * (self._seconds() - began) / load.requests


def main() -> None:
    other = Path(sys.argv[1]) if sys.argv[1:] else ROOT
    with ExitStack() as stack:
        plain = _Cluster(stack, ROOT)
        local = _Cluster(stack, other, "--read-level", "local")
        for load in _LOADS:
            pairs = [(plain.measure(load), local.measure(load)) for _ in range(ROUNDS)]
            ours, theirs = map(median, zip(*pairs, strict=True))
            ratios = [first / second for first, second in pairs]
            sys.stdout.write(
                f"{load.name}: {ours:.1f} us against {theirs:.1f}, ratio "
                f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})\n"
            )
            sys.stdout.flush()


if __name__ == "__main__":
    main()

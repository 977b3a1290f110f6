"""
Measures the cost of thousands of watchers.

``python -m tests.integration.watching 10000`` starts a node with that many watchers and
prints the figures in the documentation: the memory per watcher, the cost of a write to
keys that they do not watch, the time to notify all of them, and the cost of keeping
them connected. It needs two open files per watcher; see ``ulimit -n``.
"""

import contextlib
import os
import selectors
import socket
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from tests.tools.nodes import Connection, ProcessCluster
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.nodes import NodeProcess


#: Connections that are opened at a time. The listener's backlog is 50, and any more
#: would have to retry.
_AT_ONCE = 40

#: Asks for heartbeats, as the Python client does.
_REQUEST = b"GET /watch?prefix=%b HTTP/1.1\r\nHost: x\r\nHraftd-Heartbeat: true\r\n\r\n"


class WatcherPool:
    """Many watchers, which only check that something has arrived."""

    def __init__(self, port: int, prefix: str, count: int) -> None:
        self._selector = selectors.DefaultSelector()
        self._sockets: list[socket.socket] = []
        for number in range(count):
            one = socket.create_connection(("127.0.0.1", port), DEADLINE)
            path = prefix.format(number)
            one.sendall(_REQUEST % path.encode())
            one.setblocking(False)
            self._sockets.append(one)
            self._selector.register(one, selectors.EVENT_READ)
            if number % _AT_ONCE == _AT_ONCE - 1 or number == count - 1:
                self._await(self._sockets[-(number % _AT_ONCE) - 1 :], b"id: ")

    def await_all(self, what: bytes) -> None:
        """Wait until each watcher has received ``what``, and discard the data."""
        self._await(self._sockets, what)

    def _await(self, sockets: Sequence[socket.socket], what: bytes) -> None:
        waiting = set(sockets)
        got: dict[socket.socket, bytes] = {}
        deadline = time.monotonic() + 4 * DEADLINE
        while waiting:
            assert time.monotonic() < deadline, f"{len(waiting)} wait for {what!r}"
            for key, _ in self._selector.select(1.0):
                one = key.fileobj
                assert isinstance(one, socket.socket)
                data = one.recv(65536)
                assert data, "a connection was closed"
                got[one] = got.get(one, b"") + data
                if what in got[one]:
                    waiting.discard(one)

    def close(self) -> None:
        self._selector.close()
        for one in self._sockets:
            one.close()


def _memory(node: NodeProcess) -> int:
    """Return the bytes of memory that a node's process holds."""
    text = Path(f"/proc/{node.pid}/status").read_text("ascii")
    [line] = [line for line in text.splitlines() if line.startswith("VmRSS")]
    return int(line.split()[1]) * 1024


def _cpu(node: NodeProcess) -> float:
    """Return the seconds of CPU time that a node has used."""
    text = Path(f"/proc/{node.pid}/stat").read_text("ascii")
    user, system = text.rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _writes(node: NodeProcess, count: int) -> tuple[float, float]:
    """Make sequential writes; return the wall and CPU seconds per write."""
    with contextlib.closing(Connection(node.http_port)) as connection:
        cpu, began = _cpu(node), time.monotonic()
        for number in range(count):
            assert connection.ask("PUT", f"/key/k{number}", b"x").status == 200
        return (time.monotonic() - began) / count, (_cpu(node) - cpu) / count


def measure(count: int) -> None:
    """Connect this many watchers to a node, and print their cost."""
    # Not available on Windows, where the rest of this module works.
    import resource

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    assert hard > count + 100, f"no more than {hard} files may be open; see ulimit -n"
    with tempfile.TemporaryDirectory() as directory:
        processes = ProcessCluster(Path(directory))
        try:
            _measure(processes.start("node0"), count)
        finally:
            processes.end()


def _measure(node: NodeProcess, count: int) -> None:
    until(node.leads, "it leads itself")
    _writes(node, 500)
    for seconds, cpu in (_writes(node, 2000), _writes(node, 2000)):
        print(f"a write: {seconds * 1e3:.2f} ms, {cpu * 1e3:.2f} ms of CPU")
    before = _memory(node)
    began = time.monotonic()
    crowd = WatcherPool(node.http_port, "other/{}/", count)
    print(f"{count} watch after {time.monotonic() - began:.1f} s")
    print(f"memory of each: {(_memory(node) - before) / count / 1024:.1f} kB")
    for seconds, cpu in (_writes(node, 2000), _writes(node, 2000)):
        print(f"a write of another key: {seconds * 1e3:.2f} ms, {cpu * 1e3:.2f} of CPU")
    cpu, began = _cpu(node), time.monotonic()
    for _ in range(10):
        crowd.await_all(b"id: ")
    passed = time.monotonic() - began
    print(f"idle: {(_cpu(node) - cpu) / passed:.1%} of a CPU")
    print(f"memory of each then: {(_memory(node) - before) / count / 1024:.1f} kB")
    crowd.close()
    crowd = WatcherPool(node.http_port, "shared", count)
    for _ in range(3):
        cpu, began = _cpu(node), time.monotonic()
        assert node.ask("PUT", "/key/shared", b"x").status == 200
        answered = time.monotonic() - began
        asked = time.monotonic()
        assert node.ask("GET", "/key/shared").status == 200
        read = time.monotonic() - asked
        crowd.await_all(b"event: set")
        passed = time.monotonic() - began
        print(
            f"all told after {passed:.2f} s, {_cpu(node) - cpu:.2f} of CPU; the write "
            f"was answered after {answered:.3f} s, a read meanwhile after {read:.3f} s"
        )
    crowd.close()


if __name__ == "__main__":
    measure(int(sys.argv[1]))

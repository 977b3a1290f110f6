"""Watching keys on real nodes, with curl and from a program."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.tools.processes import DEADLINE, until

from .watching import WatcherPool

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
def test_hundreds_of_watchers_are_notified_without_leaking_connections(
    processes: ProcessCluster,
) -> None:
    node = processes.start("node0")
    until(lambda: node.ask("GET", "/readyz").status == 200, "it is ready")
    before = open_files(node)
    with closing(WatcherPool(node.http_port, "a", 300)) as crowd:
        # The earlier count may have included the connection that asked for the leader.
        assert open_files(node) >= before - 1 + 300
        for number in range(3):
            assert node.set(a=str(number)).status == 200
            crowd.await_all(b'"value": "%d"' % number)
    until(lambda: open_files(node) <= before, "all connections are closed")
    assert node.set(a="x").status == 200
    assert "Traceback" not in node.log


def test_ten_fast_watchers_survive_an_expiry_that_exceeds_the_history(
    processes: ProcessCluster,
) -> None:
    keys = 100_000
    node = processes.start("node0")
    until(lambda: node.ask("GET", "/readyz").status == 200, "it is ready")

    def count_expiries(events: HTTPResponse) -> int:
        count = 0
        while count < keys and (line := events.readline()):
            count += line == b"event: expire\n"
        return count

    with ExitStack() as stack, ThreadPoolExecutor(10) as pool:
        counts = []
        for number in range(10):
            connection = HTTPConnection("127.0.0.1", node.http_port, timeout=DEADLINE)
            stack.enter_context(closing(connection))
            # With different prefixes, they cannot share their messages.
            connection.request("GET", f"/watch?prefix={'k' * (number + 1)}")
            counts.append(pool.submit(count_expiries, connection.getresponse()))
        pairs = {f"{'k' * 10}/{it}": "v" for it in range(keys)}
        assert node.ask("POST", "/key?ttl=1", pairs).status == 200
        assert [it.result() for it in counts] == [keys] * 10


def open_files(node: NodeProcess) -> int:
    """Return how many files and connections its process has open."""
    return len(list(Path(f"/proc/{node.pid}/fd").iterdir()))

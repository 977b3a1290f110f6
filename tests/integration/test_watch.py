"""Watching keys on real nodes, with curl and from a program."""

from __future__ import annotations

import sys
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.tools.processes import until

from .watching import WatcherPool

if TYPE_CHECKING:
    from tests.tools.nodes import Node, Processes

pytestmark = pytest.mark.release


@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
def test_hundreds_of_watchers_are_notified_without_leaking_connections(
    processes: Processes,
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


def open_files(node: Node) -> int:
    """Return how many files and connections its process has open."""
    return len(list(Path(f"/proc/{node.pid}/fd").iterdir()))

"""A node that may open few files, and clients that would take them all."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from tests.processes import command, until

if TYPE_CHECKING:
    from tests.nodes import Node, Processes

if sys.platform != "win32":
    import resource

#: What the queue of a port takes while the node accepts nobody.
BURST = 48


@pytest.fixture(params=["plain", "secure"])
def few(processes: Processes, request: pytest.FixtureRequest) -> Node:
    """Start a node that may open 48 files, which is the least."""
    if sys.platform == "win32":
        pytest.skip("Windows has no such limit")
    secure = []
    if request.param == "secure":
        request.getfixturevalue("speaking_tls")
        secure = ["--secure", str(request.getfixturevalue("secure_directory"))]
    node = processes.prepare("node0")
    node.line = [
        *("sh", "-c", 'ulimit -n 48 && exec "$@"', "sh"),
        *(command("hraftd"), "--id", "node0"),
        *("--haddr", node.http, "--raddr", node.raft, *secure),
        str(node.data_dir),
    ]
    node.start()
    until(node.leads, "it leads itself")
    return node


def connect(clients: ExitStack, port: int, count: int) -> None:
    """Open idle connections, for as long as the clients are there."""
    for _ in range(count):
        client = socket.create_connection(("localhost", port), timeout=10)
        clients.enter_context(client)


def still_works(node: Node) -> None:
    """Check that the node serves a client, and has not missed a descriptor."""
    value = "x" * 1_000_000
    assert node.set(large=value).status == 200
    node.learns("large", value)
    assert node.leads()
    assert node.is_running
    assert "cannot continue" not in node.log
    assert "EMFILE" not in node.log
    assert "Too many open files" not in node.log


def test_idle_clients(few: Node) -> None:
    """With many more idle connections than descriptors, the disk still works."""
    with ExitStack() as clients:
        for port in (few.http_port, few.raft_port):
            connect(clients, port, 64)
        still_works(few)


def test_all_at_once(few: Node) -> None:
    """So it does when the node finds all of them in one step."""
    with ExitStack() as clients:
        with few.standing_still():
            for port in (few.http_port, few.raft_port):
                connect(clients, port, BURST)
        still_works(few)


def test_a_reactor_that_watches_few(processes: Processes) -> None:
    """The node serves others beside more idle clients than select() can watch."""
    node = processes.prepare("node0")
    if sys.platform != "win32":
        # Windows has no other, and macOS uses it unless it is told otherwise.
        _, *arguments = node.arguments()
        node.line = [command("twistd"), "-n", "--pidfile=", "--reactor=select"]
        node.line += ["hraftd", *arguments]
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    node.start()
    until(node.leads, "it leads itself")
    with ExitStack() as clients:
        connect(clients, node.http_port, 1100)
        still_works(node)
    still_works(node)

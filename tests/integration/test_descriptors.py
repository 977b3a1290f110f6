"""A node with few file descriptors, and clients that try to use them all."""

import socket
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from tests.tools.processes import command, until

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

if sys.platform != "win32":
    import resource

#: Connections that fit in a port's backlog while the node is not accepting.
BURST = 48


@pytest.fixture(params=["plain", "secure"])
def few(processes: ProcessCluster, request: pytest.FixtureRequest) -> NodeProcess:
    """Start a node that may open only 48 files, which is the minimum."""
    if sys.platform == "win32":
        pytest.skip("Windows has no such limit")
    secure = []
    if request.param == "secure":
        request.getfixturevalue("as_tls_admin")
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
    """Open idle connections, which stay open until ``clients`` is closed."""
    for _ in range(count):
        client = socket.create_connection(("localhost", port), timeout=10)
        clients.enter_context(client)


def assert_still_serving(node: NodeProcess) -> None:
    """Check that the node serves a client and never ran out of descriptors."""
    value = "x" * 1_000_000
    assert node.set(large=value).status == 200
    node.learns("large", value)
    assert node.leads()
    assert node.is_running
    assert "cannot continue" not in node.log
    assert "EMFILE" not in node.log
    assert "Too many open files" not in node.log


def test_idle_connections_leave_enough_descriptors_for_the_disk(
    few: NodeProcess,
) -> None:
    with ExitStack() as clients:
        for port in (few.http_port, few.raft_port):
            connect(clients, port, 64)
        assert_still_serving(few)


def test_burst_of_connections_leaves_enough_descriptors_for_the_disk(
    few: NodeProcess,
) -> None:
    """The node finds all the connections waiting in one reactor turn."""
    with ExitStack() as clients:
        with few.suspended():
            for port in (few.http_port, few.raft_port):
                connect(clients, port, BURST)
        assert_still_serving(few)


def test_node_survives_more_idle_clients_than_select_can_watch(
    processes: ProcessCluster,
) -> None:
    node = processes.prepare("node0")
    if sys.platform != "win32":
        # Windows has only this reactor, and macOS uses it by default.
        _, *arguments = node.arguments()
        node.line = [command("twistd"), "-n", "--pidfile=", "--reactor=select"]
        node.line += ["hraftd", *arguments]
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    node.start()
    until(node.leads, "it leads itself")
    with ExitStack() as clients:
        connect(clients, node.http_port, 1100)
        assert_still_serving(node)
    assert_still_serving(node)

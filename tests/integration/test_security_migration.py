"""Turning security on and off again while clients keep working."""

import socket
import sys
from typing import TYPE_CHECKING

import pytest

from tests.faults.clients import ONE_ELECTION, Clients
from tests.faults.run import judge
from tests.tools.nodes import leader_among
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def restart_all(nodes: Sequence[NodeProcess], *options: str) -> None:
    """Restart one node after the other with these options, the leader last."""
    leader = leader_among(nodes)
    for node in [*(node for node in nodes if node is not leader), leader]:
        node.stop()
        node.options = options
        node.start()
        until(
            lambda node=node: node.ask("GET", "/readyz").status == 200,
            f"{node.id} is ready",
        )


@pytest.mark.usefixtures("as_tls_admin")
def test_security_can_be_turned_on_and_off_under_load(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """
    Each direction takes two rolling restarts. No client waits longer than for an
    election, and every client reads what was written.
    """
    nodes = processes.cluster(3)
    secure = ("--secure", str(secure_directory))
    with Clients(nodes, seed=21) as clients:
        for options in ((*secure, "--insecure-too"), secure):
            clients.wait_for_more(50, 60)
            restart_all(nodes, *options)
            answers = [plain(node) for node in nodes]
        assert all(b"TLS" in answer for answer in answers)
        assert "the client at 127.0.0.1 still connects without TLS" in nodes[0].log
        for options in ((*secure, "--insecure-too"), ()):
            clients.wait_for_more(50, 60)
            restart_all(nodes, *options)
        clients.wait_for_more(50, 60)
    judge(clients, nodes)
    assert clients.longest_gap() < ONE_ELECTION


#: Runs a node that logs its daily messages five times a second.
HASTY = (
    sys.executable,
    "-c",
    "import sys; from hraftd.common.log_throttle import LogThrottle; "
    "begin = LogThrottle.__init__; "
    "LogThrottle.__init__ = lambda self, clock, *_, **__: begin(self, clock, 0.2); "
    "from hraftd.__main__ import main; del sys.argv[0]; main()",
)


def test_log_names_clients_that_still_connect_without_tls(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """The message is repeated every day."""
    options = ("--secure", str(secure_directory), "--insecure-too")
    node = processes.start("node0", options=options, prefix=HASTY)
    said = "the client at 127.0.0.1 still connects without TLS"
    until(lambda: plain(node) and node.log.count(said) > 2, "it repeats that")


def plain(node: NodeProcess) -> bytes:
    """Return a node's response to a client without TLS."""
    with socket.create_connection(("127.0.0.1", node.http_port), 10) as connection:
        head = b"GET /status HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        connection.sendall(head)
        return connection.makefile("rb").read()

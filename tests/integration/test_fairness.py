"""A burst of expensive requests does not starve a client with a cheap one."""

import select
import socket
import ssl
import sys
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import pytest

from tests.tools.nodes import Connection
from tests.tools.processes import until

if TYPE_CHECKING:
    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release

CROWD = 300


def hello() -> bytes:
    """Return a TLS ClientHello with a curve that is expensive for the node."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_ecdh_curve("secp384r1")
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="x").do_handshake()
    return sent.read()


@pytest.mark.skipif(sys.platform == "win32", reason="cannot stop a process for a while")
@pytest.mark.parametrize("kind", ["requests", "handshakes"])
def test_quick_read_is_not_starved_by_a_burst_of_expensive_requests(
    processes: ProcessCluster, request: pytest.FixtureRequest, kind: str
) -> None:
    if kind == "handshakes":
        request.getfixturevalue("as_tls_admin")
        directory = request.getfixturevalue("secure_directory")
        node = processes.start("node0", options=["--secure", str(directory)])
        asked = hello()
    else:
        node = processes.start("node0")
        until(node.leads, "it leads")
        asked = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with ExitStack() as stack:
        quick = stack.enter_context(closing(Connection(node.http_port)))
        assert quick.ask("GET", "/key/foo").status == 404
        crowd = [
            stack.enter_context(
                socket.create_connection(("127.0.0.1", node.http_port), 15)
            )
            for _ in range(CROWD)
        ]
        with node.suspended():
            for client in crowd:
                client.sendall(asked)
        assert quick.ask("GET", "/key/foo").status == 404
        answered, _, _ = select.select(crowd, [], [], 0)
        assert len(answered) < CROWD / 2
        for client in crowd:
            assert client.recv(1)

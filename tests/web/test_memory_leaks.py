"""Interrupted requests leave nothing behind in memory."""

from weakref import ref

import pytest

from tests.web.secure import Connection, SecureNodes, request


@pytest.mark.parametrize(
    "data",
    [
        request("GET /key/x"),
        request("POST /key", "app", "", "Content-Length: 100") + b"{",
        request("POST /key", "app", "", "Transfer-Encoding: chunked") + b"5\r\nab",
        request("POST /key", "app", '{"app/x": "1"}'),
    ],
)
def test_interrupted_request_leaves_no_reference_cycle(data: bytes) -> None:
    """
    A connection that closes in mid-request is not part of a reference cycle.

    A node collects cycles so rarely that they could fill its memory.
    """
    node = SecureNodes(app="write:app/").nodes[0]
    connection = Connection(node)
    connection.channel.dataReceived(data)
    connection.lose()
    # Mimic a real transport.
    connection.transport.producer = None
    channel = ref(connection.channel)
    del connection.channel
    node.clock.pump([0.025] * 5)
    # No cycle collection has run: the tests disable it.
    assert channel() is None

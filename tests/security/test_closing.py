"""Closing connections immediately."""

from unittest.mock import Mock

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import reactor
from twisted.internet.testing import StringTransport

from hraftd.security import contexts
from hraftd.security.closing import abort_connection, half_close
from tests.security.links import CA, Server, pause


@pytest.mark.parametrize("context", [None, contexts.for_clients(CA)])
@ensureDeferred
async def test_forced_close_frees_the_file_descriptor_immediately(
    context: object,
) -> None:
    """The connection is closed only once, with or without TLS."""
    server = Server(accepts_plain=True)
    await server.listen()
    client = await server.connect(context)
    client.transport.write(b"x")
    await server.made[0].hear(1)
    transport = server.made[0].transport
    handle = transport.getHandle()
    abort_connection(transport)
    assert handle.fileno() == -1
    assert server.made[0].over.called
    await pause()
    await client.over.addTimeout(10, reactor)
    await server.close()


def test_half_close_keeps_reading_if_the_transport_can() -> None:
    tcp = Mock()
    half_close(tcp)
    assert (tcp.loseWriteConnection.called, tcp.loseConnection.called) == (True, False)
    half_close(other := StringTransport())
    assert other.disconnecting


def test_transport_other_than_tcp_is_aborted_too() -> None:
    abort_connection(transport := StringTransport())
    assert transport.disconnected

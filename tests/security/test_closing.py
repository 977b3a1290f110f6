"""Closing connections immediately."""

from __future__ import annotations

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import reactor

from hraftd.security import contexts
from hraftd.security.closing import abort_connection
from tests.security.test_tls import CA, Server, pause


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

"""The TLS layer between a transport and its protocol, over real sockets."""

import socket
import ssl
from typing import Any
from unittest.mock import Mock
from weakref import ref

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from zope.interface import implementer, providedBy
from zope.interface.verify import verifyObject

from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate
from hraftd.security.contexts import NODE_NAME
from hraftd.security.tls import TlsLayer
from tests.security.links import CA, CERTIFICATE, Link, Server, Talk, pause


async def connected() -> tuple[Server, Talk]:
    """Return a server and a client that are connected over TLS."""
    server = Server()
    await server.listen()
    return server, await server.connect(contexts.for_clients(CA))


@pytest.mark.medium
@ensureDeferred
async def test_data_of_any_size_round_trips_and_both_ends_see_the_close() -> None:
    server, client = await connected()
    for size in (1, 16_384, 16_385, 3_000_000):
        data = bytes(range(256)) * (size // 256 + 1)
        client.heard = server.made[0].heard = b""
        client.transport.write(data)
        assert await server.made[0].hear(len(data)) == data
        server.made[0].transport.writeSequence([data[:10], b"", data[10:]])
        assert await client.hear(len(data)) == data
    for layer in (client.transport, server.made[0].transport):
        assert isinstance(layer, TlsLayer)
        for interface in providedBy(layer):
            assert verifyObject(interface, layer)
    client.transport.setTcpNoDelay(True)
    assert client.transport.getTcpNoDelay()
    assert not client.transport.getTcpKeepAlive()
    assert client.transport.getPeer().port == server.made[0].transport.getHost().port
    await server.close(client)


@ensureDeferred
async def test_closing_flushes_written_data_even_if_a_producer_is_registered() -> None:

    @implementer(IPushProducer)
    class Producer:
        def pauseProducing(self) -> None: ...
        def resumeProducing(self) -> None: ...
        def stopProducing(self) -> None: ...

    server, client = await connected()
    client.transport.write(b"x")
    await server.made[0].hear(1)
    transport = server.made[0].transport
    transport.registerProducer(Producer(), True)
    transport.write(b"a" * 1_000_000)
    transport.loseConnection()
    transport.write(b"b")
    transport.unregisterProducer()
    transport.write(b"never")
    await client.over.addTimeout(10, reactor)
    assert client.heard == b"a" * 1_000_000 + b"b"
    await server.close()


@ensureDeferred
async def test_batched_responses_are_sent_before_later_writes_and_before_closing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waiting: list[Any] = []
    monkeypatch.setattr(
        "hraftd.common.reactor_patches._serving",
        Mock(get=lambda _: Mock(soon=waiting.append)),
    )
    server, client = await connected()
    client.transport.write(b"x")
    await server.made[0].hear(1)
    transport = server.made[0].transport
    transport.write_directly(b"1")
    transport.write(b"2")
    transport.write_directly(b"3")
    transport.write_directly(b"4" * 20_000)
    transport.write_directly(b"5")
    for send in waiting:
        send()
    assert await client.hear(20_004) == b"123" + b"4" * 20_000 + b"5"
    transport.write_directly(b"6")
    transport.loseConnection()
    await client.over.addTimeout(10, reactor)
    assert client.heard.endswith(b"56")
    await server.close()


@pytest.mark.parametrize("is_admitted", [True, False])
@ensureDeferred
async def test_no_data_passes_until_the_client_is_verified(is_admitted) -> None:
    asked, verdict = Deferred(), Deferred()

    async def verify(_, host):
        asked.callback(host)
        if not await verdict:
            raise ssl.SSLError(0, "not you")

    server = Server(verify=verify)
    await server.listen()
    client = await server.connect(contexts.for_clients(CA))
    client.transport.write(b"early")
    assert await asked.addTimeout(10, reactor) == "127.0.0.1"
    assert server.made[0].heard == b""
    verdict.callback(is_admitted)
    if is_admitted:
        client.transport.write(b" late")
        assert await server.made[0].hear(10) == b"early late"
    else:
        await client.over.addTimeout(10, reactor)
        assert (server.made[0].heard, server.failures) == (b"", ["not you"])
    await server.close(client)


@pytest.mark.parametrize("end", [None, "loseConnection", "connectionLost"])
def test_connection_pauses_for_one_verdict_and_resumes_unless_it_has_ended(end) -> None:
    talk, verdicts = Talk(), []

    async def verify(*_):
        verdicts.append(Deferred())
        await verdicts[-1]

    layer = TlsLayer(talk, contexts.for_http(CERTIFICATE), verify=verify)
    context = contexts.for_clients(CA)
    # In this version, the server has the last word of the handshake.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    link = Link(layer, context, "localhost", Clock())
    link.send(b"early")
    assert (link.transport.producerState, talk.heard) == ("paused", b"")
    if end:
        getattr(layer, end)()
    [verdict] = verdicts
    verdict.callback(None)
    expected = ("paused", b"") if end else ("producing", b"early")
    assert (link.transport.producerState, talk.heard) == expected


@ensureDeferred
async def test_client_rejects_an_unknown_ca_or_a_wrong_host_name() -> None:
    other, _ = new_authority()
    server = Server()
    await server.listen()
    for context, name in (
        (contexts.for_clients(other), "localhost"),
        (contexts.for_clients(None), "localhost"),
        (contexts.for_clients(CA), "example.com"),
    ):
        with pytest.raises(ssl.SSLCertVerificationError):
            await server.connect(context, name)
    client = await server.connect(contexts.for_clients(CA), NODE_NAME)
    await server.close(client)
    assert len(server.failures) == 3


@ensureDeferred
async def test_plaintext_client_is_refused_or_served_as_configured() -> None:
    server = Server(answer_to_plain=b"ask with TLS")
    await server.listen()
    client = await server.connect()
    client.transport.write(b"GET")
    await client.over.addTimeout(10, reactor)
    assert client.heard == b"ask with TLS"
    assert server.made[0].heard == b""
    await server.close()

    server = Server(accepts_plain=True)
    await server.listen()
    plain = await server.connect()
    plain.transport.write(b"GET")
    assert await server.made[0].hear(3) == b"GET"
    assert not isinstance(server.made[0].transport, TlsLayer)
    server.made[0].transport.write(b"here")
    assert await plain.hear(4) == b"here"
    client = await server.connect(contexts.for_clients(CA))
    assert isinstance(server.made[1].transport, TlsLayer)
    await server.close(plain, client)


@ensureDeferred
async def test_peer_needs_a_node_certificate_signed_by_the_cluster_ca() -> None:
    server = Server(owner=NODE_NAME)
    await server.listen()
    node = await server.connect(contexts.for_outbound_peers(CERTIFICATE, CA), NODE_NAME)
    node.transport.write(b"x")
    await server.made[0].hear(1)
    # Without a certificate. In TLS 1.3 the client only notices afterwards.
    nobody = await server.connect(contexts.for_clients(CA), NODE_NAME)
    await nobody.over.addTimeout(10, reactor)
    other_ca, other_key = new_authority()
    other = contexts.for_outbound_peers(
        new_certificate(other_ca, other_key, []).pem, CA
    )
    stranger = await server.connect(other, NODE_NAME)
    await stranger.over.addTimeout(10, reactor)
    assert [one.heard for one in server.made] == [b"x", b"", b""]
    assert len(server.failures) == 2
    await server.close(node)


@ensureDeferred
async def test_close_notify_is_acknowledged() -> None:
    """Some clients wait for the reply before they close the connection."""
    server = Server()
    await server.listen()
    port = server.port.getHost().port

    def talk() -> None:
        context = contexts.for_clients(CA)
        with socket.create_connection(("127.0.0.1", port), timeout=10) as plain:
            client = context.wrap_socket(plain, server_hostname="localhost")
            client.sendall(b"x")
            client.unwrap()

    await deferToThread(talk)
    await server.close()
    assert server.made[0].heard == b"x"


@ensureDeferred
async def test_fragmented_record_is_delivered_once_it_is_complete() -> None:
    server, client = await connected()
    client.transport.write(b"x")
    await server.made[0].hear(1)
    expected = b"x"
    for first, second in ((1, 4), (6, 1021), (500, 1000), (999, 1022), (1030, 1046)):
        text = bytes(range(250)) * 4
        client.transport._encrypt(text)
        client.transport._encrypt(b"end")
        records = client.transport._to_send.read()
        for piece in (records[:first], records[first:second], records[second:]):
            server.made[0].transport.dataReceived(piece)
        expected += text + b"end"
        assert server.made[0].heard == expected
    await server.close(client)


@ensureDeferred
async def test_no_response_is_sent_after_a_tls_error() -> None:
    """The error here is a client that sends data that is not TLS."""
    server, client = await connected()
    client.transport.write(b"question")
    await server.made[0].hear(8)
    layer = server.made[0].transport
    layer.dataReceived(b"something else")
    layer.write(b"answer")
    await server.close(client)
    assert client.heard == b""


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01", b"GET", None, "example.com"])
@ensureDeferred
async def test_closed_connection_is_freed_without_the_garbage_collector(
    sent: bytes | str | None,
) -> None:
    """
    A connection's memory is freed when it closes, at any stage.

    A node collects reference cycles so rarely that they would fill its memory.
    """
    server = Server()
    await server.listen()
    layers = []
    if isinstance(sent, bytes):
        client = await server.connect()
        client.transport.write(sent)
        client.transport.loseConnection()
    else:
        try:
            client = await server.connect(contexts.for_clients(CA), sent or "localhost")
        except ssl.SSLCertVerificationError:
            client = None
        else:
            layers.append(ref(client.transport))
            client.transport.write(b"question")
            await server.made[0].hear(8)
            client.transport.loseConnection()
    del client
    while not server.made:
        await pause()
    layers.append(ref(server.made[0].transport))
    await server.made.pop().over.addTimeout(10, reactor)
    for _ in range(100):
        await pause()
    # No cycle collection has run: the tests disable it.
    assert [layer() for layer in layers] == [None] * len(layers)
    await server.close()


@ensureDeferred
async def test_protocol_holds_no_tls_state_after_the_connection_closes() -> None:
    server, client = await connected()
    client.transport.write(b"question")
    await server.made[0].hear(8)
    ends = [client.transport, server.made[0].transport]
    sessions = [ref(end._tls) for end in ends]
    await server.close(client)
    for end in ends:
        end.write(b"late")
        end.loseConnection()
        end.unregisterProducer()
        assert end.getPeerCertificate() is None
    assert [session() for session in sessions] == [None, None]

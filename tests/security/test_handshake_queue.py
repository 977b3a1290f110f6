"""Handshakes that wait for a time slice."""

import ssl
from contextlib import suppress
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraftd.common.overload.load_shedder import LoadShedder
from hraftd.node.secure_setup import wrap_in_tls
from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate

CA, KEY = new_authority()
PEM = new_certificate(CA, KEY, ["localhost"]).pem
CONTEXT = contexts.for_http(PEM)
CLIENT = contexts.for_clients(CA)


class HalfCloseable(Protocol):
    def readConnectionLost(self) -> None:
        """Keep the connection, as HTTP does until it has sent its responses."""


class Wire(StringTransport):
    """A transport on which each step of a handshake takes a whole time slice."""

    def __init__(self, port: Port, name: str) -> None:
        super().__init__(peerAddress=IPv4Address("TCP", name.rstrip("123"), 1))
        self.port, self.name = port, name

    def write(self, data: bytes) -> None:
        super().write(data)
        self.port.answered.append(self.name)
        self.port.clock.rightNow += 0.003


class Port:
    """A port whose time slice has been used up."""

    def __init__(self, context: ssl.SSLContext = CONTEXT) -> None:
        self.clock = Clock()
        self.load_shedder = LoadShedder(self.clock)
        self.answered: list[str] = []
        above = Factory.forProtocol(HalfCloseable)
        self.factory = wrap_in_tls(
            above, lambda: context, self.clock, self.load_shedder
        )
        self.connect("first")
        self.answered.clear()

    def connect(self, name: str, *, cut: int = 0) -> Any:
        """Send a hello from the host that ``name`` begins with."""
        sent = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            CLIENT.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="x").do_handshake()
        hello = sent.read()
        layer: Any = self.factory.buildProtocol(None)
        layer.makeConnection(Wire(self, name))
        for part in filter(None, (hello[:cut], hello[cut:])):
            layer.dataReceived(part)
        return layer

    def serve(self) -> list[str]:
        self.clock.advance(0)
        return self.answered


def test_patient_clients_of_one_host_are_answered_in_order() -> None:
    port = Port()
    port.connect("a1")
    port.connect("a2", cut=1)
    port.connect("a3")
    assert port.answered == []
    assert port.serve() == ["a1", "a2", "a3"]


@pytest.mark.parametrize("leave", ["connectionLost", "readConnectionLost"])
def test_client_that_leaves_is_reported_and_the_newest_takes_its_place(
    leave: str,
) -> None:
    port = Port()
    oldest, _, _ = map(port.connect, ["a1", "a2", "a3"])
    assert oldest.transport.producerState == "producing"
    port.clock.rightNow += 2
    getattr(oldest, leave)()
    assert port.serve() == ["a3", "a2"]
    assert port.load_shedder.shed == 1


def test_connection_that_the_node_is_closing_gets_no_handshake() -> None:
    port = Port()
    closing, _ = map(port.connect, ["a1", "a2"])
    closing.loseConnection()
    assert port.serve() == ["a2"]


def test_probe_overtakes_the_hosts_of_a_flood() -> None:
    port = Port()
    for name in ["a1", "b1", "a2", "b2", "probe", "a3"]:
        port.connect(name)
    assert port.serve() == ["probe", "b1", "a1", "b2", "a2", "a3"]


@pytest.mark.parametrize("is_retried", [False, True])
def test_only_the_cheap_end_of_a_handshake_skips_the_queue(is_retried: bool) -> None:
    """A server that wants another curve does the costly part at the second hello."""
    context = contexts.for_http(PEM)
    if is_retried:
        context.set_ecdh_curve("secp521r1")
    port = Port(context)
    received, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = contexts.for_clients(CA)
    tls = client.wrap_bio(received, sent, server_hostname="localhost")
    layer: Any = port.factory.buildProtocol(None)
    layer.makeConnection(Wire(port, "a1"))
    for _ in range(2):
        port.serve()
        port.connect("b1")
        received.write(layer.transport.value())
        with suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        layer.dataReceived(sent.read())
    assert (layer._place is not None, layer._is_ready) == (is_retried, not is_retried)


def test_end_of_a_resumed_handshake_skips_the_queue_too() -> None:
    port, client, session = Port(), contexts.for_clients(CA), None
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    layers = []
    for _ in range(2):
        received, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = client.wrap_bio(
            received, sent, server_hostname="localhost", session=session
        )
        layer: Any = port.factory.buildProtocol(None)
        layers.append(layer)
        layer.makeConnection(Wire(port, "a1"))
        for _ in range(3):
            port.serve()
            port.connect("b1")
            received.write(layer.transport.value())
            layer.transport.clear()
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
            if sent.pending:
                layer.dataReceived(sent.read())
                is_queued = layer._place is not None
        session = tls.session
    assert tls.session_reused
    assert not is_queued


def test_waiting_client_cannot_fill_the_memory() -> None:
    layer = Port().connect("a1")
    record_bytes, hello_bytes = 16 << 10, layer.last_read_bytes
    layer.dataReceived(bytes(record_bytes - hello_bytes))
    assert layer.transport.producerState == "producing"
    layer.dataReceived(bytes(1))
    assert layer.transport.producerState == "paused"

"""Shortcuts in Twisted's socket handling must still deliver all bytes in order."""

import math
import socket
import sys
import time
from threading import Timer
from typing import TYPE_CHECKING

import pytest
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.tcp import Connection
from twisted.internet.testing import StringTransport
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from hraftd.common.reactor_patches import (
    count_unserved,
    defer_until_polled,
    install_epoll_loop,
    write_directly,
)
from tests.tools.transports import Line

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any


@pytest.fixture
def line() -> Iterator[Line]:
    line = Line(Protocol())
    yield line
    line.close()


def test_data_that_fits_the_socket_buffer_is_sent_immediately(line: Line) -> None:
    write_directly(line.transport, b"answer")
    assert line.read() == b"answer"
    assert not line.waits


def test_data_that_overflows_the_socket_buffer_is_sent_later_in_order(
    line: Line,
) -> None:
    much = b"".join(b"%08d" % number for number in range(1 << 16))
    write_directly(line.transport, much)
    assert line.waits
    assert 0 < len(line.read()) < len(much)
    # The socket has space now, but the earlier bytes must go first.
    write_directly(line.transport, b"end")
    assert not line.read()
    assert line.drain() == much + b"end"
    write_directly(line.transport, b"!")
    assert line.read() == b"!"


def test_very_large_write_is_buffered_instead_of_sent_directly(line: Line) -> None:
    """Copying it just to send a small part would be wasteful."""
    much = b"x" * (1 << 20) + b"y"
    write_directly(line.transport, much)
    assert line.waits
    assert not line.read()
    assert line.drain() == much


def test_direct_send_does_not_overtake_buffered_data(line: Line) -> None:
    line.transport.write(b"1")
    write_directly(line.transport, b"2")
    assert line.read() == b""
    assert line.drain() == b"12"


def test_full_socket_buffer_is_not_an_error(line: Line) -> None:
    while line.transport.writeSomeData(b"x" * 1000):
        pass
    write_directly(line.transport, b"end")
    assert line.waits
    assert line.drain().endswith(b"xend")


def test_direct_send_to_a_closed_peer_does_not_raise(line: Line) -> None:
    line.client.close()
    # On Windows this is a TCP connection, which still accepts the first bytes.
    while not line.waits:
        write_directly(line.transport, b"answer")
    assert isinstance(line.transport.doWrite(), Exception)
    line.transport.connected = False
    write_directly(line.transport, b"answer")


def test_direct_send_falls_back_to_write_for_tls_and_other_transports(
    line: Line,
) -> None:
    other = StringTransport()
    write_directly(other, b"answer")
    assert other.value() == b"answer"
    line.transport.TLS = True
    written = []
    line.transport.write = written.append
    write_directly(line.transport, b"answer")
    assert written == [b"answer"]
    assert line.read() == b""


class Receiver(Protocol):
    """Records the data that it receives, and why the connection ended."""

    def __init__(self) -> None:
        self.received = b""
        self.ends: list[type[BaseException] | None] = []
        self.then: Callable[[], object] = lambda: None

    def dataReceived(self, data: bytes) -> None:
        """Record the data, and run the test's callback."""
        self.received += data
        self.then()

    def connectionLost(self, reason: Failure) -> None:
        self.ends.append(reason.type)


@pytest.fixture
def reactor(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Create a reactor for the test to run, and close its connections afterwards."""
    if sys.platform != "linux":
        pytest.skip("only Linux has epoll: run this test there")
    from twisted.internet.epollreactor import EPollReactor

    # An iteration that takes long leaves sockets for the next, and a test can stall.
    monkeypatch.setattr("hraftd.common.reactor_patches._MAX_SECONDS", math.inf)
    reactor = EPollReactor()
    install_epoll_loop(reactor)
    yield reactor
    for each in reactor.removeAll():
        each.connectionLost(Failure(ConnectionLost()))


def connect(reactor: Any) -> tuple[Receiver, socket.socket]:
    mine, client = socket.socketpair()
    mine.setblocking(False)
    receiver = Receiver()
    connection = Connection(mine, receiver, reactor)
    connection.connected, connection.logstr = True, "test"
    receiver.transport = connection
    connection.startReading()
    return receiver, client


def test_data_sent_just_before_a_close_is_read(reactor: Any) -> None:
    receiver, client = connect(reactor)
    client.sendall(b"x" * 100_000)
    client.close()
    for _ in range(5):
        reactor.doIteration(0)
    assert len(receiver.received) == 100_000
    assert receiver.ends == [ConnectionDone]


def test_patched_reactor_still_handles_writable_sockets(reactor: Any) -> None:
    """Events other than readable data are left to Twisted."""
    receiver, client = connect(reactor)
    with client:
        receiver.transport.write(b"answer")
        reactor.doIteration(0)
        assert client.recv(10) == b"answer"


def test_exception_in_a_protocol_closes_only_its_connection(reactor: Any) -> None:
    """The exception is logged, and the other connections are still read."""
    clients = [connect(reactor) for _ in range(3)]
    clients[1][0].then = lambda: 1 // 0
    for _, client in clients:
        client.send(b"x")
    with capturedLogs() as events:
        reactor.doIteration(0)
    assert [one.ends for one, _ in clients] == [[], [ZeroDivisionError], []]
    assert [one.received for one, _ in clients] == [b"x"] * 3
    [event] = events
    assert event["log_format"] == "reading from a connection failed"
    for _, client in clients:
        client.close()


def test_sends_are_batched_only_if_several_sockets_are_readable(
    reactor: Any,
) -> None:
    done: list[str] = []
    clients = [connect(reactor) for _ in range(2)]
    for receiver, client in clients:
        receiver.then = lambda: (
            defer_until_polled(lambda: done.append("sent")),
            done.append("served"),
        )
        client.send(b"x")
    reactor.doIteration(0)
    assert done == ["served", "served", "sent", "sent"]
    clients[0][1].send(b"x")
    reactor.doIteration(0)
    assert done[4:] == ["sent", "served"]
    for _, client in clients:
        client.close()


def test_reactor_polls_sockets_before_running_each_queued_call(
    reactor: Any,
) -> None:
    """Polling first ensures that the next turn sees all input."""
    done: list[str] = []
    receiver, client = connect(reactor)
    receiver.then = lambda: done.append("served")

    def result(name: str, *, then: str) -> None:
        done.append(name)
        reactor.soon(lambda: done.append(then))

    with client:
        client.send(b"x")
        reactor.callFromThread(result, "result", then="turn")
        reactor.doIteration(10)
        client.send(b"x")
        reactor.doIteration(10)
    assert done == ["served", "result", "served", "turn"]


def test_queued_calls_still_run_after_one_raises_an_exception(reactor: Any) -> None:
    done: list[int] = []
    for number in range(3):
        wake = Timer(0.01, reactor.callFromThread, (done.append, number))
        wake.start()
        reactor.doIteration(10)
        wake.join()
    reactor.soon(lambda: 1 // 0)
    reactor.soon(lambda: done.append(3))
    with pytest.raises(ZeroDivisionError):
        reactor.doIteration(10)
    reactor.doIteration(10)
    assert done == [0, 1, 2, 3]


def test_connection_closed_earlier_in_the_same_iteration_is_not_read(
    reactor: Any,
) -> None:
    (one, client), (other, other_client) = connect(reactor), connect(reactor)
    reason = Failure(ConnectionLost())
    one.then = lambda: other.transport.connectionLost(reason)
    other.then = lambda: one.transport.connectionLost(reason)
    with client, other_client:
        client.send(b"x")
        other_client.send(b"x")
        reactor.doIteration(0)
    assert sorted([one.received, other.received]) == [b"", b"x"]
    assert sorted([len(one.ends), len(other.ends)]) == [0, 1]


def test_peers_and_skipped_clients_are_read_first_after_a_slow_reactor_iteration(
    reactor: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes: list[Receiver] = []
    with socket.create_server(("127.0.0.1", 0)) as port:
        endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", port.getsockname()[1])
        endpoint.connect(Factory.forProtocol(Receiver)).addCallback(nodes.append)
        deadline = time.monotonic() + 10
        while not nodes:
            assert time.monotonic() < deadline, "it does not connect"
            reactor.iterate(0.01)
        node, _ = port.accept()
    monkeypatch.setattr("hraftd.common.reactor_patches._MAX_SECONDS", -1.0)
    clients = [connect(reactor) for _ in range(3)]

    def read() -> list[bytes]:
        """Send from every client, and run one reactor iteration."""
        for _, client in clients:
            client.send(b"x")
        reactor.doIteration(0)
        return [one.received for one, _ in clients]

    before = read()
    node.sendall(b"x")
    assert read() == before
    assert nodes[0].received == b"x"
    for _ in range(2):
        read()
    assert all(one.received for one, _ in clients)
    for _, client in [(None, node), *clients]:
        client.close()


def test_skipped_sockets_are_counted_until_they_are_read(
    reactor: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hraftd.common.reactor_patches._MAX_SECONDS", -1.0)
    clients = [connect(reactor) for _ in range(3)]
    for _, client in clients:
        client.send(b"x")
    for unread in 2, 1, 0:
        reactor.doIteration(0)
        assert sum(not one.received for one, _ in clients) == unread
        assert count_unserved(reactor) == unread
    for _, client in clients:
        client.close()


def test_other_reactors_and_twisted_versions_are_left_unpatched(
    reactor: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = SelectReactor()
    install_epoll_loop(other)
    assert "doIteration" not in vars(other)
    monkeypatch.setattr("hraftd.common.reactor_patches._PRIVATE", ("_renamed",))
    del reactor.doIteration, reactor.soon
    install_epoll_loop(reactor)
    assert "doIteration" not in vars(reactor)

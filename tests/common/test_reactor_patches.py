"""Sockets with fewer steps than Twisted's: all bytes arrive, in their order."""

from __future__ import annotations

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
from twisted.internet.task import Clock
from twisted.internet.tcp import Connection
from twisted.internet.testing import StringTransport
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from hraftd.common.reactor_patches import after_others, install_epoll_loop, send_at_once

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any


class Watched(Clock):
    """A reactor that only remembers which descriptors it should watch."""

    def __init__(self) -> None:
        super().__init__()
        self.writers: set[object] = set()
        self.readers: set[object] = set()

    def addWriter(self, writer: object) -> None:
        self.writers.add(writer)

    def removeWriter(self, writer: object) -> None:
        self.writers.discard(writer)

    def addReader(self, reader: object) -> None:
        self.readers.add(reader)

    def removeReader(self, reader: object) -> None:
        self.readers.discard(reader)


class Line:
    """A transport of Twisted on a real socket; the test plays the reactor."""

    def __init__(self, protocol: Protocol) -> None:
        self.reactor = Watched()
        mine, self.client = socket.socketpair()
        for end in (mine, self.client):
            end.setblocking(False)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 14)
        self.transport = Connection(mine, protocol, self.reactor)
        self.transport.connected = True
        # Of a listening port's connections, and all they log.
        self.transport.logstr = "test"
        self.received = b""

    @property
    def waits(self) -> bool:
        return self.transport in self.reactor.writers

    @property
    def reads(self) -> bool:
        """Whether the transport takes what comes in."""
        return self.transport in self.reactor.readers

    @property
    def buffered(self) -> int:
        """How many bytes wait outside of the socket."""
        transport = self.transport
        return len(transport.dataBuffer) - transport.offset + transport._tempDataLen

    def read(self) -> bytes:
        """Let the client take all that is in the socket."""
        came = b""
        while True:
            try:
                data = self.client.recv(1 << 20)
            except BlockingIOError:
                break
            if not data:
                break
            came += data
        self.received += came
        return came

    def drain(self) -> bytes:
        """Let the client take everything that there is, until nothing waits."""
        for _ in range(100_000):
            self.read()
            if not self.waits:
                return self.received
            self.transport.doWrite()
        raise AssertionError("it never ends")

    def close(self) -> None:
        self.client.close()
        self.transport.socket.close()


@pytest.fixture
def line() -> Iterator[Line]:
    line = Line(Protocol())
    yield line
    line.close()


def test_what_fits_leaves_at_once(line: Line) -> None:
    """Bytes that fit into the socket are sent before the reactor does anything."""
    send_at_once(line.transport, b"answer")
    assert line.read() == b"answer"
    assert not line.waits


def test_what_does_not_fit_follows(line: Line) -> None:
    """The rest is sent when there is room, and later bytes after it."""
    much = b"".join(b"%08d" % number for number in range(1 << 16))
    send_at_once(line.transport, much)
    assert line.waits
    assert 0 < len(line.read()) < len(much)
    # There is room now, but others were first.
    send_at_once(line.transport, b"end")
    assert not line.read()
    assert line.drain() == much + b"end"
    send_at_once(line.transport, b"!")
    assert line.read() == b"!"


def test_very_much_is_left_to_the_transport(line: Line) -> None:
    """What is far larger than a socket's buffer is not copied to send a part of it."""
    much = b"x" * (1 << 20) + b"y"
    send_at_once(line.transport, much)
    assert line.waits
    assert not line.read()
    assert line.drain() == much


def test_nothing_leaves_past_what_was_written(line: Line) -> None:
    """Bytes that the transport has in its buffer are sent first."""
    line.transport.write(b"1")
    send_at_once(line.transport, b"2")
    assert line.read() == b""
    assert line.drain() == b"12"


def test_no_room_at_all(line: Line) -> None:
    """A socket that takes nothing is no error."""
    while line.transport.writeSomeData(b"x" * 1000):
        pass
    send_at_once(line.transport, b"end")
    assert line.waits
    assert line.drain().endswith(b"xend")


def test_client_has_gone(line: Line) -> None:
    """If the client is gone, the transport writes, and so the reactor notices."""
    line.client.close()
    # A TCP connection, as Windows has here, takes the first bytes all the same.
    while not line.waits:
        send_at_once(line.transport, b"answer")
    assert isinstance(line.transport.doWrite(), Exception)
    line.transport.connected = False
    send_at_once(line.transport, b"answer")


def test_any_other_transport(line: Line) -> None:
    """Any other transport, such as one with TLS, writes everything itself."""
    other = StringTransport()
    send_at_once(other, b"answer")
    assert other.value() == b"answer"
    line.transport.TLS = True
    written = []
    line.transport.write = written.append
    send_at_once(line.transport, b"answer")
    assert written == [b"answer"]
    assert line.read() == b""


class Receiver(Protocol):
    """Keeps what it receives, and why it ends."""

    def __init__(self) -> None:
        self.received = b""
        self.ends: list[type[BaseException] | None] = []
        self.then: Callable[[], object] = lambda: None

    def dataReceived(self, data: bytes) -> None:
        """Keep it, and do what the test wants done then."""
        self.received += data
        self.then()

    def connectionLost(self, reason: Failure) -> None:
        self.ends.append(reason.type)


@pytest.fixture
def reactor() -> Iterator[Any]:
    """Make a reactor that the test runs, and close its connections."""
    if sys.platform != "linux":
        pytest.skip("only Linux has epoll: run this test there")
    from twisted.internet.epollreactor import EPollReactor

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


def test_the_last_bytes_are_read(reactor: Any) -> None:
    """A client may send and close at once."""
    receiver, client = connect(reactor)
    client.sendall(b"x" * 100_000)
    client.close()
    for _ in range(5):
        reactor.doIteration(0)
    assert len(receiver.received) == 100_000
    assert receiver.ends == [ConnectionDone]


def test_answers_are_sent(reactor: Any) -> None:
    """Other events than readable data are left to Twisted."""
    receiver, client = connect(reactor)
    with client:
        receiver.transport.write(b"answer")
        reactor.doIteration(0)
        assert client.recv(10) == b"answer"


def test_a_bug_ends_one_connection(reactor: Any) -> None:
    """It is logged, and the others are read."""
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


def test_what_follows_after_others(reactor: Any) -> None:
    """It waits only if several sockets are ready."""
    done: list[str] = []
    clients = [connect(reactor) for _ in range(2)]
    for receiver, client in clients:
        receiver.then = lambda: (
            after_others(lambda: done.append("sent")),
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


def test_calls_in_their_order(reactor: Any) -> None:
    """Sockets are served before each call, so that the next turn has all input."""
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


def test_calls_do_not_wait(reactor: Any) -> None:
    """The reactor wakes for them, each time, and goes on after one that fails."""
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


def test_one_ends_another(reactor: Any) -> None:
    """A connection that another one has closed in the same step is not read."""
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


def test_turns(reactor: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a step takes too long, the next begins with other nodes and the rest."""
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
        """Let all clients ask, and one step pass."""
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


def test_other_reactors(reactor: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another reactor, or version of Twisted, goes on as it is."""
    other = SelectReactor()
    install_epoll_loop(other)
    assert "doIteration" not in vars(other)
    monkeypatch.setattr("hraftd.common.reactor_patches._PRIVATE", ("_renamed",))
    del reactor.doIteration, reactor.soon
    install_epoll_loop(reactor)
    assert "doIteration" not in vars(reactor)

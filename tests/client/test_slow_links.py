"""A transfer that makes progress is not abandoned, unless it cannot end in time."""

from __future__ import annotations

import socket
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import LoopingCall
from twisted.test.iosim import FakeTransport

from hraftd.client.sockets import Connection
from tests.client import A, B, World, done, found
from tests.client.memory_sockets import MemorySocket, SocketClock

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.usefixtures("both_transports")

VALUE = "x" * 600_000

#: What the sender's system accepts before it makes the sender wait, in bytes.
BUFFER = 128_000


class SlowLink:
    """Limits the speed of the connections to A, in both directions."""

    def __init__(self, world: World, patch: pytest.MonkeyPatch, rate: int) -> None:
        #: In bytes per second.
        self.rate = rate
        self._world = world
        self._allowance: dict[FakeTransport, int] = {}
        link, get_output = self, FakeTransport.getOutBuffer

        def output(transport: FakeTransport) -> bytes | None:
            return link._pass_on(transport, get_output)

        def write(transport: FakeTransport, data: bytes) -> None:
            transport.stream.append(data)
            if transport.producer is not None and queued(transport) >= BUFFER:
                transport.producer.pauseProducing()

        def send(sock: MemorySocket, data: bytes) -> int:
            room = BUFFER - queued(sock.transport)
            if room <= 0:
                raise BlockingIOError
            sock.transport.write(bytes(data[:room]))
            return len(data[:room])

        def add_writer(clock: SocketClock, writer: Any) -> None:
            clock.callLater(0.01, writer.doWrite)

        patch.setattr(FakeTransport, "getOutBuffer", output)
        patch.setattr(FakeTransport, "write", write)
        patch.setattr(MemorySocket, "send", send)
        patch.setattr(SocketClock, "addWriter", add_writer, raising=False)
        patch.setattr(SocketClock, "removeWriter", lambda *_: None, raising=False)
        ticking = LoopingCall(self._allowance.clear)
        ticking.clock = world.clock
        ticking.start(0.1)

    def _pass_on(
        self, transport: FakeTransport, get_output: Callable[..., bytes | None]
    ) -> bytes | None:
        data = get_output(transport) or b""
        ends = [
            (pump.clientIO, pump.serverIO)
            for pump in self._world.network._pumps
            if pump.server in self._world[A].connections
        ]
        if any(transport in pair for pair in ends):
            allowed = self._allowance.get(transport, self.rate // 10)
            data, rest = data[:allowed], data[allowed:]
            self._allowance[transport] = allowed - len(data)
            transport.stream = [rest] if rest else []
        if transport.producer is not None and queued(transport) < BUFFER:
            transport.producer.resumeProducing()
        return data or None


def queued(transport: FakeTransport) -> int:
    return sum(map(len, transport.stream))


def transfer(world: World, direction: str) -> Any:
    """Start a call. The index in its result tells whether A (1) or B (2) served it."""
    for index, address in enumerate((A, B), 1):
        is_upload = direction == "upload"
        world[address].otherwise = (
            done(index) if is_upload else found("k", VALUE, index)
        )
    if direction == "upload":
        return world.client.set("k", VALUE)
    return world.client.get("k").addCallback(lambda value: value.index)


both_directions = pytest.mark.parametrize("direction", ["upload", "download"])


@both_directions
@pytest.mark.parametrize("nodes", [[A], [A, B]], ids=["one node", "two nodes"])
def test_slow_transfer_succeeds_on_its_first_connection(
    monkeypatch: pytest.MonkeyPatch, direction: str, nodes: list[str]
) -> None:
    world = World(*nodes)
    SlowLink(world, monkeypatch, 100_000)
    assert world.result_of(transfer(world, direction)) == 1
    assert len(world[A].connections) == 1
    assert world.clock.seconds() > 5.5


@both_directions
def test_transfer_that_cannot_end_in_time_moves_to_another_node(
    monkeypatch: pytest.MonkeyPatch, direction: str
) -> None:
    world = World(A, B)
    SlowLink(world, monkeypatch, 25_000)
    assert world.result_of(transfer(world, direction)) == 2


def test_upload_that_stalls_moves_to_another_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World(A, B)
    link = SlowLink(world, monkeypatch, 100_000)
    writing = transfer(world, "upload")
    world.pass_time(1)
    link.rate = 0
    assert world.result_of(writing, 3) == 2


@pytest.mark.skipif(not hasattr(socket, "TCP_NOTSENT_LOWAT"), reason="needs the option")
def test_system_does_not_hide_a_whole_upload_in_its_buffers() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        sock = socket.create_connection(server.getsockname())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, len(VALUE))
        sock.setblocking(False)
        with closing(Connection(sock, "a:1", lambda: 0.0)) as connection:
            connection.write(VALUE.encode())
            connection._send()
            assert connection.unsent_bytes > len(VALUE) / 2

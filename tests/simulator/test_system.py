"""The simulated sockets behave like real ones: each scenario runs on both kinds."""

import select
import socket
import struct
import sys
from contextlib import ExitStack, closing, suppress
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.simulator.whole.system.network import Network
from hraftd.simulator.whole.system.program import Program
from hraftd.simulator.whole.system.sockets import READABLE, WRITABLE, Endpoint, Socket
from hraftd.testing.testbed.clock import World

if TYPE_CHECKING:
    from collections.abc import Iterator

LOCALHOST = "127.0.0.1"
DATA = Random(0).randbytes(30_000)


class RealSystem:
    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._port = self._own(socket.create_server((LOCALHOST, 0)))
        self.address = self._port.getsockname()

    def _own(self, sock: socket.socket) -> socket.socket:
        sock.setblocking(False)
        return self._stack.enter_context(closing(sock))

    def new_socket(self) -> socket.socket:
        return self._own(socket.socket())

    def accept(self) -> socket.socket:
        self.wait(self._port, READABLE)
        return self._own(self._port.accept()[0])

    def wait(self, sock: socket.socket, event: int) -> None:
        reads, writes = ([sock], []) if event == READABLE else ([], [sock])
        assert any(select.select(reads, writes, [sock], 60))


class SimulatedSystem:
    def __init__(self) -> None:
        self._world = World()
        self.network = Network(self._world, Random(0), fragmentation=0.9)
        self._program = Program(self.network, "test", LOCALHOST, lambda: None)
        self._port = Endpoint(self._program)
        self._port.listen()
        self.address = self._port.local

    def new_socket(self) -> Socket:
        return Socket(Endpoint(self._program))

    def accept(self) -> Socket:
        self._world.run_until(self._world.now + 1)
        return Socket(self._port.accept())

    def wait(self, sock: Socket, event: int) -> None:
        deadline = self._world.now + 1
        while not self._program.endpoints[sock.fileno()].events() & event:
            assert self._world.now < deadline
            self._world.run_until(self._world.now + 0.0001)


@pytest.fixture(params=["real", "simulated"])
def system(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "real" and sys.platform != "linux":
        pytest.skip("the simulator imitates Linux")
    with ExitStack() as stack:
        yield RealSystem(stack) if request.param == "real" else SimulatedSystem()


def connect(system: Any) -> tuple[Any, Any]:
    """Return the client's and the server's socket of a new connection."""
    client = system.new_socket()
    client.connect_ex(system.address)
    server = system.accept()
    system.wait(client, WRITABLE)
    return client, server


def read(system: Any, sock: Any, size: int) -> bytes:
    """Read ``size`` bytes, or fewer if the stream ends."""
    data = bytearray()
    while len(data) < size:
        system.wait(sock, READABLE)
        if not (piece := sock.recv(size - len(data))):
            break
        data += piece
    return bytes(data)


def test_connection_to_a_port_without_a_listener_is_refused(system: Any) -> None:
    with socket.socket() as reserved:
        reserved.bind((LOCALHOST, 0))
        client = system.new_socket()
        client.connect_ex(reserved.getsockname())
        system.wait(client, WRITABLE)
    number = client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    assert isinstance(OSError(number, ""), ConnectionRefusedError)


def test_data_arrives_in_order_and_can_be_read_in_any_pieces(system: Any) -> None:
    client, server = connect(system)
    with pytest.raises(BlockingIOError):
        server.recv(1)
    assert client.send(DATA[:100]) + client.send(DATA[100:]) == len(DATA)
    pieces = [read(system, server, size) for size in (1, 999, len(DATA) - 1000)]
    assert b"".join(pieces) == DATA


def test_sender_is_blocked_until_the_receiver_reads(system: Any) -> None:
    client, server = connect(system)
    sent = bytearray()
    with suppress(BlockingIOError):
        while True:
            sent += DATA[: client.send(DATA)]
            assert len(sent) < 100 << 20
    assert read(system, server, len(sent)) == sent
    system.wait(client, WRITABLE)
    assert client.send(b"more") == 4


def test_half_closed_connection_still_carries_the_response(system: Any) -> None:
    client, server = connect(system)
    client.send(b"request")
    client.shutdown(socket.SHUT_WR)
    with pytest.raises(BrokenPipeError):
        client.send(b"more")
    assert read(system, server, 100) == b"request"
    server.send(b"response")
    server.close()
    assert read(system, client, 100) == b"response"


def test_abort_resets_the_connection(system: Any) -> None:
    client, server = connect(system)
    linger = struct.pack("ii", 1, 0)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    client.close()
    with pytest.raises(ConnectionResetError):
        read(system, server, 1)


def test_closing_with_unread_data_resets_the_connection(system: Any) -> None:
    client, server = connect(system)
    client.send(b"x")
    system.wait(server, READABLE)
    server.close()
    with pytest.raises(ConnectionResetError):
        read(system, client, 1)


def test_only_later_writes_to_a_closed_peer_fail(system: Any) -> None:
    client, server = connect(system)
    server.close()
    assert read(system, client, 1) == b""
    assert client.send(b"x") == 1

    def keep_writing() -> None:
        # A full buffer makes this wait for the peer's reset.
        for _ in range(10_000):
            system.wait(client, WRITABLE)
            client.send(DATA)

    with pytest.raises(ConnectionError):
        keep_writing()


def test_slow_link_takes_as_long_as_its_rate_requires() -> None:
    system = SimulatedSystem()
    client, server = connect(system)
    system.network.rates[LOCALHOST, LOCALHOST] = len(DATA) / 3
    began = system.network.world.now
    client.send(DATA)
    assert read(system, server, len(DATA)) == DATA
    assert system.network.world.now - began == pytest.approx(3, abs=0.01)

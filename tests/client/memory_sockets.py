"""Runs the socket transport on the in-memory network, with a fake clock."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock

from hraftd.client.connections import MAX_ANSWER_BYTES, Connections
from hraftd.client.connector import ascii_address
from hraftd.client.socket_transport import SocketTransport
from hraftd.client.sockets import Connection

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.web import Network


class MemorySocket(Protocol):
    """A non-blocking socket whose buffers have no limit."""

    def __init__(self) -> None:
        self.reader: Any = None
        self._arrived = b""
        self._is_lost = False

    def dataReceived(self, data: bytes) -> None:
        self._arrived += data
        self._notify()

    def connectionLost(self, reason: object = None) -> None:
        self._is_lost = True
        self._notify()

    def _notify(self) -> None:
        if self.reader is not None:
            self.reader.doRead()

    def fileno(self) -> MemorySocket:
        """Return the socket itself, by which :class:`SocketClock` finds it."""
        return self

    def setsockopt(self, *_: object) -> None:
        """Do nothing."""

    def send(self, data: bytes) -> int:
        self.transport.write(bytes(data))
        return len(data)

    def recv(self, size: int) -> bytes:
        if not (self._arrived or self._is_lost):
            raise BlockingIOError
        data, self._arrived = self._arrived, b""
        return data

    def close(self) -> None:
        self.transport.loseConnection()


class SocketClock(Clock):
    """A clock that can wait for a :class:`MemorySocket`, as a reactor would."""

    def addReader(self, reader: Any) -> None:
        reader.fileno().reader = reader

    def removeReader(self, reader: Any) -> None:
        reader.fileno().reader = None

    def callFromThread(self, function: Callable[[], object]) -> None:
        function()


def use_memory_sockets(
    connections: Connections, network: Network, max_answer_bytes: int = MAX_ANSWER_BYTES
) -> None:
    """Make ordinary requests with the socket transport. Streams keep their agent."""

    async def connect(address: str, peer: object) -> Connection:
        node = ascii_address(address)
        factory = Factory.forProtocol(MemorySocket)
        sock = await network.connect(f"{node.host}:{node.port}", factory)
        return Connection(sock, str(node), network.clock.seconds)

    transport = SocketTransport(
        network.clock, connect, connections._new_peer, None, max_answer_bytes
    )
    connections._sockets = transport

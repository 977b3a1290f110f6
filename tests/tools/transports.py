"""A Twisted transport on a real socket, whose reactor is played by the test."""

import socket
from typing import TYPE_CHECKING

from twisted.internet.task import Clock
from twisted.internet.tcp import Connection

if TYPE_CHECKING:
    from twisted.internet.protocol import Protocol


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
    """A Twisted transport on a real socket; the test plays the reactor."""

    def __init__(self, protocol: Protocol) -> None:
        self.reactor = Watched()
        mine, self.client = socket.socketpair()
        for end in (mine, self.client):
            end.setblocking(False)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 14)
        self.transport = Connection(mine, protocol, self.reactor)
        self.transport.connected = True
        # A listening port would set this on its connections, for their log lines.
        self.transport.logstr = "test"
        self.received = b""

    @property
    def waits(self) -> bool:
        return self.transport in self.reactor.writers

    @property
    def reads(self) -> bool:
        """Whether the transport is reading."""
        return self.transport in self.reactor.readers

    @property
    def buffered(self) -> int:
        """The number of bytes waiting in the transport's buffer."""
        transport = self.transport
        return len(transport.dataBuffer) - transport.offset + transport._tempDataLen

    def read(self) -> bytes:
        """Read everything in the socket at the client's end."""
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
        """Read at the client's end until the transport has nothing left to send."""
        for _ in range(100_000):
            self.read()
            if not self.waits:
                return self.received
            self.transport.doWrite()
        raise AssertionError("it never ends")

    def close(self) -> None:
        self.client.close()
        self.transport.socket.close()

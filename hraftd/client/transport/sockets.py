"""
A TCP connection that is not tied to an event loop.

The socket is non-blocking, and each request supplies the
:class:`~hraftd.client.transport.waiters.Waiter` that waits on it. The same connection
can therefore be used by a thread, then by an asyncio task, then by the reactor,
although by only one of them at a time.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.internet.protocol import Factory, Protocol

from hraftd.client.transport.attempt_timeout import INSTANT_SEND_BYTES
from hraftd.client.transport.suspects import Peer
from hraftd.client.transport.transport_errors import DeadlinePassed

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IStreamClientEndpoint

    from hraftd.client.transport.waiters import Waiter

#: Bytes to read at a time.
READ_BYTES = 64 * 1024

#: After this many bytes a request stops reading, to check its deadline and to let other
#: tasks run.
MAX_BYTES_PER_WAIT = 1 << 20

#: How many bytes of a large request may wait in the system's buffer. By default it
#: takes megabytes at once, and a slow upload then looks like a silent node.
_MAX_QUEUED_BYTES = 64 * 1024

#: The longest single wait in seconds. A timeout may be too large for ``poll``.
_LONGEST_WAIT = 60.0

#: A ``struct linger`` that is turned on, with a time of zero.
_NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


async def open_socket(endpoint: IStreamClientEndpoint) -> socket.socket:
    """Connect to a TCP endpoint, and return the socket, detached from the reactor."""
    protocol: Any = await endpoint.connect(Factory.forProtocol(Protocol))
    transport = protocol.transport
    transport.stopReading()
    transport.stopWriting()
    try:
        transport.setTcpNoDelay(True)
        handle: socket.socket = transport.getHandle()
        # The reactor decides what kind of socket this is; the simulator has its own.
        adopt = getattr(transport.reactor, "adopt_socket", type(handle))
        sock: socket.socket = adopt(fileno=handle.detach())
    finally:
        # Once the descriptor is detached, this only ends Twisted's bookkeeping.
        transport.abortConnection()
    sock.setblocking(False)
    return sock


class Connection:
    """
    A byte stream to one node.

    :ivar host: the value of the ``Host`` header for its requests.
    :ivar peer: records how the IP address at its far end behaves.
    :ivar sent_at: when the system last accepted bytes for sending.
    :ivar is_reused: whether it has carried a request before.
    """

    def __init__(
        self, sock: socket.socket, host: str, seconds: Callable[[], float]
    ) -> None:
        """
        Take ownership of a socket.

        :param seconds: a function that returns the current time, for checking
            deadlines.
        """
        self._socket = sock
        self._seconds = seconds
        self._unsent = bytearray()
        self._can_send = True
        self._read_at = -inf
        self._group: set[int] = set()
        self.host = host
        self.peer = Peer()
        self.sent_at = 0.0
        self.is_reused = False

    @property
    def unsent_bytes(self) -> int:
        """The number of queued bytes that the system has not accepted yet."""
        return len(self._unsent)

    def join(self, group: set[int]) -> None:
        """Keep this connection's ``id`` in a set, until it is closed."""
        self._group = group
        group.add(id(self))

    def close(self) -> None:
        """
        Close the socket.

        This does not call ``shutdown``, because a forked process may share the socket.
        """
        self._group.discard(id(self))
        self._socket.close()

    def discard_on_close(self) -> None:
        """
        Make :meth:`close` reset the connection, and discard data not yet delivered.

        Otherwise the system keeps sending it for a minute or more.
        """
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)

    def __del__(self) -> None:
        """
        Close the socket on garbage collection.

        This is needed when a request is cancelled just as its connection is opened.
        """
        self.close()

    def is_idle(self) -> bool:
        """Return whether the connection is open, with nothing left to send or read."""
        if self._unsent:
            return False
        return self._read() is None

    def write(self, data: bytes) -> None:
        """Queue bytes for :meth:`receive` to send."""
        self._unsent += data
        if len(data) > INSTANT_SEND_BYTES and hasattr(socket, "TCP_NOTSENT_LOWAT"):
            with suppress(OSError):
                self._socket.setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _MAX_QUEUED_BYTES
                )

    def flush(self) -> None:
        """Send as many queued bytes as the system accepts without waiting."""
        self._send()

    async def receive(self, waiter: Waiter, deadline: float) -> bytes:
        """
        Wait for bytes from the node, and meanwhile send what is queued.

        Reading and sending are interleaved because a node may reject a large request
        before it has read all of it.

        :return: ``b""`` if the connection is closed or broken.
        :raises DeadlinePassed: if nothing has arrived by the deadline.
        """
        # If the caller was blocked or suspended, the response may have arrived long
        # ago. So the deadline has passed only once a read has begun after it.
        while self._read_at < deadline:
            sending = self._send()
            wait = min(max(deadline - self._seconds(), 0.0), _LONGEST_WAIT)
            await waiter.wait_for_socket(self._socket, wait, sending=sending)
            self._read_at = self._seconds()
            if (data := self._read_available()) is not None:
                return data
        raise DeadlinePassed

    def _send(self) -> bool:
        """Send as much queued data as possible, and return whether any remains."""
        if not (self._unsent and self._can_send):
            return False
        try:
            del self._unsent[: self._socket.send(self._unsent)]
            self.sent_at = self._seconds()
        except BlockingIOError:
            pass
        except OSError as error:
            _raise_if_foreign(error)
            # Keep reading: the node may have answered before it closed the connection.
            self._can_send = False
            return False
        return bool(self._unsent)

    def _read_available(self) -> bytes | None:
        """
        Like :meth:`_read`, but keep reading until no more data is available.

        Each wait for the socket takes one iteration of the caller's event loop. On a
        busy loop, reading only once per iteration would make a large response time out.
        """
        chunks = []
        size = 0
        while size < MAX_BYTES_PER_WAIT and (chunk := self._read()):
            chunks.append(chunk)
            size += len(chunk)
        # If end-of-file follows some data, the next call sees it again.
        return b"".join(chunks) if chunks else chunk

    def _read(self) -> bytes | None:
        """Return the available bytes, ``None`` if there are none, ``b""`` at EOF."""
        try:
            return self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return None
        except OSError as error:
            _raise_if_foreign(error)
            return b""


def _raise_if_foreign(error: OSError) -> None:
    """Re-raise an error that came from a signal handler, such as an alarm timeout."""
    if error.errno is None:
        raise error

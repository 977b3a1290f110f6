"""TLS connections that are not tied to an event loop; used only by secure clients."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from hraftd.client.transport.sockets import READ_BYTES, Connection
from hraftd.security.tls import ClosedByServer, NotEncrypted

if TYPE_CHECKING:
    from collections.abc import Callable
    from socket import socket

    from hraftd.client.transport.waiters import Waiter

#: How a TLS server's first record begins: it is a handshake message or an alert.
_FIRST_BYTES = (b"\x16", b"\x15")


class TlsConnection(Connection):
    """An encrypted byte stream to one node. Await :meth:`handshake` first."""

    def __init__(
        self,
        sock: socket,
        host: str,
        seconds: Callable[[], float],
        context: ssl.SSLContext,
        server_name: str,
    ) -> None:
        """
        Take ownership of a socket.

        :param server_name: the name that the node's certificate must have.
        """
        super().__init__(sock, host, seconds)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=server_name
        )

    async def handshake(self, waiter: Waiter, deadline: float) -> None:
        """
        Perform the TLS handshake, verifying the node's certificate.

        :raises ssl.SSLError: if the node is not trusted, or does not speak TLS.
        :raises DeadlinePassed: if it takes too long.
        """
        has_replied = False
        while not self._advance_handshake():
            records = await self._exchange_records(waiter, deadline)
            if not records:
                raise ClosedByServer
            if not (has_replied or records.startswith(_FIRST_BYTES)):
                raise NotEncrypted
            has_replied = True

    def _advance_handshake(self) -> bool:
        """Continue the handshake without blocking; return whether it is complete."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError:
            # Send the alert, so that the node can log why it was refused.
            self.flush()
            raise
        return True

    def is_idle(self) -> bool:
        """See :meth:`Connection.is_idle`."""
        if self._incoming.pending or self._tls.pending():
            return False
        return super().is_idle()

    def write(self, data: bytes) -> None:
        """See :meth:`Connection.write`."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]

    def flush(self) -> None:
        """See :meth:`Connection.flush`."""
        super().write(self._outgoing.read())
        self._send()

    async def receive(self, waiter: Waiter, deadline: float) -> bytes:
        """
        See :meth:`Connection.receive`.

        Closing without a TLS ``close_notify`` counts as an ordinary end of the stream,
        since HTTP detects a truncated response by itself.

        :raises ssl.SSLError: if a record is damaged, or is an alert.
        """
        while True:
            try:
                return self._tls.read(READ_BYTES)
            except ssl.SSLWantReadError:
                pass
            if not await self._exchange_records(waiter, deadline):
                return b""

    async def _exchange_records(self, waiter: Waiter, deadline: float) -> bytes:
        """
        Send any pending TLS records, and wait for data from the node.

        :return: the raw bytes received, which are also passed to the TLS layer.
        """
        super().write(self._outgoing.read())
        records = await super().receive(waiter, deadline)
        self._incoming.write(records)
        return records

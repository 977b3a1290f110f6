"""A load balancer, through which a client's requests reach different nodes."""

from __future__ import annotations

import re
from contextlib import closing
from typing import TYPE_CHECKING, Any

from twisted.internet.protocol import Factory, Protocol

from hraftd.simulator.whole.users.connection import Connection

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.user import User

_PORT = 7000

_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


class Balancer(Factory):
    """
    Passes each request to a random member. It does not support streams.

    Followers are asked to forward writes, so that the client never learns the leader's
    address, and cannot go there directly.
    """

    noisy = False

    def __init__(self, user: User) -> None:
        self._user = user
        self._port = user.reactor.listenTCP(_PORT, self)
        self.address = f"{user.reactor.program.host}:{_PORT}"

    def buildProtocol(self, addr: object) -> Protocol:
        return _Relay(self._user)

    def close(self) -> None:
        self._port.stopListening()


class _Relay(Protocol):
    """Relays one request, and then closes its connection."""

    transport: Any

    def __init__(self, user: User) -> None:
        self._user = user
        self._received = b""

    def dataReceived(self, data: bytes) -> None:
        self._received += data
        head, end, body = self._received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if end and len(body) >= (int(length[1]) if length else 0):
            self._user.start(f"balancer for {self.transport.getPeer()}", self._relay())

    async def _relay(self) -> None:
        method, target, rest = self._received.split(b" ", 2)
        if method != b"GET" and b"forward=" not in target:
            target += b"&forward=true" if b"?" in target else b"?forward=true"
        response = None
        if connection := await Connection.open(self._user):
            with closing(connection):
                response = await connection.send(b" ".join((method, target, rest)))
        if response is not None:
            headers = {**response.headers, "connection": "close"}
            headers.pop("transfer-encoding", None)
            headers["content-length"] = str(len(response.body))
            lines = [
                f"HTTP/1.1 {response.status} Any",
                *map(": ".join, headers.items()),
            ]
            self.transport.write("\r\n".join(lines).encode() + b"\r\n\r\n")
            self.transport.write(response.body)
        self.transport.loseConnection()

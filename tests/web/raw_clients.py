"""Clients that control every read and write, and parse responses with h11."""

import ssl
from contextlib import suppress
from functools import cache

import h11
from twisted.internet.task import Clock

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate
from hraftd.security.tls import TlsFactory
from hraftd.simulator.whole.system.sockets import Endpoint
from tests.tools.network import LOCALHOST, Network
from tests.tools.sites import build_site
from tests.web import OneNode

LARGE = "x" * 400_000


@cache
def _contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    authority, key = new_authority()
    certificate = new_certificate(authority, key, ["localhost"]).pem
    return contexts.for_http(certificate), contexts.for_clients(authority)


class Served:
    """A node on the test network, with the keys ``large`` and ``small``."""

    def __init__(self, *, fast_path: bool, tls: bool) -> None:
        clock = Clock()
        self.tls, self.node, self.network = tls, OneNode(clock), Network(clock)
        self.network.tcp.window = 50_000
        self.node.server.propose(encode_command(Set((("large", LARGE), ("small", "")))))
        self.site = build_site(
            self.node.gateway,
            self.node.server,
            clock,
            fast_path=fast_path,
        )
        secured = TlsFactory(self.site, lambda: _contexts()[0])
        self.network.sites["localhost:80"] = secured if tls else self.site
        self.network.advance(0.1)


class RawClient:
    """
    One connection.

    :ivar has_ended: whether the node has closed its direction in an orderly way.
    """

    def __init__(self, served: Served) -> None:
        self.socket = Endpoint(served.network.reactor.program)
        self.socket.connect((LOCALHOST, 80))
        served.network.settle()
        self.received = self._unsent = b""
        self.has_ended = False
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = None
        if served.tls:
            self._tls = _contexts()[1].wrap_bio(
                self._incoming, self._outgoing, server_hostname="localhost"
            )
            for _ in range(2):
                with suppress(ssl.SSLWantReadError):
                    self._tls.do_handshake()
                self.socket.send(self._outgoing.read())
                served.network.settle(0, 0)
                self.read()

    @property
    def is_reset(self) -> bool:
        return bool(self.socket.error)

    def send(self, data: bytes = b"") -> None:
        """Queue data, and send as much of the queue as the socket takes."""
        if self._tls is not None and data:
            self._tls.write(data)
            data = self._outgoing.read()
        self._unsent += data
        with suppress(OSError):
            self._unsent = self._unsent[self.socket.send(self._unsent) :]

    def read(self, size: int = 1 << 20) -> None:
        """Read up to ``size`` bytes. As on Windows, a reset destroys unread data."""
        if self.is_reset:
            return
        with suppress(BlockingIOError):
            data = self.socket.receive(size)
            self.has_ended = not data
            if self._tls is None:
                self.received += data
                return
            self._incoming.write(data)
            with suppress(ssl.SSLWantReadError):
                while self._tls.version() and (text := self._tls.read(1 << 14)):
                    self.received += text

    def responses(self) -> list[tuple[h11.Response, bytes]]:
        """Return the responses that have arrived in full, with their bodies."""
        found, rest = [], self.received
        while rest:
            parser = h11.Connection(h11.CLIENT)
            parser.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
            parser.receive_data(rest)
            head, body = parser.next_event(), b""
            while isinstance(event := parser.next_event(), h11.Data):
                body += event.data
            if not isinstance(event, h11.EndOfMessage):
                break
            found.append((head, body))
            rest = parser.trailing_data[0]
        return found

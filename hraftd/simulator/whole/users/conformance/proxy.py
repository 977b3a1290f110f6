"""A reverse proxy with the quirks that the manual says the client survives."""

from __future__ import annotations

import re
from posixpath import normpath
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote

from twisted.internet.protocol import Factory, Protocol

from hraftd.simulator.whole.users.connection import Connection

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.rounds import Round

#: What the proxy may answer by itself, although it may have passed the request on.
_ERRORS = (
    (502, b"<html><head><title>502</title></head>Bad Gateway</html>"),
    (503, b'{"error": "no healthy upstream"}'),
    (504, b""),
)

#: The same for a request that it has not passed on.
_REJECTIONS = (408, b""), (429, b"slow down"), (421, b"{}")

_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


class Proxy(Factory):
    """
    Passes each request to any node, for as long as a round lasts.

    :ivar refusal: if set, the status with which it answers every request.
    """

    noisy = False

    def __init__(self, round_: Round, path: str) -> None:
        self.round = round_
        self.path = path
        self.etag = round_.one_of('"{}"', 'W/"{}"', '"{}-gzip"', None)
        self.server = round_.one_of("hraftd", "nginx")
        self.refusal: int | None = None
        self.has_just_failed = False
        user = round_.user
        number = 8000 + round_.number
        port = user.reactor.listenTCP(number, self)
        round_.resources.callback(port.stopListening)
        self.url = f"http://{user.reactor.program.host}:{number}{path}"

    def buildProtocol(self, addr: object) -> Protocol:
        return _Relay(self)


class _Relay(Protocol):
    transport: Any

    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy
        self._round = proxy.round
        self._received = b""

    def connectionMade(self) -> None:
        self._round.resources.callback(self.transport.abortConnection)

    def dataReceived(self, data: bytes) -> None:
        self._received += data
        head, end, body = self._received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if end and len(body) >= (int(length[1]) if length else 0):
            request, self._received = self._received, b""
            self._round.spawn(self._relay(request))

    async def _relay(self, request: bytes) -> None:
        proxy = self._proxy
        round_ = self._round
        fails = proxy.has_just_failed = not proxy.has_just_failed and round_.chance(
            0.15
        )
        method, target, rest = request.split(b" ", 2)
        path = proxy.path.encode()
        round_.require(target.startswith(path + b"/"), f"{target!r} lacks {path!r}")
        if proxy.refusal is not None:
            self._respond(proxy.refusal, {"location": "https://elsewhere.test"}, b"No")
            return
        if fails and round_.chance(0.3):
            status, body = round_.one_of(*_REJECTIONS)
            self._respond(status, {}, body)
            return
        route, mark, query = target[len(path) :].decode().partition("?")
        # Like nginx, it decodes the path, merges slashes and resolves dots.
        target = f"{quote(normpath(unquote(route)))}{mark}{query}".encode()
        response = None
        if connection := await Connection.open(round_.user):
            round_.resources.callback(connection.close)
            response = await connection.send(b" ".join((method, target, rest)))
            connection.close()
        if response is None or fails:
            status, body = round_.one_of(*_ERRORS)
            self._respond(status, {}, body)
            return
        headers = dict(response.headers)
        for name in ("content-length", "transfer-encoding", "connection"):
            headers.pop(name, None)
        if (tag := headers.pop("etag", None)) and proxy.etag:
            headers["etag"] = proxy.etag.format(tag.strip('"'))
        self._respond(
            response.status, headers | {"server": proxy.server}, response.body
        )

    def _respond(self, status: int, headers: dict[str, str], body: bytes) -> None:
        round_ = self._round
        framing = round_.one_of("length", "length", "chunks", "close")
        if framing == "length":
            headers["content-length"] = str(len(body))
        elif framing == "chunks":
            headers["transfer-encoding"] = "chunked"
            chunks = filter(None, (body[:7], body[7:]))
            body = b"".join(b"%x;a=b\r\n%b\r\n" % (len(one), one) for one in chunks)
            body += round_.one_of(b"0\r\n\r\n", b"0\r\nA-Trailer: 1\r\n\r\n")
        else:
            headers["connection"] = "close"
        lines = [f"HTTP/1.1 {status} Whatever", *map(": ".join, headers.items())]
        self.transport.write("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
        if framing == "close":
            self.transport.loseConnection()

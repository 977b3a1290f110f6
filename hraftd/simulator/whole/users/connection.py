"""A plain HTTP/1.1 connection to one node, on which requests can be pipelined."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet.defer import Deferred, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.internet.protocol import Protocol

from hraftd.client.responses import Reply
from hraftd.simulator.whole.machines import ALL_MEMBERS, HTTP_PORT

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping
    from random import Random

    from hraftd.client.messages.request import Request
    from hraftd.simulator.whole.users.user import User

#: Headers that change nothing, although two take a request off the node's fast path.
_HARMLESS = (
    "Cookie: a=b",
    "X-Forwarded-For: 192.0.2.1",
    "Content-Encoding: utf-8",
    "Content-Encoding: identity",
)

#: Seconds without a byte after which the connection is given up. A node responds within
#: ten seconds, and a watch sends something every fifteen.
_SILENCE = 12.0
_STREAM_SILENCE = 20.0


def encode(request: Request, rng: Random) -> bytes:
    """Encode a request in one of the ways that clients do."""
    lines = [f"{request.method} {request.target} HTTP/1.1"]
    lines.append(f"Host: {ALL_MEMBERS}:{HTTP_PORT}")
    lines += [f"{name}: {value}" for name, value in request.headers.items()]
    lines += rng.sample(_HARMLESS, rng.choice((0, 0, 1, 2)))
    body = request.body or b""
    if body and rng.random() < 0.1:
        lines.append("Transfer-Encoding: chunked")
        chunks = filter(None, (body[: len(body) // 2], body[len(body) // 2 :]))
        body = b"".join(b"%x\r\n%b\r\n" % (len(one), one) for one in (*chunks, b""))
    elif request.body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


@frozen
class Response(Reply):
    """A reply with its raw body."""

    body: bytes = b""


class Connection(Protocol):
    """
    Matches responses to requests by their order alone, as HTTP requires.

    :ivar on_chunk: if set, receives the chunks of a streamed response.
    """

    transport: Any
    on_chunk: Callable[[bytes], None] | None = None

    def __init__(self, user: User, host: str) -> None:
        self.host = host
        self.opened_at = user.now
        self.is_lost = False
        self._reactor = user.reactor
        self._buffer = bytearray()
        self._parser = self._parse()
        self._waiting: deque[Deferred[Response | None]] = deque()
        #: The method of each request whose response has not begun.
        self._methods: deque[bytes] = deque()
        self._timer: Any = None

    @classmethod
    async def open(cls, user: User, host: str | None = None) -> Connection | None:
        """Connect to a host or a random member; return ``None`` if that fails."""
        host = host or user.rng.choice(user.cluster.members).host
        endpoint = TCP4ClientEndpoint(user.reactor, host, HTTP_PORT, timeout=1)
        connection = cls(user, host)
        try:
            await connectProtocol(endpoint, connection)
        except ConnectError, ConnectingCancelledError:
            return None
        return connection

    def send(self, data: bytes) -> Deferred[Response | None]:
        """Send a request. The result is ``None`` if the connection is lost first."""
        if self.is_lost:
            return succeed(None)
        response: Deferred[Response | None] = Deferred(lambda _: self.close())
        self._waiting.append(response)
        self._methods.append(data[: data.find(b" ")])
        self.transport.write(data)
        if self._timer is None:
            self._restart_timer()
        return response

    def close(self) -> None:
        self.transport.abortConnection()

    def _restart_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if self._waiting:
            seconds = _SILENCE if self.on_chunk is None else _STREAM_SILENCE
            self._timer = self._reactor.callLater(seconds, self.close)

    def dataReceived(self, data: bytes) -> None:
        self._buffer += data
        next(self._parser)
        self._restart_timer()

    def connectionLost(self, reason: object = None) -> None:
        self.is_lost = True
        while self._waiting:
            if not (response := self._waiting.popleft()).called:
                response.callback(None)
        self._restart_timer()

    def _parse(self) -> Generator[None]:
        while True:
            status_line, *lines = (yield from self._until(b"\r\n\r\n")).split(b"\r\n")
            fields = (line.decode().partition(": ") for line in lines)
            headers = {name.lower(): value for name, _, value in fields}
            status = int(status_line.split()[1])
            if status == 100:
                continue
            if self._methods.popleft() == b"HEAD" or status in (204, 304):
                body = b""
            elif "content-length" in headers:
                body = yield from self._take(int(headers["content-length"]))
            else:
                body = yield from self._chunks()
            reply = Reply.read(status, headers, body)
            response = Response(status, headers, reply.content, reply.excerpt, body)
            self._waiting.popleft().callback(response)

    def _chunks(self) -> Generator[None, None, bytes]:
        body = b""
        while size := int((yield from self._until(b"\r\n")), 16):
            chunk = (yield from self._take(size + 2))[:size]
            if self.on_chunk is None:
                body += chunk
            else:
                self.on_chunk(chunk)
        yield from self._take(2)
        return body

    def _until(self, end: bytes) -> Generator[None, None, bytes]:
        while (position := self._buffer.find(end)) < 0:
            yield
        return (yield from self._take(position + len(end)))[:position]

    def _take(self, size: int) -> Generator[None, None, bytes]:
        while len(self._buffer) < size:
            yield
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data


async def request_once(user: User, request: Request) -> Mapping[str, Any] | None:
    """Send one request to any node, and return the response's JSON if it succeeds."""
    connection = await Connection.open(user)
    if connection is None:
        return None
    reply = await connection.send(encode(request, user.rng))
    connection.close()
    user.say(user.name, f"{request.path} {request.body!r}: {reply and reply.content}")
    return reply.content if reply is not None and reply.status == 200 else None

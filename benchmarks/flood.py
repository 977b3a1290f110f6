"""
A load generator whose callers have deadlines, give up, and retry.

It offers several times what a cluster can do, on the same few cores, so each call must
cost far less than in a real client. It therefore speaks just enough of gRPC and HTTP,
and has no task or timer for a call.
"""

from __future__ import annotations

import asyncio
import heapq
import re
import socket
import ssl
import time
from collections import OrderedDict, deque
from itertools import count
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["Calls", "flood", "measure_capacity"]

#: Seconds for which a caller waits for each attempt, and before each of its retries.
DEADLINE = 2.0
BACKOFFS = (0.2, 0.4)

_TICK = 0.002

#: With TLS, at most this many attempts begin between two reads of the responses.
#: Callers that fell behind would otherwise only open connections, and never reuse one.
_MAX_TLS_ATTEMPTS = 32

# HTTP/2's frame types and flags.
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_WINDOW = 1 << 30

_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


@frozen
class Calls:
    """What a flood sends: gRPC messages of up to 16 kB, or whole HTTP requests."""

    #: They are sent in rotation.
    payloads: Sequence[bytes]
    grpc_method: str | None = None
    #: Whether HTTP connections use TLS.
    uses_tls: bool = False


@define(eq=False)
class _Attempt:
    job: int
    retries: int
    deadline: float
    #: Stops the attempt; ``None`` once it has ended.
    cancel: Callable[[], object] | None = None


def _cheap_tls() -> ssl.SSLContext:
    """Return a context whose handshakes cost the callers as little as possible."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ecdh_curve("prime256v1")
    return context


def _frame(kind: int, flags: int, stream: int, data: bytes = b"") -> bytes:
    return (len(data) << 16 | kind << 8 | flags).to_bytes(5) + stream.to_bytes(4) + data


def _literal(name: str, value: str, *, is_indexed: bool) -> bytes:
    parts = is_indexed << 6, len(name), name.encode(), len(value), value.encode()
    return b"%c%c%b%c%b" % parts


class _GrpcNode(asyncio.Protocol):
    """One connection, on which calls wait their turn if the window is used up."""

    def __init__(self, method: str, ended: Callable[[_Attempt, bool], None]) -> None:
        self._ended = ended
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": method,
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        timeout = _literal("grpc-timeout", f"{DEADLINE:.0f}S", is_indexed=False)
        literals = (_literal(*it, is_indexed=True) for it in fields.items())
        self._headers = b"".join(literals) + timeout
        # Later calls refer to the dynamic table, whose newest entry is number 62.
        indexes = (0x80 | 62 + it for it in reversed(range(len(fields))))
        self._indexed_headers = bytes(indexes) + timeout
        self._window, self._streams, self._input = 65535, count(1, 2), b""
        self._unsent: OrderedDict[_Attempt, bytes] = OrderedDict()
        self._open: dict[int, _Attempt] = {}
        self._with_data: set[int] = set()
        self._output = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            _frame(_SETTINGS, 0, 0, b"\0\4" + _WINDOW.to_bytes(4)),
            _frame(_WINDOW_UPDATE, 0, 0, _WINDOW.to_bytes(4)),
        ]

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def send(self, attempt: _Attempt, message: bytes) -> None:
        self._unsent[attempt] = len(message).to_bytes(5) + message
        attempt.cancel = lambda: self._unsent.pop(attempt)

    def flush(self) -> None:
        while self._unsent and self._window >= 1 << 14:
            attempt, data = self._unsent.popitem(last=False)
            stream = next(self._streams)
            self._open[stream] = attempt
            attempt.cancel = lambda stream=stream: self._reset(stream)
            self._output += (
                _frame(_HEADERS, _END_HEADERS, stream, self._headers),
                _frame(_DATA, _END_STREAM, stream, data),
            )
            self._headers = self._indexed_headers
            self._window -= len(data)
        output, self._output = self._output, []
        if not self._transport.is_closing():
            self._transport.write(b"".join(output))

    def _reset(self, stream: int) -> None:
        del self._open[stream]
        self._with_data.discard(stream)
        self._output.append(_frame(_RESET, 0, stream, (8).to_bytes(4)))

    def data_received(self, data: bytes) -> None:
        data, at, received = self._input + data, 0, 0
        while (end := at + 9 + int.from_bytes(data[at : at + 3])) <= len(data):
            kind, flags = data[at + 3], data[at + 4]
            stream = int.from_bytes(data[at + 5 : at + 9])
            if kind == _DATA:
                received += end - at - 9
                self._with_data.add(stream)
            elif kind == _RESET or (kind == _HEADERS and flags & _END_STREAM):
                has_succeeded = kind == _HEADERS and stream in self._with_data
                self._with_data.discard(stream)
                if attempt := self._open.pop(stream, None):
                    self._ended(attempt, has_succeeded)
            elif kind in (_SETTINGS, _PING) and not flags:
                echo = data[at + 9 : end] if kind == _PING else b""
                self._output.append(_frame(kind, _ACK, 0, echo))
            elif kind == _WINDOW_UPDATE and not stream:
                self._window += int.from_bytes(data[at + 9 : end])
            at = end
        self._input = data[at:]
        if received:
            self._output.append(_frame(_WINDOW_UPDATE, 0, 0, received.to_bytes(4)))
        self.flush()

    def close(self) -> None:
        self._transport.abort()


class _HttpConnection:
    """
    A connection that is kept for the next request, unless its caller gives up.

    Most carry one request, and asyncio's transports would cost more than the node's.
    """

    def __init__(self, node: _HttpNode) -> None:
        self._node, self._loop = node, asyncio.get_running_loop()
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.connect_ex(("127.0.0.1", node.port))
        self._needs_tls = node.tls is not None
        self._is_shaking_hands = False
        self._loop.add_reader(self._socket.fileno(), self._read)
        self._attempt: _Attempt | None = None

    def send(self, attempt: _Attempt, request: bytes) -> None:
        self._attempt, self._head, self._left = attempt, b"", None
        attempt.cancel = self.close
        self._unsent = request
        self._write()

    def _write(self) -> None:
        self._loop.remove_writer(self._socket.fileno())
        try:
            if self._needs_tls:
                self._start_tls()
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except ssl.SSLWantReadError:
            # The handshake continues when the node answers.
            self._is_shaking_hands = True
            return
        except OSError:
            # If the connection has failed, reading shows that.
            pass
        self._is_shaking_hands = False
        if self._unsent:
            self._loop.add_writer(self._socket.fileno(), self._write)

    def _start_tls(self) -> None:
        """Wrap the socket; raise ``OSError`` if it is not connected yet."""
        self._socket.getpeername()
        self._needs_tls = False
        tls = self._node.tls
        self._socket = tls.wrap_socket(self._socket, do_handshake_on_connect=False)

    def _read(self) -> None:
        if self._is_shaking_hands:
            self._write()
            return
        # TLS returns one record at a time.
        while self._read_once() and self._node.tls is not None:
            pass

    def _read_once(self) -> bool:
        """Read what has arrived of a response; return whether more may follow."""
        try:
            data = self._socket.recv(1 << 18)
        except ssl.SSLWantReadError, BlockingIOError:
            return False
        except OSError:
            data = b""
        if not data:
            self.close()
            self._end(has_succeeded=False)
            return False
        if self._left is None:
            self._head, found, data = (self._head + data).partition(b"\r\n\r\n")
            if not found or (length := _LENGTH.search(self._head)) is None:
                return True
            self._left = int(length[1])
        self._left -= len(data)
        if not self._left:
            self._node.idle[self] = None
            if self._loop.remove_writer(self._socket.fileno()):
                # It was refused before all of it had been sent.
                self.close()
            self._end(has_succeeded=self._head.startswith(b"HTTP/1.1 200"))
            return False
        return True

    def _end(self, *, has_succeeded: bool) -> None:
        attempt, self._attempt = self._attempt, None
        if attempt is not None:
            self._node.ended(attempt, has_succeeded)

    def close(self) -> None:
        self._node.idle.pop(self, None)
        self._loop.remove_reader(self._socket.fileno())
        self._loop.remove_writer(self._socket.fileno())
        self._socket.close()


@define(eq=False)
class _HttpNode:
    """The connections to one node, which has as many as there are open requests."""

    port: int
    ended: Callable[[_Attempt, bool], None]
    tls: ssl.SSLContext | None
    idle: dict[_HttpConnection, None] = field(factory=dict)

    def send(self, attempt: _Attempt, request: bytes) -> None:
        try:
            connection = self.idle.popitem()[0] if self.idle else _HttpConnection(self)
        except OSError:
            # This process has as many connections as the system allows.
            self.ended(attempt, False)
        else:
            connection.send(attempt, request)

    def flush(self) -> None:
        """Do nothing, because requests are sent at once."""

    def close(self) -> None:
        for connection in list(self.idle):
            connection.close()


@define(eq=False)
class _Callers:
    """Runs jobs until a given time, and counts those that have succeeded by then."""

    _calls: Calls
    _seconds: float
    #: Jobs start at this rate, and this many callers start one after another.
    _rate: float = 0.0
    _patient_callers: int = 0
    _nodes: list[_GrpcNode | _HttpNode] = field(factory=list)
    _started: int = 0
    _succeeded: int = 0
    #: All attempts by deadline, and a heap of the retries: when, which job, how often.
    _attempts: deque[_Attempt] = field(factory=deque)
    _retries: list[tuple[float, int, int]] = field(factory=list)

    async def run(self, ports: Sequence[int]) -> tuple[float, float]:
        """Return the successes and the jobs started, per second."""
        for port in ports:
            self._nodes.append(await self._connect(port))
        began = time.monotonic()
        for _ in range(self._patient_callers):
            self._start_job()
        while (now := time.monotonic()) < began + self._seconds:
            while self._attempts and self._attempts[0].deadline <= now:
                if (attempt := self._attempts.popleft()).cancel is not None:
                    attempt.cancel()
                    self._ended(attempt, False)
            is_behind = self._begin_attempts(now, (now - began) * self._rate)
            for node in self._nodes:
                node.flush()
            await asyncio.sleep(0 if is_behind else _TICK)
        for attempt in self._attempts:
            if attempt.cancel is not None:
                attempt.cancel()
        for node in self._nodes:
            node.close()
        return self._succeeded / self._seconds, self._started / self._seconds

    def _begin_attempts(self, now: float, jobs_due: float) -> bool:
        """Begin the retries and jobs that are due; return whether any are left."""
        for _ in range(_MAX_TLS_ATTEMPTS) if self._calls.uses_tls else count():
            if self._started < jobs_due:
                self._start_job()
            elif self._retries and self._retries[0][0] <= now:
                self._attempt(*heapq.heappop(self._retries)[1:])
            else:
                return False
        return True

    async def _connect(self, port: int) -> _GrpcNode | _HttpNode:
        if self._calls.grpc_method is None:
            tls = _cheap_tls() if self._calls.uses_tls else None
            return _HttpNode(port, self._ended, tls)
        node = _GrpcNode(self._calls.grpc_method, self._ended)
        loop = asyncio.get_running_loop()
        await loop.create_connection(lambda: node, "127.0.0.1", port)
        return node

    def _start_job(self) -> None:
        self._started += 1
        self._attempt(self._started, 0)

    def _attempt(self, job: int, retries: int) -> None:
        attempt = _Attempt(job, retries, time.monotonic() + DEADLINE)
        self._attempts.append(attempt)
        payloads, nodes = self._calls.payloads, self._nodes
        nodes[(job + retries) % len(nodes)].send(attempt, payloads[job % len(payloads)])

    def _ended(self, attempt: _Attempt, has_succeeded: bool) -> None:
        attempt.cancel = None
        self._succeeded += has_succeeded
        if self._patient_callers:
            self._start_job()
        elif not has_succeeded and attempt.retries < len(BACKOFFS):
            due = time.monotonic() + BACKOFFS[attempt.retries]
            heapq.heappush(self._retries, (due, attempt.job, attempt.retries + 1))


def measure_capacity(
    ports: Sequence[int], calls: Calls, callers: int, seconds: float
) -> float:
    """Return the successes per second of callers that wait for their responses."""
    return asyncio.run(_Callers(calls, seconds, patient_callers=callers).run(ports))[0]


def flood(
    ports: Sequence[int], calls: Calls, rate: float, seconds: float
) -> tuple[float, float]:
    """
    Start jobs at a fixed rate.

    :return: how many per second succeeded in time, and how many were started. The
        latter is less than ``rate`` if this process could not keep up.
    """
    return asyncio.run(_Callers(calls, seconds, rate).run(ports))

"""
One HTTP connection.

twisted.web parses HTTP. :class:`Channel` limits the memory and time that a client can
consume, and :mod:`hraftd.node.web.connections.request` does the same for request
bodies:

- A request must arrive in full within a timeout. Sending another byte does not extend
  it.
- A client that does not read its responses gets no further responses.

Pipelined requests take effect and are answered in the order sent (RFC 9112, 9.3.2).
After a response with ``Connection: close``, which every HTTP/1.0 request gets, further
requests are ignored.

All output goes through :mod:`hraftd.node.web.connections.backpressure`, and
:mod:`hraftd.node.web.connections.teardown` closes the connection. A connection that
begins with HTTP/2 is passed to :mod:`hraftd.node.etcd_api.grpc`.

The channel also sends a JSON error where twisted.web would send no explanation. It uses
only the public interface of twisted.web, with two exceptions:
:meth:`Channel._respondToBadRequestAndDisconnect`, and ``_transferDecoder``, which is
cleared when the connection ends.

"Connections" in ``docs/reference/http-api.rst`` says what clients can rely on.
"""

from __future__ import annotations

import json
import re
from enum import Enum, IntEnum, auto
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import quote

from twisted.internet.interfaces import IHalfCloseableProtocol, ISSLTransport
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.web.http import HTTPChannel
from zope.interface import implementer

from hraftd.node.web.connections.backpressure import Output
from hraftd.node.web.connections.teardown import Teardown
from hraftd.node.web.responses import Refusal, error_content
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure
    from twisted.web import http

    from hraftd.common.overload.time_slicer import SlowWork
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.protocols import (
        ChannelSite,
        FastPathHandler,
        GrpcHandler,
        Restriction,
        WaitingRequest,
    )

#: How many bytes the server reads from a client at a time, and how many may be in the
#: send buffer or the input queue before it stops reading.
BUFFER_BYTES = 16 * 1024

#: The buffers of a busy gRPC connection grow up to this size. A connection is read only
#: once in each turn of the reactor, and may carry all the calls of a program.
_MAX_GRPC_BUFFER_BYTES = 256 * 1024

#: How many seconds a channel may spend on its client's pipelined requests before other
#: clients and the Raft server get to run. Without this limit, a few clients could keep
#: a leader from sending heartbeats, even without authenticating.
SLICE_SECONDS = 0.001

#: A stopping node closes a connection once it has been idle for this many seconds. A
#: busy client sends its next request sooner, and the response tells it to leave.
QUIET_SECONDS = 0.25

#: How many seconds a stopping node waits for a connection's first request, for a gap in
#: a pipeline or a stream, and for a gRPC client to acknowledge the GOAWAY.
GRACE_SECONDS = 1.0

#: An incomplete read request is held for the fast path if it starts with this prefix
#: and is shorter than this limit.
_READ = b"GET /key/"
_MAX_BEGINNING = 1024

#: The beginnings of the probes that supervisors and load balancers send.
_PROBES = b"GET /health", b"GET /livez", b"GET /readyz"

#: Seconds between two checks of whether a gRPC client may send more writes.
_BACKLOG_SECONDS = 0.01

#: The bytes of a request line that are left unencoded: all of ASCII.
_VISIBLE = bytes(range(0x80))

_log = Logger()


class Flow(IntEnum):
    """
    The kinds of slow work on client connections, which take turns.

    They are integers because a plain enumeration is slow to hash.
    """

    PROBES = auto()
    GRPC = auto()
    #: Listings, and the other requests of the fast path that name many keys.
    MANY_KEYS = auto()
    OTHER = auto()


class _Stage(Enum):
    """How far a connection has got with its current request."""

    #: No request has been started.
    IDLE = auto()
    #: The request is incomplete, and stays in the input queue for the fast path.
    BUFFERING = auto()
    #: twisted.web is reading the request.
    PARSING = auto()
    #: The request is complete, and its response is not, or is the connection's last.
    ANSWERING = auto()


# Every request needs these, and a global is faster to look up than an enum's member.
_IDLE, _BUFFERING, _PARSING, _ANSWERING = _Stage


@implementer(IHalfCloseableProtocol)
class Channel(HTTPChannel):
    """
    An HTTP connection that serves one request at a time.

    Three rules keep requests in order:

    1. Every incoming byte joins the end of one input queue, ``_unread``.
    2. Only :meth:`_serve` takes bytes from the queue, from the front, and never while
       a request is being answered. It offers each request to the site's fast path (a
       shortcut for simple requests), and otherwise passes it to twisted.web.
    3. twisted.web is stopped at the end of each request. Any surplus bytes return to
       the front of the queue before the next request starts.

    Every other event, such as a response or a drained send buffer, only updates the
    state and calls :meth:`_serve`.
    """

    # twisted.web declares no types for these.
    callLater: Callable[[float, Callable[[], object]], IDelayedCall]
    clearLineBuffer: Callable[[], bytes]
    transport: Any
    #: Created when the connection is made.
    output: Output

    def __init__(
        self,
        site: ChannelSite[Channel],
        fast_path: FastPathHandler[Channel] | None,
        restriction: Restriction | None,
    ) -> None:
        """
        Prepare to serve a client.

        :param site: provides the clock and the limits.
        :param fast_path: serves the requests that it recognises before twisted.web sees
            them; see :mod:`hraftd.node.web.fast_path`.
        :param restriction: refuses the requests that this port does not serve; see
            :mod:`hraftd.node.web.restricted`.
        """
        HTTPChannel.__init__(self)
        self.site = site
        self.fast_path = fast_path
        self.restriction = restriction
        # twisted.web reads these attributes.
        self.factory = site
        self.callLater = site.reactor.callLater
        self.timeOut = site.idle_seconds
        self.totalHeadersSize = self.MAX_LENGTH = site.max_header_bytes
        #: Takes all input in place of twisted.web, if the connection began with HTTP/2;
        #: see :mod:`hraftd.node.etcd_api.grpc`.
        self._grpc: GrpcHandler | None = None
        #: Whether the send buffer is full, so the client must read before it gets more.
        self.is_full = False
        #: The request line that twisted.web read most recently.
        self._request_line = b""
        #: The input queue: bytes that have been received but not yet served.
        self._unread = b""
        #: How many bytes of a refused request's body are still to arrive.
        self._unwanted = 0
        self._stage = _IDLE
        #: The fast-path request that is waiting for its response.
        self._waiting: WaitingRequest | None = None
        #: Whether :meth:`_serve` is running.
        self._is_serving = False
        #: Whether the connection is postponed, and its place in the time slicer.
        self._is_postponed = False
        self._place: SlowWork | None = None
        #: Whether the connection was postponed because it used up its own time slice.
        self._is_slice_over = False
        #: When the fast path or gRPC last served this connection.
        self.used_at = 0.0
        #: When twisted.web last responded; initially, when the connection was made.
        self._answered_at = 0.0
        #: How many bytes were waiting to be sent at the latest timeout.
        self._unsent = 0
        #: Whether :meth:`hold` has asked to pause reading.
        self._is_held = False
        #: Whether :meth:`_apply_backpressure` has paused reading.
        self._is_reading_paused = False
        #: Whether the next response is the last, because the node is stopping.
        self._is_draining = False
        #: Set once the connection serves no more requests.
        self._closing: Teardown | None = None

    def connectionMade(self) -> None:
        self.output = Output(self.site.output_budget, self)
        HTTPChannel.connectionMade(self)
        self.transport.bufferSize = BUFFER_BYTES
        self._opened_at = self._answered_at = self.site.seconds()
        self.site.channel_made(self)

    @property
    def is_idle(self) -> bool:
        """Whether the connection has no incoming or unanswered request."""
        if self._closing is not None:
            return self._closing.is_lingering
        if self._grpc is not None:
            return self._grpc.is_idle
        return self._stage is _IDLE and not (self._unread or self.is_full)

    @property
    def idle_since(self) -> float:
        """When the last response was sent; initially, when the connection opened."""
        return max(self._answered_at, self.used_at)

    @cached_property
    def address(self) -> str:
        """The client's IP address; empty if the socket has no IP address."""
        return str(getattr(self.transport.getPeer(), "host", ""))

    @cached_property
    def certificate(self) -> bytes | None:
        """The client's TLS certificate in DER. Do not ask before data has arrived."""
        return getattr(self.transport, "peer_certificate", None)

    def isSecure(self) -> bool:
        """
        Return whether the client uses TLS.

        The result is valid only after the client's first bytes have arrived.
        """
        return ISSLTransport.providedBy(self.transport)

    # The input queue.

    def dataReceived(self, data: bytes) -> None:
        if self._closing is not None:
            return
        if self._unwanted:
            unwanted = data[: self._unwanted]
            data = data[self._unwanted :]
            self._unwanted -= len(unwanted)
        self._unread += data
        if self._grpc is not None and self._grpc.is_trusted:
            # With TLS, the data is only one record of what has been read.
            size = max(len(self._unread), getattr(self.transport, "last_read_bytes", 0))
            wanted = min(2 * size, _MAX_GRPC_BUFFER_BYTES)
            self.transport.bufferSize = max(wanted, BUFFER_BYTES)
        self._serve()

    def _serve(self) -> None:
        """Serve requests from the input queue until there is a reason to wait."""
        if self._is_serving:
            # The loop below, further up the stack, will see what has changed.
            return
        self._is_serving = True
        began = self.site.seconds()
        has_served = False
        try:
            while self._unread and not (
                self._stage is _ANSWERING
                or self._is_postponed
                or self.is_full
                or self._closing is not None
            ):
                if has_served and self.site.seconds() > began + SLICE_SECONDS:
                    self._is_slice_over = True
                    self.postpone()
                elif self._stage is _PARSING:
                    self._parse()
                    has_served = True
                elif self.fast_path is not None and (
                    size := self.fast_path.serve(self, self._unread, began)
                ):
                    self._unread = self._unread[size:]
                    is_ready = self._waiting is None and self.persistent
                    self._stage = _IDLE if is_ready else _ANSWERING
                    has_served = True
                elif not self._is_postponed:
                    self._begin_request(is_pipelined=has_served)
                    if self._stage is _BUFFERING:
                        break
        except Exception:
            # The start of the next request is unknown, so serve nothing more. The
            # caller may be responding to other clients too, and must not be disturbed.
            _log.failure("reading from a connection failed")
            self.transport.abortConnection()
            return
        self._is_serving = False
        if self._unread or self.is_full or self._is_reading_paused:
            self._apply_backpressure()

    def _begin_request(self, *, is_pipelined: bool) -> None:
        """Start the timeout of a request that the fast path cannot serve as it is."""
        data = self._unread
        if data.startswith(_TLS_HELLO):
            # An HTTPS client would wait for a TLS response. A plain-text reply tells it
            # immediately that this port has no TLS.
            self._respondToBadRequestAndDisconnect()
            return
        if self._stage is _IDLE:
            HTTPChannel.resetTimeout(self)
        if self.restriction is None and _HTTP_2.startswith(data[: len(_HTTP_2)]):
            self._stage = _BUFFERING
            if len(data) >= len(_HTTP_2):
                self._switch_to_grpc()
            return
        # twisted.web is much slower, so wait if the fast path may only lack the rest.
        # Many clients send the head and the body of a request separately.
        is_incomplete = self.fast_path is not None and (
            (is_pipelined and _is_partial(data))
            or self.fast_path.is_awaiting_body(self, data)
        )
        self._stage = _BUFFERING if is_incomplete else _PARSING

    @property
    def is_multiplexed(self) -> bool:
        """Whether a request that waits leaves this connection free for others."""
        return self._grpc is not None

    def _switch_to_grpc(self) -> None:
        self._stage = _PARSING
        self.fast_path = None
        self._grpc = self.site.connect_grpc(self)

    def postpone(self, flow: Flow = Flow.OTHER) -> None:
        """Serve nothing more until other connections have had their time slices."""
        if self._grpc is not None:
            flow = Flow.GRPC
        elif not self.requests and self._unread.startswith(_PROBES):
            flow = Flow.PROBES
        self._is_postponed = True
        slicer = self.site.time_slicer
        self._place = slicer.add(self._resume_in_slice, self.transport, flow=flow)

    def _resume_in_slice(self) -> None:
        self._is_postponed = self._is_slice_over = False
        self._place = None
        self._serve()

    def _leave_queue(self) -> None:
        """Drop the request that waits for a time slice, because its client has left."""
        place, self._place = self._place, None
        if place is not None:
            self.site.time_slicer.abandon(place)

    # Backpressure.

    def _apply_backpressure(self) -> None:
        """
        Pause or resume reading, as the connection's state requires.

        While a request waits for its response or for the time slicer, reading continues
        until the input queue is full. Only reading reveals that a client has left.
        """
        if self.transport.disconnecting:
            return
        if self._closing is not None:
            # A client may not read its response until it has sent everything.
            if self._closing.has_client_finished:
                self.transport.pauseProducing()
            else:
                self.transport.resumeProducing()
            return
        is_answering = self._stage is _ANSWERING
        is_waiting = is_answering or self._is_postponed
        if (
            self._is_held
            or self._is_slice_over
            or (self.is_full and not is_answering)
            or (is_waiting and len(self._unread) > BUFFER_BYTES)
        ):
            # Even if already paused, because twisted.web resumes after each response.
            self._is_reading_paused = True
            self.transport.pauseProducing()
        elif self._is_reading_paused:
            self._is_reading_paused = False
            self.transport.resumeProducing()

    def pauseProducing(self) -> None:
        """Start no further requests, because the send buffer is full."""
        self.is_full = True
        self.output.pause()
        HTTPChannel.pauseProducing(self)
        self._apply_backpressure()

    def resumeProducing(self) -> None:
        """Continue with the next request now that the send buffer has drained."""
        self.output.resume()
        if self._closing is not None:
            self._closing.proceed()
        if not self.output.is_blocked:
            self.is_full = False
            HTTPChannel.resumeProducing(self)
            if self._grpc is not None:
                self._grpc.resume()
            self._serve()

    def write(self, data: bytes) -> None:
        self.output.write(data)

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        self.output.write(b"".join(iovec))

    # For the fast path.

    def wait_for(self, request: WaitingRequest) -> None:
        """Serve no further requests until :meth:`answered` is called."""
        self._waiting = request

    def skip(self, count: int) -> None:
        """Ignore the next bytes that arrive, because their request has been refused."""
        self._unwanted = count

    def answered(self, answer: bytes) -> None:
        """Send the pending response, then resume serving requests."""
        self.used_at = self.site.seconds()
        self.output.send(answer)
        self._waiting = None
        self._stage = _IDLE
        if self._unread or self.is_full:
            self._serve()

    def answered_last(self, answer: bytes) -> None:
        """Send the connection's last response, then close."""
        self.used_at = self.site.seconds()
        self._waiting = None
        self._stage = _ANSWERING
        self.persistent = False
        self.output.send(answer)
        self.loseConnection()

    # Requests that twisted.web parses.

    def _parse(self) -> None:
        """Let twisted.web read from the input queue, up to the end of one request."""
        if not self.site.time_slicer.has_time():
            self.postpone()
            return
        if self._grpc is not None and self.site.has_write_backlog(self):
            self._is_postponed = True
            self.callLater(_BACKLOG_SECONDS, self._resume_in_slice)
            return
        if self._grpc is not None:
            size = self._grpc.data_received(self._unread)
            self._unread = self._unread[size:]
            self.site.time_slicer.done()
            return
        # Looked up as late as possible; see HttpSite.requestFactory.
        self.requestFactory = self.site.requestFactory
        # twisted.web keeps the bytes after a body until it has responded. They do not
        # count towards the queue's limit meanwhile, so there must not be many.
        data = self._unread[:BUFFER_BYTES]
        self._unread = self._unread[BUFFER_BYTES:]
        HTTPChannel.dataReceived(self, data)
        if self.paused:
            self.paused = False
            self._unread = self.clearLineBuffer() + self._unread
        self.site.time_slicer.done()

    def lineReceived(self, line: bytes) -> object:
        """Handle a request line, a header line, or a leading empty line."""
        if not self.requests:
            if not line.isascii():
                line = _encoded(line)
            self._request_line = line
        return HTTPChannel.lineReceived(self, line)

    def headerReceived(self, line: bytes) -> bool:
        """Handle a header, rejecting a Content-Length with too many digits."""
        try:
            return bool(HTTPChannel.headerReceived(self, line))
        except ValueError:
            # twisted.web only checks that the length consists of digits.
            self._respondToBadRequestAndDisconnect()
            return False

    def checkPersistence(self, request: http.Request, version: bytes) -> bool:
        """
        Return whether the connection stays open after a request (RFC 9112, 9.3).

        twisted.web overlooks ``close`` in a list or in a second header line. HTTP/1.0's
        keep-alive is optional, and is declined.
        """
        lines = request.requestHeaders.getRawHeaders(b"Connection", [])
        options = b",".join(lines).lower().replace(b",", b" ").split()
        if version == b"HTTP/1.1" and b"close" not in options and not self._is_draining:
            return True
        request.responseHeaders.setRawHeaders(b"Connection", [b"close"])
        return False

    def resetTimeout(self) -> None:
        """Do nothing, so that incoming bytes do not extend the request timeout."""

    def allContentReceived(self) -> None:
        """Handle a complete request, and stop twisted.web from parsing the next."""
        self._stage = _ANSWERING
        self._is_held = False
        self.paused = True
        HTTPChannel.allContentReceived(self)

    def setLineMode(self, extra: bytes = b"") -> None:
        """Take back the bytes after a body, which twisted.web would parse next."""
        self._unread = extra + self._unread
        HTTPChannel.setLineMode(self)

    def requestDone(self, request: http.Request) -> None:
        """Continue with the next request once twisted.web has sent a response."""
        self._answered_at = self.site.seconds()
        HTTPChannel.requestDone(self, request)
        if self.persistent:
            self._stage = _IDLE
            self._serve()

    # For requests whose body is large or has been rejected.

    @property
    def target(self) -> tuple[bytes, bytes]:
        """The method and target of the request being received."""
        # twisted.web sets these on the request only once it is complete.
        method, target, _ = self._request_line.split(b" ")
        return method, target

    @property
    def is_http_1_1(self) -> bool:
        """Whether the request being received uses HTTP/1.1."""
        return self._request_line.endswith(b" HTTP/1.1")

    def hold(self) -> None:
        """Pause reading the request body until :meth:`restart_timeout` is called."""
        self._is_held = True
        self._apply_backpressure()

    def restart_timeout(self, read: bool = True) -> None:
        """
        Restart the timeout for a request whose body is still being received.

        :param read: whether to also resume reading, if :meth:`hold` paused it.
        """
        HTTPChannel.resetTimeout(self)
        if read and self._is_held:
            self._is_held = False
            self._apply_backpressure()

    # Closing the connection.

    def loseConnection(self) -> None:
        """Close the connection after its last response."""
        if self._closing is None:
            self.close(self.site.idle_seconds)

    def close(self, seconds: float = HTTPChannel.abortTimeout) -> Teardown:
        """
        Serve no more requests, send the remaining output, and close the connection.

        :param seconds: how long the client may read nothing before it is cut off.
        """
        HTTPChannel.setTimeout(self, None)
        self.persistent = False
        # Stop twisted.web in the middle of the data that it is parsing.
        self.paused = True
        if self._grpc is not None:
            self._grpc.close()
        if self._closing is None:
            self._closing = Teardown(self.transport, self.output, self.site.reactor)
        self._closing.allow(seconds)
        self._apply_backpressure()
        self._closing.proceed()
        return self._closing

    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None:
        """End any such request in progress at once, without sending more of it."""
        requests = cast("list[AnyRequest | None]", [self._waiting, *self.requests])
        if self._grpc is not None:
            self._grpc.interrupt(is_affected)
        elif any(map(is_affected, filter(None, requests))):
            self.output.abort()

    def drain(self, elapsed: float) -> None:
        """
        Take the next step towards closing the connection without failing a request.

        :param elapsed: the seconds since the node began to call this repeatedly.
        """
        if self._closing is not None:
            return
        is_overdue = elapsed >= GRACE_SECONDS
        has_pipeline = bool(self._unread) and self._stage in (_IDLE, _ANSWERING)
        if self._grpc is not None:
            self._grpc.drain(is_overdue=is_overdue)
        elif self.is_idle and self._is_quiet:
            self.close().client_finished()
        elif is_overdue or not has_pipeline:
            self._announce_close()

    def _announce_close(self) -> None:
        """Add ``Connection: close`` to the next response that has not begun."""
        self._is_draining = True
        self.fast_path = None
        if self._waiting is not None:
            self._waiting.make_last()
        elif self.requests and not self.requests[0].startedWriting:
            self.requests[0].setHeader(b"Connection", b"close")
            self.persistent = False

    @property
    def _is_quiet(self) -> bool:
        is_unused = self.idle_since == self._opened_at
        seconds = GRACE_SECONDS if is_unused else QUIET_SECONDS
        return self.site.seconds() >= self.idle_since + seconds

    @property
    def is_drained(self) -> bool:
        """Whether the client has been sent everything, and has had time to read it."""
        return self._closing is not None and not self.output.unsent and self._is_quiet

    def stop(self, seconds: float) -> None:
        """Close the connection within ``seconds``, because the node is stopping."""
        # A client does not notice that an idle connection closes, so do not wait.
        is_idle = self.is_idle
        closing = self.close()
        closing.end_within(seconds)
        if is_idle:
            closing.client_finished()

    def readConnectionLost(self) -> None:
        """Send the remaining output and close, because the client has closed."""
        self._leave_queue()
        self.close(self.site.idle_seconds).client_finished()
        self._apply_backpressure()

    def writeConnectionLost(self) -> None:
        """Wait for the client to close, now that everything has been sent."""
        # The TLS layer may have refused the client, without this channel's knowledge.
        (self._closing or self.close()).sent()

    def timeoutConnection(self) -> None:
        """
        Close the connection if it has been idle too long or a request is overdue.

        Unlike twisted.web's implementation, this logs nothing, because a timeout is the
        normal way for an idle connection to end.
        """
        # To save time, the fast path sets used_at instead of restarting the timer for
        # each request. So the connection may not really have been idle.
        left = float(self.site.idle_seconds)
        # Nor is it idle while a slow client keeps reading a large response.
        before, self._unsent = self._unsent, self.output.unsent
        is_sending = self._unsent not in (0, before)
        is_overdue = self._stage in (_BUFFERING, _PARSING)
        has_requests = self._waiting is not None
        if self._grpc is not None:
            self._grpc.expire_requests()
            is_overdue = False
            has_requests = not self._grpc.is_idle
        if not (has_requests or is_sending):
            left -= self.site.seconds() - self.used_at
        # A rounding error must not set a timer that is too short to advance the clock.
        if is_overdue or round(left, 3) <= 0:
            self.close()
        else:
            HTTPChannel.setTimeout(self, left)
            self.timeOut = self.site.idle_seconds

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Cancel the requests that are still waiting for a response."""
        if self._closing is not None:
            self._closing.cancel()
        self._leave_queue()
        self._unread = b""
        if self._waiting is not None:
            self._waiting.give_up()
        if self._grpc is not None:
            self._grpc.lost()
        HTTPChannel.connectionLost(self, reason)
        self.output.close()
        self.site.channel_lost(self)
        # These refer back to this connection. A node rarely collects reference cycles,
        # so interrupted requests could otherwise fill its memory.
        self._waiting = self._grpc = self._transferDecoder = None

    def lineLengthExceeded(self, line: bytes) -> None:
        self._respondToBadRequestAndDisconnect()

    def _respondToBadRequestAndDisconnect(self) -> None:
        """
        Respond to invalid HTTP with a 400 and a JSON error, then close.

        This overrides a private method of twisted.web, because there is no public hook.
        If a version of Twisted renames the method, that version sends its own response,
        a 400 without a body. Nothing else depends on the override.
        """
        # A request whose body was rejected has already had its response.
        if self._closing is None:
            self.output.write(_NOT_HTTP)
        self.close()


def raw_error_response(code: ErrorCode, message: str) -> bytes:
    """Return the raw HTTP error response for an invalid request."""
    body = json.dumps(error_content(Refusal(code, message))).encode("ascii") + b"\n"
    return (
        b"HTTP/1.1 400 Bad Request\r\n"
        b"Cache-Control: no-cache\r\n"
        b"Content-Type: application/json\r\n"
        b"Content-Length: %d\r\n"
        b"Connection: close\r\n"
        b"\r\n%b" % (len(body), body)
    )


_NOT_HTTP = raw_error_response(
    ErrorCode.INVALID_REQUEST, "the request is not valid HTTP"
)


def _encoded(line: bytes) -> bytes:
    """
    Return a request line with its target percent-encoded.

    curl and other clients send non-ASCII targets such as ``?prefix=ö`` unencoded, and
    twisted.web would reject them.
    """
    method, space, rest = line.partition(b" ")
    return method + space + quote(rest, safe=_VISIBLE).encode("ascii")


#: The first bytes of a TLS connection: a handshake record of version 3.
_TLS_HELLO = b"\x16\x03"

#: The first bytes of an HTTP/2 connection.
_HTTP_2 = b"PRI * HTTP/2"


#: The complete lines of an unfinished head, and the start of the next. A line that
#: twisted.web might reject at once does not match, so its error is not delayed.
_LINES_SO_FAR = re.compile(
    rb"(?:GET [!-~]+ HTTP/1\.1\r\n"
    rb"(?:(?!(?i:content-length|transfer-encoding))[\w-]+:[ -~]*\r\n)*)?[ -~]*\r?"
)


def _is_partial(data: bytes) -> bool:
    """Return whether the data could be an incomplete ``GET /key/...`` request."""
    return (
        data.startswith(_READ[: len(data)])
        and len(data) < _MAX_BEGINNING
        and _LINES_SO_FAR.fullmatch(data) is not None
    )

"""
One HTTP/2 connection of a gRPC client.

The :class:`~hraftd.node.web.connections.channel.Channel` that saw the preface still
owns the socket. It passes on the input in fair time slices, and stops reading while the
client does not read. This module adds the limits that HTTP/2 needs. They are tight
until the client has made a call that it was allowed to make.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from math import ceil
from typing import TYPE_CHECKING, Protocol

from hraftd.common.keepalive import enable_client_keepalive, limit_kernel_queue
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.etcd_api.grpc.http2 import FRAME_BYTES, Http2, Http2Error, Reason
from hraftd.node.etcd_api.grpc.status import Code, Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IDelayedCall

    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.monitoring.grpc_metrics import GrpcMetrics

    #: An item of :attr:`hraftd.node.etcd_api.grpc.http2.Received.parts`.
    type Part = tuple[int, dict[bytes, bytes] | bytes, bool]

#: Up to this much output is handled at once.
_OUTPUT_BATCH_BYTES = DEFAULT_TUNING.small_response_bytes

#: How much input is handled in one step; see :meth:`.Http2.receive`. A cut between a
#: call's headers and its message costs that call its shortcut.
_STEP_WORK = 2048

#: How many calls may be open at once. At this limit a client waits without any error,
#: so a trusted client has the protocol's maximum, and is limited by memory instead.
MAX_STREAMS = (1 << 31) - 1

#: The calls of a client that is not trusted, and their memory. Clients assume this many
#: until they are told a limit. The call that reaches either is authenticated at once.
MAX_UNTRUSTED_STREAMS = 100
MAX_UNTRUSTED_BYTES = 1 << 20

#: A connection with up to this many calls may use a margin beyond the node's budget.
_FEW_CALLS = 100

#: Roughly how much memory a stream takes, and each of its headers besides their text.
_STREAM_BYTES = 2000
_HEADER_BYTES = 100

_TOO_MANY_CALLS = Status(
    Code.RESOURCE_EXHAUSTED, "this node has too many open calls; close some streams"
)

_STOPPING = Status(Code.UNAVAILABLE, "this node is stopping")

#: How many frames that carry no request, such as pings and resets, a client may send
#: in a burst and per second. Responses add to the allowance, because clients ping to
#: measure the bandwidth whenever data arrives, and may reset every stream.
MAX_CONTROL_FRAMES = 2000
MAX_UNTRUSTED_CONTROL_FRAMES = 100

#: The most that responses can add up to. A client with a large window may acknowledge
#: thousands of frames at once, each for its stream and for the connection.
_MAX_ALLOWANCE = 20_000

#: A ping, a reset, and a window update for the stream and the connection. Each open
#: stream also raises the maximum by this much.
_FRAMES_PER_RESPONSE = 4


class StreamHandler(Protocol):
    """What a connection needs of :class:`.streams.GrpcStream`."""

    is_unary: bool
    is_endless: bool

    @property
    def is_answered(self) -> bool: ...
    def opened(self) -> None: ...
    def authenticate(self) -> None: ...
    def finish(self, status: Status) -> None: ...
    def data_received(self, data: bytes, is_last: bool) -> None: ...
    def expire_request(self) -> None: ...
    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None: ...
    def flush(self) -> None: ...
    def resume(self) -> None: ...
    def abandon(self) -> None: ...


class Shortcut(Protocol):
    """What a connection needs of :class:`.shortcuts.Shortcuts`."""

    @property
    def waiting(self) -> Mapping[int, object]: ...
    def take(self, parts: list[Part]) -> Iterable[Part]: ...
    def abandon(self, stream_ids: Iterable[int]) -> None: ...


class CallService(Protocol):
    """What a connection needs of :class:`.service.GrpcService`."""

    def open_stream(
        self, connection: GrpcConnection, stream_id: int, headers: dict[bytes, bytes]
    ) -> StreamHandler: ...
    def new_shortcut(self, connection: GrpcConnection) -> Shortcut | None: ...


class GrpcConnection:
    """
    Serves a connection that began with HTTP/2's preface.

    :ivar is_trusted: whether the client has made a call that it was allowed to make.
    :ivar shortcut: serves some calls of a trusted client without a stream.
    """

    def __init__(
        self, channel: Channel, service: CallService, traffic: GrpcMetrics
    ) -> None:
        self.channel = channel
        self.is_trusted = False
        self.streams: dict[int, StreamHandler] = {}
        #: Each stream's share of the site's ``stream_bytes``.
        self._sizes: dict[int, int] = {}
        #: The sizes of the other streams. Strangers must not use up the users' budget.
        self._untrusted_sizes: dict[int, int] = {}
        #: The streams that wait for the connection's window or socket, longest first,
        #: and those that wait for their own windows. No stream is in both.
        self._blocked: OrderedDict[int, None] = OrderedDict()
        self._exhausted: dict[int, None] = {}
        self._service = service
        self._traffic = traffic
        #: The streams that have queued messages.
        self._ready: list[StreamHandler] = []
        self._is_closed = False
        self._flushing: IDelayedCall | None = None
        #: The bytes of messages that wait for the next flush.
        self._unflushed = 0
        self._allowance = float(MAX_UNTRUSTED_CONTROL_FRAMES)
        self._allowance_at: float = channel.site.seconds()
        self.http2 = Http2(MAX_UNTRUSTED_STREAMS)
        with suppress(AttributeError, OSError):
            channel.transport.setTcpNoDelay(True)
        enable_client_keepalive(channel.transport)
        limit_kernel_queue(channel.transport, _OUTPUT_BATCH_BYTES)
        self.shortcut = service.new_shortcut(self)

    @property
    def is_idle(self) -> bool:
        """Whether closing the connection would interrupt no call that was allowed."""
        return not (self.is_trusted and self._count_calls())

    def _count_calls(self) -> int:
        return len(self.streams) + (len(self.shortcut.waiting) if self.shortcut else 0)

    def trust(self) -> None:
        """Record that a call was allowed, which lifts the tighter limits."""
        self.channel.used_at = self.channel.site.seconds()
        if not self.is_trusted:
            self.is_trusted = True
            self._allowance = MAX_CONTROL_FRAMES
            self.http2.allow_streams(MAX_STREAMS)
            self.sent()

    # Input.

    def data_received(self, data: bytes) -> int:
        """
        Handle the start of some input, and return how many bytes that was.

        If the input is malformed, close this connection.
        """
        initial_window = self.http2.own_window()
        try:
            received = self.http2.receive(data, _STEP_WORK)
        except Http2Error as error:
            self._traffic.received_bytes += len(data)
            self._fail(error.reason)
            return len(data)
        self._traffic.received_bytes += received.size
        # Resets come first, so that a call that is reset at once is never served.
        for stream_id in received.reset & self.streams.keys():
            self.streams[stream_id].abandon()
        parts: Iterable[Part] = received.parts
        shortcut = self.shortcut
        if shortcut is not None and self.is_trusted:
            if received.reset:
                shortcut.abandon(received.reset)
                received.parts = [it for it in parts if it[0] not in received.reset]
            if self.channel.site.stream_bytes < self.channel.site.max_stream_bytes:
                parts = shortcut.take(received.parts)
        for stream_id, part, is_last in parts:
            if isinstance(part, dict):
                if not (self._is_closed or stream_id in received.reset):
                    self._open(stream_id, part)
                if is_last and stream_id in self.streams:
                    self.streams[stream_id].data_received(b"", is_last)
            elif stream_id in self.streams:
                self.streams[stream_id].data_received(part, is_last)
        if received.control_frames:
            self._count_control_frames(received.control_frames - received.first_updates)
        if self.http2.own_window() > initial_window:
            self._unblock([*self._exhausted])
        elif received.widened:
            self._unblock(received.widened)
        self.sent()
        return received.size

    def _open(self, stream_id: int, headers: dict[bytes, bytes]) -> None:
        """Start a call, or refuse it if it exceeds a limit."""
        if self._is_at_untrusted_limit():
            # A client may make calls before it has seen the limit, and retries these.
            self.http2.reset(stream_id, Reason.REFUSED_STREAM)
            self._count_control_frames(1)
            return
        stream = self.add_stream(stream_id, headers)
        budget = self.channel.site.max_stream_bytes
        if not stream.is_unary:
            # Long-lived streams must not shut out the calls with a single request.
            budget -= budget // 8
        elif self._count_calls() <= _FEW_CALLS:
            # Nor may one client's burst shut out the other clients.
            budget += budget // 8
        if self.is_trusted and self.channel.site.stream_bytes > budget:
            stream.finish(_TOO_MANY_CALLS)
            self._allowance += _FRAMES_PER_RESPONSE
            return
        stream.opened()
        if self._is_at_untrusted_limit():
            # Calls whose messages have yet to arrive would keep all others out.
            stream.authenticate()

    def _is_at_untrusted_limit(self) -> bool:
        sizes = self._untrusted_sizes.values()
        return not self.is_trusted and (
            len(sizes) >= MAX_UNTRUSTED_STREAMS or sum(sizes) >= MAX_UNTRUSTED_BYTES
        )

    def add_stream(self, stream_id: int, headers: dict[bytes, bytes]) -> StreamHandler:
        """Create and return the stream for a call."""
        stream = self.streams[stream_id] = self._service.open_stream(
            self, stream_id, headers
        )
        text = sum(map(len, headers)) + sum(map(len, headers.values()))
        size = _STREAM_BYTES + _HEADER_BYTES * len(headers) + text
        if self.is_trusted:
            self._sizes[stream_id] = size
            self.channel.site.stream_bytes += size
        else:
            self._untrusted_sizes[stream_id] = size
        return stream

    def remove_stream(self, stream_id: int) -> None:
        """Forget a stream that sends nothing more."""
        self.streams.pop(stream_id, None)
        self._blocked.pop(stream_id, None)
        self._exhausted.pop(stream_id, None)
        self._untrusted_sizes.pop(stream_id, None)
        self.channel.site.stream_bytes -= self._sizes.pop(stream_id, 0)

    def _count_control_frames(self, count: int) -> None:
        """Close the connection if the client floods it with frames that ask nothing."""
        most = MAX_CONTROL_FRAMES if self.is_trusted else MAX_UNTRUSTED_CONTROL_FRAMES
        now = self.channel.site.seconds()
        refilled = min(self._allowance + (now - self._allowance_at) * most, most)
        ceiling = _MAX_ALLOWANCE + _FRAMES_PER_RESPONSE * self._count_calls()
        self._allowance = min(max(self._allowance, refilled), ceiling) - count
        self._allowance_at = now
        if self._allowance < 0:
            self._fail(Reason.ENHANCE_YOUR_CALM)

    def allow_reset(self) -> None:
        """Expect a reset, because a call has to wait and its caller may give up."""
        self._allowance += 1

    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None:
        """End the calls that have such a request in progress. Shortcuts have none."""
        for stream in list(self.streams.values()):
            stream.interrupt(is_affected)

    def expire_requests(self) -> None:
        """End the calls whose message is overdue. The channel's timer calls this."""
        for stream in list(self.streams.values()):
            stream.expire_request()

    # Output.

    def room(self, stream_id: int = 0) -> int:
        """Return how much data a stream's next frame may have; 0 stands for any."""
        return 0 if self.channel.is_full else self.http2.room(stream_id)

    def block(self, stream_id: int) -> None:
        """Resume a stream once it may have room again."""
        if stream_id not in self._blocked and stream_id not in self._exhausted:
            has_window = self.http2.own_window(stream_id) > 0
            (self._blocked if has_window else self._exhausted)[stream_id] = None

    def _unblock(self, stream_ids: Iterable[int]) -> None:
        """Send more, because these streams' windows or the connection's have grown."""
        for stream_id in stream_ids:
            if stream_id in self._exhausted:
                del self._exhausted[stream_id]
                self.block(stream_id)
        self.resume()

    def resume(self) -> None:
        """Let the blocked streams send, in turn, as long as the connection has room."""
        while self._blocked and not self._is_closed and self.room() > 0:
            stream_id, _ = self._blocked.popitem(last=False)
            self.streams[stream_id].resume()

    def flush_soon(self, stream: StreamHandler) -> None:
        """Flush a stream before the connection's output is next flushed."""
        self._ready.append(stream)
        self.sent()

    def _flush_streams(self) -> None:
        ready, self._ready = self._ready, []
        for stream in ready:
            stream.flush()

    def sent(self, size: int = 0) -> None:
        """
        Flush the output soon, so that a batch of responses shares a system call.

        :param size: the bytes of messages that have been added to it.
        """
        if self._is_closed:
            return
        self._unflushed += size
        self._allowance += _FRAMES_PER_RESPONSE * ceil(size / FRAME_BYTES)
        # One more frame could make the output large, and it would be sent in two parts.
        if self._unflushed >= _OUTPUT_BATCH_BYTES - FRAME_BYTES:
            self._flush()
        if self._flushing is None and not self._is_closed:
            self._flushing = self.channel.site.reactor.callLater(0, self._flush_later)

    def _flush_later(self) -> None:
        self._flush_streams()
        self._flushing = None
        self._flush()
        if self.http2.is_ending and not self._count_calls():
            self.channel.close()

    def _flush(self) -> None:
        self._unflushed = 0
        if data := self.http2.take_output():
            self._traffic.sent_bytes += len(data)
            self.channel.output.send(data)

    # The end.

    def drain(self, *, is_overdue: bool) -> None:
        """
        Ask the client to leave, and close the connection once it has no calls left.

        :param is_overdue: whether to stop waiting for the client's acknowledgement, and
            for the requests on streams that would never end by themselves.
        """
        self.http2.announce_end()
        if self._count_calls():
            self.channel.used_at = self.channel.site.seconds()
        for stream in list(self.streams.values()):
            if stream.is_endless and (is_overdue or stream.is_answered):
                stream.finish(_STOPPING)
        self.sent()
        if is_overdue and not self._count_calls():
            self.channel.close()

    def _fail(self, reason: Reason) -> None:
        self.close(reason)
        self.channel.close()

    def close(self, reason: Reason = Reason.NO_ERROR) -> None:
        """
        Cancel all calls, and send a GOAWAY frame.

        The frame says which calls this node has seen, so that the client retries the
        others.
        """
        self._flush_streams()
        if not self._is_closed:
            self.lost()
            self.http2.go_away(reason)
            self._flush()

    def lost(self) -> None:
        """Cancel all calls."""
        self._is_closed = True
        if self._flushing is not None and self._flushing.active():
            self._flushing.cancel()
        self._flushing = None
        for stream in list(self.streams.values()):
            stream.abandon()
        # These refer back to the connection, and a node rarely collects cycles.
        shortcut = self.shortcut
        self.shortcut = None
        self._ready = []
        if shortcut is not None:
            shortcut.abandon([*shortcut.waiting])

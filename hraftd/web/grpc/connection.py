"""
One HTTP/2 connection of a gRPC client.

The :class:`~hraftd.web.channel.Channel` that saw the preface still owns the socket. It
passes on the input in fair turns, and stops reading while the client does not read.
This module adds the limits that HTTP/2 needs. They are tight until the client has made
a call that it was allowed to make.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings

from hraftd.common.keepalive import enable_keepalive, limit_kernel_queue
from hraftd.common.tuning import DEFAULT_TUNING

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall

    from hraftd.web.channel import Channel

#: Up to this much output is handled at once.
_SMALL_BYTES = DEFAULT_TUNING.small_response_bytes

#: How many calls may be open at once. Most programs send all of theirs over one
#: connection, and wait when it is full.
MAX_STREAMS = 1000
MAX_UNTRUSTED_STREAMS = 32

#: How many frames that carry no request, such as pings and resets, a client may send
#: in a burst and per second. Responses add to the allowance, because clients ping to
#: measure the bandwidth whenever data arrives, and may reset every stream.
MAX_CONTROL_FRAMES = 2000
MAX_UNTRUSTED_CONTROL_FRAMES = 100

#: The maximum size of a call's headers, after decompression.
MAX_HEADER_BYTES = 16 * 1024

#: How much a client may send before this node acknowledges it.
WINDOW_BYTES = 1 << 20

# The headers that matter are checked where they are used, which is much faster.
_CONFIGURATION = H2Configuration(
    client_side=False,
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
    validate_inbound_headers=False,
    normalize_inbound_headers=False,
)


class Stream(Protocol):
    """What a connection needs of :class:`hraftd.web.grpc.streams.Stream`."""

    def opened(self) -> None: ...
    def data_received(self, data: bytes) -> None: ...
    def input_ended(self) -> None: ...
    def expire_request(self) -> None: ...
    def resume(self) -> None: ...
    def abandon(self) -> None: ...


class _H2Connection(H2Connection):
    # By default, each connection would keep several megabytes of finished streams.
    MAX_CLOSED_STREAMS = MAX_STREAMS


class GrpcConnection:
    """
    Serves a connection that began with HTTP/2's preface.

    :ivar is_trusted: whether the client has made a call that it was allowed to make.
    :ivar blocked: the streams that wait for the client to read, longest first.
    """

    def __init__(
        self,
        channel: Channel,
        open_stream: Callable[[GrpcConnection, int, dict[bytes, bytes]], Stream],
    ) -> None:
        """:param open_stream: returns the stream for an id and its request headers."""
        self.channel = channel
        self.is_trusted = False
        self.streams: dict[int, Stream] = {}
        self.blocked: dict[Stream, None] = {}
        self._open_stream = open_stream
        self._is_closed = False
        self._flushing: IDelayedCall | None = None
        #: The bytes of messages that ``h2`` holds until the next flush.
        self._unflushed = 0
        self._allowance = float(MAX_UNTRUSTED_CONTROL_FRAMES)
        self._allowance_at: float = channel.site.seconds()
        self.h2 = _H2Connection(_CONFIGURATION)
        self.h2.local_settings = Settings(
            client=False,
            initial_values={
                SettingCodes.MAX_CONCURRENT_STREAMS: MAX_UNTRUSTED_STREAMS,
                SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
                SettingCodes.MAX_HEADER_LIST_SIZE: MAX_HEADER_BYTES,
            },
        )
        self.h2.decoder.max_header_list_size = MAX_HEADER_BYTES
        self.h2.initiate_connection()
        # A client may make calls before it has seen the limit. h2 would end the whole
        # connection for that, so _open() enforces the tighter limit instead.
        self.h2.local_settings.max_concurrent_streams = MAX_STREAMS
        self.h2.local_settings.acknowledge()
        self.h2.increment_flow_control_window(WINDOW_BYTES)
        with suppress(AttributeError, OSError):
            channel.transport.setTcpNoDelay(True)
        enable_keepalive(channel.transport, idle=15, interval=15, count=3)
        limit_kernel_queue(channel.transport, _SMALL_BYTES)

    @property
    def is_idle(self) -> bool:
        """Whether closing the connection would interrupt no call that was allowed."""
        return not (self.streams and self.is_trusted)

    def trust(self) -> None:
        """Record that a call was allowed, which lifts the tighter limits."""
        self.channel.used_at = self.channel.site.seconds()
        if not self.is_trusted:
            self.is_trusted = True
            self._allowance = MAX_CONTROL_FRAMES
            self.h2.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: MAX_STREAMS})
            self.sent()

    # Input.

    def data_received(self, data: bytes) -> None:
        """Handle input. If it is malformed, close this connection."""
        try:
            received = self.h2.receive_data(data)
        except ProtocolError as error:
            self.close(error.error_code)
            self.channel.close()
            return
        # h2 has processed all of these frames, and would refuse to send on a stream
        # that a later one resets.
        reset = set()
        for event in received:
            if type(event) is events.ConnectionTerminated:
                self.channel.close()
                return
            if type(event) is events.StreamReset:
                reset.add(event.stream_id)
                if (stream := self.streams.get(event.stream_id)) is not None:
                    stream.abandon()
        for event in received:
            if not self._is_closed:
                self._handle(event, reset)
        self.sent()

    def _handle(self, event: Any, reset: set[int]) -> None:
        kind = type(event)
        if kind is events.RequestReceived and event.stream_id not in reset:
            self._open(event.stream_id, dict(event.headers))
        elif kind is events.DataReceived:
            size = event.flow_controlled_length
            self.h2.acknowledge_received_data(size, event.stream_id)
            if event.stream_id in self.streams:
                self.streams[event.stream_id].data_received(event.data)
            if not (event.data or event.stream_ended):
                self._count_control_frame()
        elif kind is events.StreamEnded:
            if event.stream_id in self.streams:
                self.streams[event.stream_id].input_ended()
        else:
            self._count_control_frame()
            if kind is events.WindowUpdated or kind is events.RemoteSettingsChanged:
                self._resume_stream(getattr(event, "stream_id", 0))

    def _open(self, stream_id: int, headers: dict[bytes, bytes]) -> None:
        """Start a call, or refuse it in a way that tells the client to retry it."""
        if self.is_trusted or len(self.streams) < MAX_UNTRUSTED_STREAMS:
            stream = self._open_stream(self, stream_id, headers)
            self.streams[stream_id] = stream
            stream.opened()
        else:
            self.h2.reset_stream(stream_id, ErrorCodes.REFUSED_STREAM)
            self._count_control_frame()

    def _count_control_frame(self) -> None:
        """Close the connection if the client floods it with frames that ask nothing."""
        most = MAX_CONTROL_FRAMES if self.is_trusted else MAX_UNTRUSTED_CONTROL_FRAMES
        now = self.channel.site.seconds()
        earned = (now - self._allowance_at) * most
        self._allowance = min(self._allowance + earned, most) - 1
        self._allowance_at = now
        if self._allowance < 0:
            self.close(ErrorCodes.ENHANCE_YOUR_CALM)
            self.channel.close()

    def expire_requests(self) -> None:
        """End the calls whose message is overdue. The channel's timer calls this."""
        for stream in list(self.streams.values()):
            stream.expire_request()

    # Output.

    def _resume_stream(self, stream_id: int) -> None:
        """Send more on a stream whose window has opened; 0 stands for all streams."""
        if not stream_id:
            self.resume()
        elif (stream := self.streams.get(stream_id)) in self.blocked:
            stream.resume()

    def resume(self) -> None:
        """Let the blocked streams send, in turn, as long as the connection has room."""
        for stream in list(self.blocked):
            if self.channel.is_full or not self.h2.outbound_flow_control_window:
                break
            if stream in self.blocked:
                stream.resume()

    def sent(self, size: int = 0) -> None:
        """
        Flush ``h2``'s output soon, so that a batch of responses shares a system call.

        :param size: the bytes of messages that have been added to it.
        """
        if self._is_closed:
            return
        self._unflushed += size
        if size and self.is_trusted:
            # A ping, a reset, and a window update for the stream and the connection.
            self._allowance += 4
        if self._unflushed >= _SMALL_BYTES:
            self._flush()
        elif self._flushing is None:
            self._flushing = self.channel.site.reactor.callLater(0, self._flush_later)

    def _flush_later(self) -> None:
        self._flushing = None
        self._flush()

    def _flush(self) -> None:
        self._unflushed = 0
        if data := self.h2.data_to_send():
            self.channel.output.send(data)

    # The end.

    def close(self, reason: ErrorCodes = ErrorCodes.NO_ERROR) -> None:
        """
        Cancel all calls, and send a GOAWAY frame.

        The frame says which calls this node has seen, so that the client retries the
        others.
        """
        if not self._is_closed:
            self.lost()
            with suppress(ProtocolError):
                self.h2.close_connection(reason)
            self._flush()

    def lost(self) -> None:
        """Cancel all calls."""
        self._is_closed = True
        if self._flushing is not None:
            self._flushing.cancel()
            self._flushing = None
        for stream in list(self.streams.values()):
            stream.abandon()

"""
One gRPC call's messages, in both directions.

Each stream has its own :class:`~hraftd.node.web.connections.backpressure.Output`, whose
transport is the stream's HTTP/2 window. So unsent messages count towards the node's one
budget, and a stream whose client has stalled is reset just as a connection would be.
"""

from __future__ import annotations

import zlib
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Self
from urllib.parse import quote

import msgspec

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.etcd_api.grpc.headers import encode
from hraftd.node.etcd_api.grpc.http2 import WINDOW_BYTES, Reason
from hraftd.node.etcd_api.grpc.status import OK, TOO_MANY_REQUESTS, Code, Status
from hraftd.node.web.connections.backpressure import Output
from hraftd.node.web.connections.channel import BUFFER_BYTES, Flow

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.etcd_api.grpc.connection import GrpcConnection
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.connections.protocols import ChannelSite
    from hraftd.node.web.monitoring.grpc_metrics import MethodStats

#: A message is preceded by a flag for compression, and by its length.
PREFIX_BYTES = 5

#: A stream's small messages share a frame, until they add up to this size.
_QUEUED_BYTES = 4096

#: A larger response goes through the stream's output, which counts it in the budget.
_AT_ONCE_BYTES = DEFAULT_TUNING.small_response_bytes

#: Makes zlib expect gzip's format.
_GZIP = 16 + zlib.MAX_WBITS

_FIELDS = [
    (b":status", b"200"),
    (b"content-type", b"application/grpc"),
    (b"grpc-accept-encoding", b"gzip"),
]
_HEADERS = encode(*_FIELDS)
_SUCCESS = encode((b"grpc-status", b"0"))

#: The characters of a status message that need no percent-encoding.
_PLAIN = bytes(range(0x20, 0x7F)).replace(b"%", b"")

_OVERLOADED = Status(
    Code.UNAVAILABLE, "this node is receiving too much data; try again"
)


class GrpcStream(msgspec.Struct, eq=False):
    """The framing and flow control of one call. Subclasses handle its messages."""

    #: Whether the client sends exactly one message.
    is_unary = True
    #: Whether the call lasts until one side ends it.
    is_endless = False
    #: How many messages are handled before other clients are served.
    messages_at_once = 16

    connection: GrpcConnection
    site: ChannelSite[Channel]
    _id: int
    #: The request's headers.
    metadata: dict[bytes, bytes]
    #: Since when a message has been due or incomplete, if one is.
    _due_since: float | None
    #: Whether the call has ended, though its output may not have been sent.
    is_over: bool = False
    _received: bytearray = bytearray()
    #: This stream's share of the site's ``arriving_bytes``.
    _held: int = 0
    #: The size limit for a message; ``None`` until a large one has been announced.
    _max_bytes: int | None = None
    _wants_input: bool = True
    _has_input_ended: bool = False
    _is_postponed: bool = False
    _output: Output | None = None
    #: Messages that wait for :meth:`flush`.
    _queued: bytearray = bytearray()
    #: Output that the client's window has no room for.
    _unsent: bytearray = bytearray()
    _has_sent_headers: bool = False
    _status: Status | None = None
    _stats: MethodStats | None = None

    def count_in(self, stats: MethodStats) -> None:
        """Count this call as open, and later as ended."""
        self._stats = stats
        stats.open += 1

    # For subclasses to override.

    @property
    def is_answered(self) -> bool:
        """Whether the client of an endless call is not waiting for any response."""
        return True

    def opened(self) -> None:
        """Handle the start of the call."""

    def max_message_bytes(self) -> int:
        """Return the size limit for a large message. This may end the call instead."""
        return BUFFER_BYTES

    def message_received(self, message: bytes) -> None:
        """Handle a complete message."""

    def half_closed(self) -> None:
        """Handle the end of the client's messages."""

    def drained(self) -> None:
        """Send more, because the client has caught up."""

    def ended(self) -> None:
        """Release resources, however the call has ended."""

    # Input.

    def hold(self, size: int) -> None:
        """
        Count ``size`` more bytes of requests as in memory, or fewer if it is negative.

        The call ends if this takes the node over its limit for arriving data.
        """
        if not self.is_over:
            self._held += size
            self.site.arriving_bytes += size
            if size > 0 and self.site.arriving_bytes > self.site.max_arriving_bytes:
                self.finish(_OVERLOADED)

    def data_received(self, data: bytes, is_last: bool) -> None:
        """Handle the next bytes of the client's messages."""
        self._has_input_ended = is_last
        is_whole = int.from_bytes(data[:PREFIX_BYTES]) == len(data) - PREFIX_BYTES
        is_next = self._wants_input and not self._received
        if is_whole and is_next and (self.is_unary or not is_last):
            # Most messages are one frame. Such a message is small and uncompressed.
            self._wants_input = not self.is_unary
            self._due_since = None
            self.message_received(data[PREFIX_BYTES:])
            return
        if self._wants_input:
            self._received += data
            self.hold(len(data))
        if not self._is_postponed:
            self._read_messages()
        elif len(self._received) > WINDOW_BYTES and not self.connection.is_trusted:
            # Other clients are bounded by `hold`, and may create many watches at once.
            self.finish(TOO_MANY_REQUESTS)

    def _read_messages(self) -> None:
        self._is_postponed = False
        for _ in range(self.messages_at_once):
            if (message := self._next_message()) is None:
                break
            self._due_since = None
            self._wants_input = not self.is_unary
            self.message_received(message)
        else:
            self._is_postponed = True
            transport = self.connection.channel.transport
            self.site.time_slicer.add(self._read_messages, transport, flow=Flow.GRPC)
            return
        is_incomplete = self._wants_input and (self.is_unary or bool(self._received))
        if is_incomplete and self._has_input_ended:
            self.finish(Status(Code.INTERNAL, "the request's message is incomplete"))
        elif is_incomplete and self._due_since is None:
            self._due_since = self.site.seconds()
        elif self._has_input_ended and not self.is_over:
            self.half_closed()

    def _next_message(self) -> bytes | None:
        """Take a complete message from the input, if there is one and it is valid."""
        received = self._received
        if not self._wants_input or len(received) < PREFIX_BYTES:
            return None
        size = int.from_bytes(received[1:PREFIX_BYTES], "big")
        end = PREFIX_BYTES + size
        if not self._allows(size) or len(received) < end:
            return None
        is_compressed = received[0]
        message = bytes(received[PREFIX_BYTES:end])
        del received[:end]
        self.hold(-end)
        return self._decompress(message) if is_compressed else message

    def authenticate(self) -> None:
        """Check the client's credentials now, as a large message would."""
        self._limit()

    def _limit(self) -> int:
        if self._max_bytes is None:
            self._max_bytes = self.max_message_bytes()
        return self._max_bytes

    def _allows(self, size: int) -> bool:
        """Return whether a message may have this size, and end the call if not."""
        if size > BUFFER_BYTES and size > (limit := self._limit()):
            text = f"grpc: received message larger than max ({size} vs. {limit})"
            self.finish(Status(Code.RESOURCE_EXHAUSTED, text))
        return not self.is_over

    def _decompress(self, message: bytes) -> bytes | None:
        if self.metadata.get(b"grpc-encoding") != b"gzip":
            self.finish(Status(Code.UNIMPLEMENTED, "the only compression is gzip"))
            return None
        inflater = zlib.decompressobj(_GZIP)
        limit = self._limit()
        with suppress(zlib.error):
            if not self.is_over:
                message = inflater.decompress(message, limit + 1)
        if self._allows(len(message)) and not inflater.eof:
            self.finish(Status(Code.INTERNAL, "the message is not valid gzip"))
        return None if self.is_over else message

    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None:
        """End the call if it has such a request in progress; for subclasses."""

    def expire_request(self) -> None:
        """End the call if its message has taken too long to arrive."""
        since = self._due_since
        if since is not None and self.site.seconds() - since >= self.site.idle_seconds:
            self.finish(Status(Code.UNAVAILABLE, "the request did not arrive in time"))

    # Output.

    @property
    def output(self) -> Output:
        """Holds what cannot be sent at once. Most calls never need it."""
        if self._output is None:
            self._output = Output(self.site.output_budget, self)
        return self._output

    @property
    def is_blocked(self) -> bool:
        """Whether output is waiting for the client."""
        return self._output is not None and self._output.is_blocked

    def send(self, message: bytes) -> None:
        """Send a message in this turn of the reactor, unless the call has ended."""
        if self.is_over:
            return
        if not self._queued:
            self.connection.flush_soon(self)
        self._queued += len(message).to_bytes(PREFIX_BYTES) + message
        if len(self._queued) >= _QUEUED_BYTES:
            self.flush()

    def flush(self) -> None:
        """Pass on the messages that were queued to share a frame."""
        if self._queued:
            data = bytes(self._queued)
            self._queued = bytearray()
            self.output.send(data)

    def respond(self, message: bytes) -> None:
        """Send a call's only message, and end the call."""
        if not self.is_over and respond_at_once(self.connection, self._id, message):
            self.abandon(Code.OK)
        else:
            self.send(message)
            self.finish()

    def finish(self, status: Status = OK) -> None:
        """End the call. The status follows the messages that are still unsent."""
        self.flush()
        if not self.is_over:
            self._status = status
            self._end(status.code)
            self._send_status()

    def refuse_request(self, http_status: bytes) -> None:
        """Respond to a request that is not a gRPC call."""
        self._close_with(encode((b":status", http_status)))

    def resume(self) -> None:
        """Send more, because the client's window or the socket has room."""
        self._send_unsent()
        if not self._unsent:
            self.output.resume()
        if not self.output.is_blocked:
            self._send_status()
            if not self.is_over:
                self.drained()

    def _send_unsent(self, data: bytes = b"") -> None:
        """Send what there is room for, including more data, and keep the rest."""
        connection = self.connection
        unsent = self._unsent
        if not self._has_sent_headers:
            self._has_sent_headers = True
            connection.http2.send_headers(self._id, _HEADERS)
            connection.sent()
        # Only the part of the new data that has to wait is copied.
        new = memoryview(data)
        while new and not unsent and (room := connection.room(self._id)) > 0:
            view = new[:room]
            new = new[room:]
            connection.http2.send_data(self._id, view)
            connection.sent(len(view))
        unsent += new
        while unsent and (room := connection.room(self._id)) > 0:
            piece = unsent[:room]
            del unsent[:room]
            connection.http2.send_data(self._id, piece)
            connection.sent(len(piece))
        if unsent:
            connection.block(self._id)
            self.output.pause()
            # Small messages reserve no room, but a client can have many streams.
            if self.site.output_budget.used > self.site.output_budget.limit:
                self.site.output_budget.make_room(self.output, 0)

    def _send_status(self) -> None:
        if self._status is None or self.is_blocked:
            return
        fields = [] if self._has_sent_headers else _FIELDS
        is_plain = self._status is OK and not fields
        self._close_with(_SUCCESS if is_plain else _trailers(self._status, *fields))

    def _close_with(self, block: bytes) -> None:
        self.connection.http2.send_headers(self._id, block, is_last=True)
        self.connection.sent()
        self.abandon()

    # What the stream's Output expects of a protocol and of its transport.

    @property
    def transport(self) -> Self:
        return self

    @property
    def unsent_bytes(self) -> int:
        return len(self._unsent)

    def write(self, data: bytes) -> None:
        self._send_unsent(data)

    def pauseProducing(self) -> None:
        """Do nothing, because senders check whether the output is blocked."""

    def abortConnection(self) -> None:
        """Reset the stream, with a code that does not suggest a failed write."""
        self.connection.http2.reset(self._id, Reason.INTERNAL_ERROR)
        self.connection.sent()
        self.abandon()

    # The end.

    def _end(self, code: int) -> None:
        if (stats := self._stats) is not None:
            stats.open -= 1
            stats.handled[code] += 1
        self.site.arriving_bytes -= self._held
        self.is_over = True
        self._wants_input = False
        self._due_since = None
        self._received.clear()
        self._queued.clear()
        self.ended()

    def abandon(self, code: int = Code.CANCELLED) -> None:
        """End the call, and send nothing more. The code is only for the metrics."""
        self._status = None
        if not self.is_over:
            self._end(code)
        self.connection.remove_stream(self._id)
        if self._output is not None:
            self._unsent.clear()
            self._output.close()


def respond_at_once(connection: GrpcConnection, stream_id: int, message: bytes) -> bool:
    """Send a call's only message and its status, if there is room for them now."""
    if connection.channel.is_full or len(message) > _AT_ONCE_BYTES:
        return False
    data = len(message).to_bytes(PREFIX_BYTES) + message
    if is_sent := connection.http2.respond(stream_id, _HEADERS, data, _SUCCESS):
        connection.sent(len(data))
    return is_sent


def refuse_at_once(connection: GrpcConnection, stream_id: int, status: Status) -> None:
    """End a call that has been sent nothing yet."""
    block = _trailers(status, *_FIELDS)
    connection.http2.send_headers(stream_id, block, is_last=True)
    connection.sent()


@lru_cache(32)
def _trailers(status: Status, *fields: tuple[bytes, bytes]) -> bytes:
    # Encoding is slow, and an overloaded node ends thousands of calls in the same way.
    trailers = [*fields, (b"grpc-status", b"%d" % status.code)]
    if status.message:
        text = quote(status.message.strip(), _PLAIN, errors="replace")
        trailers.append((b"grpc-message", text.encode("ascii")))
    return encode(*trailers)

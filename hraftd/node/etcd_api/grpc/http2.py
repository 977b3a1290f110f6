"""
The server's side of HTTP/2 (RFC 9113), as far as gRPC needs it. It performs no I/O.

It never pushes, and queues no data: a caller sends only what :meth:`Http2.room` allows.
Input is acknowledged on arrival, so a client cannot overrun its windows. The caller
must limit the data that it keeps, the open streams, and the rate of
:attr:`Received.control_frames`, which covers the floods of section 10.5.

h2 is not used, because it took a third to a half of a leader's time.

It departs from the RFC on purpose in these ways:

- Priorities are ignored, even if a stream depends on itself.
- ``content-length`` is ignored, because gRPC's messages have their own lengths.
- Headers, including pseudo-headers, are checked only where they are used (8.2, 8.3),
  because etcd's Go client 3.5.0 sends an invalid ``:authority``.
- Closed streams are not remembered. Data or trailers on one are dropped, or answered
  with a reset if they cannot have crossed an earlier reset (5.1).
"""

from __future__ import annotations

import struct
from enum import IntEnum
from math import inf

import hpack
import msgspec

from hraftd.node.etcd_api.grpc.headers import Decoder

#: The maximum size of a call's headers, after decompression.
MAX_HEADER_BYTES = 16 * 1024

#: How much a client may send before this node acknowledges it.
WINDOW_BYTES = 1 << 20
_HALF_WINDOW = WINDOW_BYTES // 2

#: The limits for a header block as it arrives. Huffman's code makes some bytes longer.
_MAX_BLOCK_BYTES = 2 * MAX_HEADER_BYTES
_MAX_BLOCK_FRAMES = 64

#: The protocol's default limit for a frame's payload, which both directions keep.
FRAME_BYTES = 1 << 14
_DEFAULT_WINDOW = (1 << 16) - 1

#: The largest window. It also masks the reserved bit of an id or of an increment.
_MAX_WINDOW = _31_BITS = (1 << 31) - 1

#: The work of a frame is its size, except that data is mostly just copied: beyond its
#: first bytes, only one in this many counts.
_DATA_DISCOUNT = 64
_FIRST_DATA_BYTES = 32

#: A frame that affects every stream counts once more for each so many streams.
_STREAMS_PER_FRAME = 64

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

#: A frame's head: its length and type in one number, its flags, and its stream.
_HEAD = struct.Struct(">IBI")
_HEAD_BYTES = _HEAD.size
_SETTING = struct.Struct(">HI")

# Types of frames.
_DATA, _HEADERS, _PRIORITY, _RST_STREAM, _SETTINGS = range(5)
_PUSH_PROMISE, _PING, _GOAWAY, _WINDOW_UPDATE, _CONTINUATION = range(5, 10)

# Flags.
_END_STREAM = 1
_ACK = 1
_END_HEADERS = 4
_PADDED = 8
_HAS_PRIORITY = 32

# Settings.
_ENABLE_PUSH, _MAX_STREAMS, _INITIAL_WINDOW, _MAX_FRAME, _MAX_HEADER_LIST = range(2, 7)

#: The sizes that the payload of each rare control frame may have.
_SIZES = {
    _PRIORITY: [5],
    _RST_STREAM: [4],
    _SETTINGS: range(0, FRAME_BYTES, _SETTING.size),
    _GOAWAY: range(8, FRAME_BYTES + 1),
}

type _Bytes = bytes | bytearray | memoryview


class Reason(IntEnum):
    """Why a stream or a connection ends: HTTP/2's error codes."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class Http2Error(Exception):
    """The client has broken a rule or a limit, so its connection must end."""

    def __init__(self, reason: Reason = Reason.PROTOCOL_ERROR) -> None:
        super().__init__(reason.name)
        self.reason = reason


class Received(msgspec.Struct):
    """What a piece of input means."""

    #: How many bytes of the input have been taken.
    size: int
    #: The streams that have been reset. Nothing more may be sent on them.
    reset: set[int] = set()
    #: In order: a stream, its headers or some of its data, and whether that is the end.
    parts: list[tuple[int, dict[bytes, bytes] | bytes, bool]] = []
    #: The streams that may have more room than before; 0 stands for all.
    widened: set[int] = set()
    #: How many of the frames carried no request.
    control_frames: int = 0
    #: How many of those were the first window update of a new stream. gRPC's C core
    #: sends one with every call.
    first_updates: int = 0


class Http2:
    """
    The state of one connection.

    :ivar is_ending: whether the client will open no more streams, because it has sent
        GOAWAY or has seen this side's. Its open calls still go on.
    """

    def __init__(self, max_streams: int) -> None:
        """:param max_streams: the limit to announce. The caller enforces it."""
        self.is_ending = self._has_announced_end = False
        self._decoder = Decoder(MAX_HEADER_BYTES)
        self._output: list[_Bytes] = []
        self._has_preface = False
        #: The start of a frame.
        self._rest = b""
        #: The stream, the flags and the pieces of a header block that is incomplete.
        self._begun: tuple[int, int, list[bytes]] | None = None
        #: The highest stream that the client has opened, and that this side has reset.
        self._last_opened = self._last_reset = 0
        #: The highest stream that has had a window update.
        self._last_widened = 0
        self._window = self._initial_window = _DEFAULT_WINDOW
        #: For each open stream, by how much its window differs from the initial one.
        self._credit: dict[int, int] = {}
        #: The bytes to acknowledge, for each stream whose input has not ended.
        self._unacknowledged: dict[int, int] = {}
        #: The same for the connection.
        self._all_unacknowledged = 0
        settings = _SETTING.pack(_MAX_STREAMS, max_streams)
        settings += _SETTING.pack(_INITIAL_WINDOW, WINDOW_BYTES)
        settings += _SETTING.pack(_MAX_HEADER_LIST, MAX_HEADER_BYTES)
        self._send(_SETTINGS, 0, 0, settings)
        self._send(_WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4))

    # Input.

    def receive(self, data: bytes, work: float = inf) -> Received:
        """
        Handle input. After an :class:`Http2Error`, only :meth:`go_away` is left.

        :param work: take no further frame after about this many bytes of small ones.
            The caller must then pass the rest again.
        """
        received = Received(len(data))
        data = self._rest + data
        at = 0
        if not self._has_preface:
            if not _starts_with_preface(data):
                self._rest = data
                return received
            self._has_preface = True
            at = len(_PREFACE)
        available = len(data)
        while (start := at + _HEAD_BYTES) <= available:
            if work <= 0:
                received.size -= available - at
                self._rest = b""
                return received
            head, flags, stream_id = _HEAD.unpack_from(data, at)
            if (size := head >> 8) > FRAME_BYTES:
                raise Http2Error(Reason.FRAME_SIZE_ERROR)
            if (end := start + size) > available:
                break
            kind = head & 0xFF
            payload = data[start:end]
            at = end
            stream_id &= _31_BITS
            if kind == _DATA and size > _FIRST_DATA_BYTES:
                size = _FIRST_DATA_BYTES + size // _DATA_DISCOUNT
            work -= _HEAD_BYTES + size
            if self._begun is not None:
                self._continue(received, kind, flags, stream_id, payload)
            elif kind == _DATA:
                self._data(received, flags, stream_id, payload)
            elif kind == _HEADERS:
                self._headers(received, flags, stream_id, payload)
            else:
                received.control_frames += 1
                if kind == _WINDOW_UPDATE:
                    self._widen(received, stream_id, payload)
                elif kind == _PING:
                    self._ping(flags, stream_id, payload)
                else:
                    self._control(received, kind, flags, stream_id, payload)
        self._rest = data[at:]
        return received

    def _headers(self, into: Received, flags: int, stream_id: int, data: bytes) -> None:
        if flags != _END_HEADERS:
            data = _content(flags, data)
            if not flags & _END_HEADERS:
                self._begun = stream_id, flags & _END_STREAM, [data]
                into.control_frames += 1
                return
        try:
            headers = self._decoder.decode(data)
        except hpack.OversizedHeaderListError:
            raise Http2Error(Reason.ENHANCE_YOUR_CALM) from None
        except hpack.HPACKError:
            raise Http2Error(Reason.COMPRESSION_ERROR) from None
        is_last = flags & _END_STREAM != 0
        if stream_id > self._last_opened and stream_id & 1:
            self._last_opened = stream_id
            self._credit[stream_id] = 0
            if not is_last:
                self._unacknowledged[stream_id] = 0
            into.parts.append((stream_id, headers, is_last))
        elif is_last and b":method" not in headers:
            # Trailers mean nothing to gRPC, except that they end the request.
            into.control_frames += 1
            self._data(into, _END_STREAM, stream_id, b"")
        else:
            raise Http2Error

    def _continue(
        self, into: Received, kind: int, flags: int, stream_id: int, payload: bytes
    ) -> None:
        """Handle the frame that follows an incomplete header block."""
        assert self._begun is not None
        begun_id, first_flags, pieces = self._begun
        if kind != _CONTINUATION or stream_id != begun_id:
            raise Http2Error
        pieces.append(payload)
        if len(pieces) > _MAX_BLOCK_FRAMES or sum(map(len, pieces)) > _MAX_BLOCK_BYTES:
            raise Http2Error(Reason.ENHANCE_YOUR_CALM)
        if flags & _END_HEADERS:
            self._begun = None
            self._headers(into, first_flags | _END_HEADERS, stream_id, b"".join(pieces))
        else:
            into.control_frames += 1

    def _data(self, into: Received, flags: int, stream_id: int, payload: bytes) -> None:
        self._all_unacknowledged += len(payload)
        if self._all_unacknowledged >= _HALF_WINDOW:
            self._send(_WINDOW_UPDATE, 0, 0, self._all_unacknowledged.to_bytes(4))
            self._all_unacknowledged = 0
        data = _content(_PADDED, payload) if flags & _PADDED else payload
        if stream_id not in self._unacknowledged:
            # The client may not have known yet that this side has reset the stream.
            if self._is_open(stream_id) or stream_id > self._last_reset:
                self._abort(into, stream_id, Reason.STREAM_CLOSED)
            elif not data:
                into.control_frames += 1
        elif flags & _END_STREAM:
            del self._unacknowledged[stream_id]
            into.parts.append((stream_id, data, True))
        else:
            if (size := self._unacknowledged[stream_id] + len(payload)) >= _HALF_WINDOW:
                self._send(_WINDOW_UPDATE, 0, stream_id, size.to_bytes(4))
                size = 0
            self._unacknowledged[stream_id] = size
            into.parts.append((stream_id, data, False))
            if not data:
                into.control_frames += 1

    def _widen(self, into: Received, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(Reason.FRAME_SIZE_ERROR)
        if not (size := int.from_bytes(payload) & _31_BITS):
            raise Http2Error
        if stream_id > self._last_widened:
            self._last_widened = stream_id
            into.first_updates += 1
        if not stream_id:
            # The caller visits every waiting stream, so tell it only if that can help.
            if self._window < FRAME_BYTES:
                into.widened.add(0)
            self._window += size
            if self._window > _MAX_WINDOW:
                raise Http2Error(Reason.FLOW_CONTROL_ERROR)
        elif self._is_open(stream_id):
            into.widened.add(stream_id)
            self._credit[stream_id] += size
            if self._initial_window + self._credit[stream_id] > _MAX_WINDOW:
                self._abort(into, stream_id, Reason.FLOW_CONTROL_ERROR)

    def _ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 8:
            raise Http2Error(Reason.FRAME_SIZE_ERROR)
        if stream_id:
            raise Http2Error
        if not flags & _ACK:
            self._send(_PING, _ACK, 0, payload)
        elif self._has_announced_end:
            self.is_ending = True

    def _control(
        self, into: Received, kind: int, flags: int, stream_id: int, payload: bytes
    ) -> None:
        """Handle any other frame. Those of unknown types are ignored."""
        if kind in _SIZES and len(payload) not in _SIZES[kind]:
            raise Http2Error(Reason.FRAME_SIZE_ERROR)
        misplaced = (_SETTINGS, _GOAWAY) if stream_id else (_PRIORITY,)
        if kind in misplaced or kind in (_PUSH_PROMISE, _CONTINUATION):
            raise Http2Error
        if kind == _RST_STREAM and self._is_open(stream_id):
            self._forget(stream_id)
            into.reset.add(stream_id)
        elif kind == _SETTINGS and not flags & _ACK:
            self._apply_settings(into, payload)
        elif kind == _SETTINGS and payload:
            raise Http2Error(Reason.FRAME_SIZE_ERROR)
        elif kind == _GOAWAY:
            self.is_ending = True

    def _apply_settings(self, into: Received, payload: bytes) -> None:
        """Only the window matters, since frames are never large, nor use a table."""
        before = widest = self._initial_window
        for setting, value in _SETTING.iter_unpack(payload):
            if setting == _INITIAL_WINDOW:
                self._initial_window = value
                widest = max(widest, value)
            elif (setting == _ENABLE_PUSH and value > 1) or (
                setting == _MAX_FRAME and not FRAME_BYTES <= value < 1 << 24
            ):
                raise Http2Error
        # Only a wider window is worth the work that grows with the number of streams.
        if widest > before:
            if widest + max([0, *self._credit.values()]) > _MAX_WINDOW:
                raise Http2Error(Reason.FLOW_CONTROL_ERROR)
            into.widened.add(0)
            into.control_frames += len(self._credit) // _STREAMS_PER_FRAME
        self._send(_SETTINGS, _ACK, 0, b"")

    def _is_open(self, stream_id: int) -> bool:
        """Return whether a stream is open. It is an error if it cannot have been."""
        if stream_id > self._last_opened or not stream_id & 1:
            raise Http2Error
        return stream_id in self._credit

    def _abort(self, into: Received, stream_id: int, reason: Reason) -> None:
        self.reset(stream_id, reason)
        into.reset.add(stream_id)
        into.control_frames += 1

    def _forget(self, stream_id: int) -> None:
        self._credit.pop(stream_id, None)
        self._unacknowledged.pop(stream_id, None)

    # Output.

    def room(self, stream_id: int = 0) -> int:
        """Return how much data an open stream's next frame may have; 0 is for any."""
        if not stream_id:
            return min(self._window, FRAME_BYTES)
        own = self._initial_window + self._credit[stream_id]
        return min(own, self._window, FRAME_BYTES)

    def own_window(self, stream_id: int = 0) -> int:
        """Return a stream's window, not the connection's; 0 is for a new stream."""
        return self._initial_window + self._credit.get(stream_id, 0)

    def send_headers(self, stream_id: int, block: bytes, is_last: bool = False) -> None:
        """Send encoded headers. The last ones also tell the client to stop sending."""
        kind = _HEADERS
        flags = _END_STREAM if is_last else 0
        while len(block) > FRAME_BYTES:
            self._send(kind, flags, stream_id, block[:FRAME_BYTES])
            kind = _CONTINUATION
            flags = 0
            block = block[FRAME_BYTES:]
        self._send(kind, flags | _END_HEADERS, stream_id, block)
        if is_last and stream_id in self._unacknowledged:
            self.reset(stream_id, Reason.NO_ERROR)
        elif is_last:
            del self._credit[stream_id]

    def send_data(self, stream_id: int, data: _Bytes) -> None:
        """Send data, which must fit into the stream's :meth:`room`."""
        self._window -= len(data)
        self._credit[stream_id] -= len(data)
        self._send(_DATA, 0, stream_id, data)

    def respond(self, stream_id: int, first: bytes, data: bytes, last: bytes) -> bool:
        """
        Send short headers, data and trailers, and return whether that was possible.

        It is not if the request has yet to end, or if the data exceeds a window.
        """
        size = len(data)
        own = self._initial_window + self._credit[stream_id]
        if size > min(own, self._window) or stream_id in self._unacknowledged:
            return False
        self._window -= size
        del self._credit[stream_id]
        pack = _HEAD.pack
        self._output += pack(len(first) << 8 | _HEADERS, _END_HEADERS, stream_id), first
        rest: _Bytes = data
        while len(rest) > FRAME_BYTES:
            view = memoryview(rest)
            self._send(_DATA, 0, stream_id, view[:FRAME_BYTES])
            rest = view[FRAME_BYTES:]
        self._output += (
            pack(len(rest) << 8 | _DATA, 0, stream_id),
            rest,
            pack(len(last) << 8 | _HEADERS, _END_HEADERS | _END_STREAM, stream_id),
            last,
        )
        return True

    def reset(self, stream_id: int, reason: Reason) -> None:
        """End a stream in both directions."""
        self._forget(stream_id)
        self._last_reset = max(self._last_reset, stream_id)
        self._send(_RST_STREAM, 0, stream_id, reason.to_bytes(4))

    def allow_streams(self, most: int) -> None:
        """Announce a new limit for the streams that may be open at once."""
        self._send(_SETTINGS, 0, 0, _SETTING.pack(_MAX_STREAMS, most))

    def announce_end(self) -> None:
        """
        Tell the client once to open no more streams, without refusing any (6.8).

        Its answer to the ping follows the last stream that it has opened.
        """
        if not self._has_announced_end:
            self._has_announced_end = True
            self._send(
                _GOAWAY, 0, 0, _31_BITS.to_bytes(4) + Reason.NO_ERROR.to_bytes(4)
            )
            self._send(_PING, 0, 0, bytes(8))

    def go_away(self, reason: Reason) -> None:
        """Announce the end, and the last stream that the client must not retry."""
        self._send(_GOAWAY, 0, 0, self._last_opened.to_bytes(4) + reason.to_bytes(4))

    def _send(self, kind: int, flags: int, stream_id: int, payload: _Bytes) -> None:
        self._output += _HEAD.pack(len(payload) << 8 | kind, flags, stream_id), payload

    def take_output(self) -> bytes:
        """Return the frames to send, and forget them."""
        output, self._output = self._output, []
        return b"".join(output)


def _starts_with_preface(data: bytes) -> bool:
    """Return whether the preface and the head of its SETTINGS frame have arrived."""
    if not _PREFACE.startswith(data[: len(_PREFACE)]):
        raise Http2Error
    if len(data) < len(_PREFACE) + _HEAD_BYTES:
        return False
    head, flags, _ = _HEAD.unpack_from(data, len(_PREFACE))
    if head & 0xFF != _SETTINGS or flags & _ACK:
        raise Http2Error
    return True


def _content(flags: int, payload: bytes) -> bytes:
    """Return a frame's payload without the padding and priority that it has."""
    start, end = 5 if flags & _HAS_PRIORITY else 0, len(payload)
    if flags & _PADDED:
        start, end = start + 1, end - int.from_bytes(payload[:1])
    if start > len(payload):
        raise Http2Error(Reason.FRAME_SIZE_ERROR)
    if start > end:
        raise Http2Error
    return payload[start:end]

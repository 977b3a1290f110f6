"""
Reads and writes AMP boxes, limiting the memory that a peer can make us use.

AMP limits the size of keys and values, but not how many of them a box has or how many
boxes are waiting for a response. :class:`BoxStream` limits both. If a peer sends an
oversized box or invalid AMP, its connection is aborted, which frees the memory.

Interpreting the boxes is left to the subclasses in :mod:`hraftd.peers.inbound` and
:mod:`hraftd.peers.outbound`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone

from hraftd.common.keepalive import enable_keepalive
from hraftd.common.reactor_patches import write_directly
from hraftd.common.spelling import NATIVE
from hraftd.server.monitoring.stats import PeerTraffic

if TYPE_CHECKING:
    from twisted.python.failure import Failure

#: The maximum size of a box, in bytes, until the peer's Hello is accepted.
MAX_FIRST_BOX = 64 << 10

#: The maximum size of a box, in bytes, once the peer's Hello is accepted. It also
#: limits the total size of that peer's unanswered boxes.
MAX_BOX = 32 << 20

#: The overhead charged for each key-value pair, in bytes: roughly the size of its
#: Python objects. Without it, a box of many empty values would use far more memory than
#: is counted.
PAIR_COST = 256

#: ``PAIR_COST`` minus the four length bytes, which are already counted on the wire.
_PAIR_OVERHEAD = PAIR_COST - 4

#: The overhead charged for each unanswered box, in bytes: roughly the size of the
#: request's Python objects.
REQUEST_OVERHEAD = 4 << 10

#: The first bytes of a TLS connection.
_TLS = b"\x16\x03"

#: A connection is dropped after this many seconds without a TCP acknowledgement.
#: Request timeouts do not cover idle connections: a follower may send the leader
#: nothing for days, by which time a firewall may have dropped the connection.
SILENT_SECONDS = 10


class BoxStream(Protocol):
    """
    A connection that reads and writes boxes, and refuses oversized boxes.

    Subclasses implement :meth:`received` and :meth:`drop`, and :meth:`drop` must call
    :meth:`abort`.

    On an inbound connection, this object is also registered as the transport's
    streaming producer, so that it can stop reading requests while the peer is not
    reading our responses.

    :ivar limit: the maximum size of a box in bytes, including an overhead of
        ``PAIR_COST`` for each key-value pair.
    :ivar box_size: the size so far of the box that is being received.
    :ivar traffic: counts the bytes. After the handshake, it is replaced by the counters
        that all connections with that peer share.
    """

    #: Both an ITCPTransport and an IConsumer; no Twisted interface combines the two.
    transport: Any

    limit = MAX_FIRST_BOX
    box_size = 0
    spelling = NATIVE

    #: Received bytes that do not form a whole pair yet, and the pairs of the current
    #: box.
    _unread = b""
    _box: dict[bytes, bytes]

    _is_producer = False
    #: Whether the peer is reading our output too slowly.
    _congested = False
    #: The total size of the received boxes that are still unanswered.
    _unanswered = 0
    #: Whether reading is paused for either of these two reasons.
    _paused = False
    _has_ended = False

    def __init__(self) -> None:
        self._box = {}
        self.traffic = PeerTraffic()

    def received(self, box: dict[bytes, bytes]) -> None:
        """Handle a complete box. Subclasses must implement this."""
        raise NotImplementedError

    def drop(self, what: str, details: str = "") -> None:
        """
        Abort the connection because the peer misbehaved.

        This is called when the bytes are not valid AMP or a box is too large.
        Subclasses must implement it, and must call :meth:`abort`, or parsing would
        continue.

        :param what: a verb phrase, such as "sent invalid AMP".
        :param details: appended to ``what``; may quote what the peer sent.
        """
        raise NotImplementedError

    def connectionMade(self) -> None:
        """Turn off Nagle's algorithm, and turn on TCP keepalive."""
        if not ITCPTransport.providedBy(self.transport):
            return
        # macOS and the BSDs refuse options on a connection that was just reset. The
        # reactor reports the loss of such a connection as usual.
        with suppress(OSError):
            self.transport.setTcpNoDelay(True)
        enable_keepalive(
            self.transport,
            idle=SILENT_SECONDS,
            interval=2,
            count=5,
            timeout=SILENT_SECONDS,
        )

    def send(self, written: bytes) -> None:
        """Write an AMP box to the socket directly if possible; otherwise buffer it."""
        self.traffic.sent_bytes += len(written)
        write_directly(self.transport, written)

    def dataReceived(self, data: bytes) -> None:
        """Parse and handle complete boxes, unless reading is paused or has stopped."""
        self.traffic.received_bytes += len(data)
        self._unread += data
        while (
            self._unread
            and not (self._paused or self._has_ended)
            and self._read_pairs()
        ):
            box, self._box = self._box, {}
            self.received(box)
            self.box_size = 0

    def _read_pairs(self) -> bool:
        """
        Parse an AMP box's key-value pairs; return whether the box is complete.

        Parsing stops at the size limit.
        """
        data = self._unread
        box = self._box
        limit = self.limit
        position = 0
        end = len(data)
        # The size charged to the box in addition to the bytes before ``position``.
        overhead = self.box_size
        is_complete = False
        while position + 2 <= end:
            # A key's length takes two bytes. The first must be 0, since a key is at
            # most 255 bytes long.
            if data[position]:
                if data[:2] == _TLS:
                    self.drop(f"uses TLS; start this node with {self.spelling.tls} too")
                else:
                    self.drop("sent invalid AMP")
                break
            key_at = position + 2
            key_end = key_at + data[position + 1]
            if key_end == key_at:
                position = key_at
                is_complete = True
                break
            value_at = key_end + 2
            if value_at > end:
                break
            value_end = value_at + (data[key_end] << 8 | data[key_end + 1])
            if overhead + _PAIR_OVERHEAD + value_end > limit:
                self.drop(f"sent an AMP box larger than {limit} bytes")
                break
            if value_end > end:
                break
            box[data[key_at:key_end]] = data[value_at:value_end]
            overhead += _PAIR_OVERHEAD
            position = value_end
        self._unread = data[position:]
        terminator_size = 2 if is_complete else 0
        self.box_size = overhead + position - terminator_size
        return is_complete

    def abort(self) -> None:
        """Close the connection at once, and drop everything in its buffers."""
        if not self._has_ended:
            self._has_ended = True
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Discard any partially received box."""
        self._has_ended = True
        self._unread = b""
        self._box = {}

    def limit_unanswered(self) -> None:
        """Enable backpressure: pause reading while the peer isn't reading responses."""
        self._is_producer = True
        self.transport.registerProducer(self, True)

    def close(self) -> None:
        """Close the connection when the write buffer is empty."""
        if self._is_producer:
            # A transport does not close while a producer is registered.
            self._is_producer = False
            self.transport.unregisterProducer()
        self.transport.loseConnection()

    def asked(self, size: int) -> None:
        """
        Record a pending request, and pause reading if too much data is pending.

        Call this only after the box has been handled. Otherwise a response sent while
        handling it could re-enter the parser.
        """
        self._unanswered += size + REQUEST_OVERHEAD
        if self._unanswered > MAX_BOX:
            self._pause_or_resume()

    def answered(self, size: int) -> None:
        """Stop counting a request as pending, now that it has been answered."""
        self._unanswered -= size + REQUEST_OVERHEAD
        if self._paused:
            self._pause_or_resume()

    def pauseProducing(self) -> None:
        """Stop reading, since the transport's write buffer is full."""
        self._congested = True
        self._pause_or_resume()

    def resumeProducing(self) -> None:
        """Resume reading, since the transport's write buffer is empty."""
        self._congested = False
        self._pause_or_resume()

    def stopProducing(self) -> None:
        """Do nothing; Twisted calls this when the connection is lost."""

    def _pause_or_resume(self) -> None:
        should_pause = self._congested or self._unanswered > MAX_BOX
        if self._has_ended or should_pause == self._paused:
            return
        self._paused = should_pause
        if should_pause:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()
            self.dataReceived(b"")

"""
AMP boxes on a connection, with a limit on the memory that a peer can make us use.

AMP limits the size of a key and of a value, but neither how many of them a box has nor
how many boxes wait for an answer. :class:`BoxStream` limits both. If a peer sends too
large a box, or bytes that are no AMP, its connection is aborted, which frees the
memory.

What they mean is up to its subclasses, in :mod:`hraftd.peers.inbound` and
:mod:`hraftd.peers.outbound`.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import ISystemHandle, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone

from hraftd.common.reactor_patches import send_at_once

if TYPE_CHECKING:
    from twisted.python.failure import Failure

#: Bytes of a box from a peer whose Hello is not accepted yet.
MAX_FIRST_BOX = 64 << 10

#: Bytes of a box from a peer whose Hello is accepted, and bytes of all its boxes that
#: wait for an answer.
MAX_BOX = 32 << 20

#: Bytes that each pair of key and value counts in addition to its own: about what
#: Python's objects for them need. Otherwise a box of many empty values would need far
#: more memory than it counts.
PAIR_COST = 256

#: The same without the four bytes on the wire for the lengths of key and value.
_BESIDES_PAIR = PAIR_COST - 4

#: Bytes that each box waiting for its answer counts in addition: about what Python's
#: objects for the request need.
QUESTION_COST = 4 << 10

#: The first bytes of a connection with TLS.
_TLS = b"\x16\x03"

#: Seconds without an acknowledgement of TCP after which a connection is lost. Timeouts
#: of requests cover only connections with requests: a follower may send the leader none
#: for days, until a firewall has dropped the idle connection.
SILENT_SECONDS = 10

#: The socket options for that and their values; not every system has all of them.
_TCP_OPTIONS = (
    ("TCP_KEEPIDLE", SILENT_SECONDS),
    ("TCP_KEEPINTVL", 2),
    ("TCP_KEEPCNT", 5),
    ("TCP_USER_TIMEOUT", SILENT_SECONDS * 1000),
)


class BoxStream(Protocol):
    """
    A connection that reads and writes boxes; refuses boxes beyond a limit.

    On an inbound connection it is the transport's streaming producer: it stops reading
    while the peer does not read our answers.

    :ivar limit: bytes that a box may have, with ``PAIR_COST`` for each pair.
    :ivar box_size: bytes of the box that is being received.
    """

    #: ITCPTransport and also IConsumer; no interface of Twisted is both.
    transport: Any

    limit = MAX_FIRST_BOX
    box_size = 0

    #: Received bytes that are no whole pair yet, and the pairs of the current box.
    _unread = b""
    _box: dict[bytes, bytes]

    _is_producer = False
    #: Whether the peer does not read fast enough what we have written.
    _congested = False
    #: Bytes of received boxes that are not answered.
    _unanswered = 0
    #: Whether one of these two is the reason that nothing is read.
    _paused = False
    _over = False

    def __init__(self) -> None:
        self._box = {}

    def received(self, box: dict[bytes, bytes]) -> None:
        """Take a box."""
        raise NotImplementedError

    def drop(self, what: str, details: str = "") -> None:
        """
        Abort the connection because of something that the peer did.

        :param what: a predicate, such as "sent bytes that are no AMP".
        :param details: added to it; may quote what the peer sent.
        """
        raise NotImplementedError

    def connectionMade(self) -> None:
        """Turn off Nagle's algorithm, and turn on checks that the peer is there."""
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            self.transport.setTcpKeepAlive(True)
            if ISystemHandle.providedBy(self.transport):
                tcp: Any = self.transport.getHandle()
                for name, value in _TCP_OPTIONS:
                    if (option := getattr(socket, name, None)) is not None:
                        tcp.setsockopt(socket.IPPROTO_TCP, option, value)

    def send(self, written: bytes) -> None:
        """Send a box: directly if the socket has room, else through the buffer."""
        send_at_once(self.transport, written)

    def dataReceived(self, data: bytes) -> None:
        """Pass on each complete box, unless reading is paused or all is over."""
        self._unread += data
        while self._unread and not (self._paused or self._over) and self._read_pairs():
            box, self._box = self._box, {}
            self.received(box)
            self.box_size = 0

    def _read_pairs(self) -> bool:
        """Read keys and values, while they are allowed; return whether the box ends."""
        data, box, limit = self._unread, self._box, self.limit
        position, end = 0, len(data)
        # What the box counts in addition to the bytes before ``position``.
        besides = self.box_size
        is_complete = False
        while position + 2 <= end:
            # A key's length has two bytes; the first is 0, as a key has at most 255.
            if data[position]:
                if data[:2] == _TLS:
                    self.drop("speaks TLS; start this node with --secure too")
                else:
                    self.drop("sent bytes that are no AMP")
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
            if besides + _BESIDES_PAIR + value_end > limit:
                self.drop(f"sent a box of more than {limit} bytes")
                break
            if value_end > end:
                break
            box[data[key_at:key_end]] = data[value_at:value_end]
            besides += _BESIDES_PAIR
            position = value_end
        self._unread = data[position:]
        self.box_size = besides + position - 2 * is_complete
        return is_complete

    def abort(self) -> None:
        """Close the connection at once, and drop everything in its buffers."""
        if not self._over:
            self._over = True
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Drop the received bytes that are no complete box."""
        self._over = True
        self._unread, self._box = b"", {}

    def limit_unanswered(self) -> None:
        """From now on, stop reading while the peer does not read our answers."""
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
        Count a box that waits for its answer; stop reading if there are too many bytes.

        To be called after the box has been handled: an answer during that could resume
        the parser within itself.
        """
        self._unanswered += size + QUESTION_COST
        if self._unanswered > MAX_BOX:
            self._pause_or_resume()

    def answered(self, size: int) -> None:
        """Count a box no more, since it is answered."""
        self._unanswered -= size + QUESTION_COST
        if self._paused:
            self._pause_or_resume()

    def pauseProducing(self) -> None:
        """Stop reading, since the transport's write buffer is full."""
        self._congested = True
        self._pause_or_resume()

    def resumeProducing(self) -> None:
        """Continue to read, since the transport's write buffer is empty."""
        self._congested = False
        self._pause_or_resume()

    def stopProducing(self) -> None:
        """Do nothing: the connection is lost."""

    def _pause_or_resume(self) -> None:
        pauses = self._congested or self._unanswered > MAX_BOX
        if self._over or pauses == self._paused:
            return
        self._paused = pauses
        if pauses:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()
            self.dataReceived(b"")

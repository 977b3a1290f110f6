"""
Limits the forwarded requests that are in flight on one connection.

A peer that holds too many requests stops reading from the connection, which would block
our vote requests too. So further requests wait here, in order, until it has responded.
The limits on a leader's pending proposals also bound those that wait.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.common.tuning import Tuning

#: How many forwarded requests, and how many bytes of them, may be unanswered. A single
#: request may be larger.
MAX_FORWARDED = 1000
MAX_FORWARDED_BYTES = 8 << 20


@define(eq=False)
class ForwardingWindow:
    """The count of the requests in flight, and the queue of those that do not fit."""

    #: Sends an encoded request, given its tag.
    _send: Callable[[bytes, bytes], object]
    #: The requests that the peer has not answered, and their bytes. That includes those
    #: that have timed out, since the peer is still holding them.
    _in_flight: int = field(default=0, init=False)
    _in_flight_bytes: int = field(default=0, init=False)
    #: The unsent requests by tag, oldest first, and their bytes.
    _queue: OrderedDict[bytes, bytes] = field(factory=OrderedDict, init=False)
    _queued_bytes: int = field(default=0, init=False)

    def check_capacity(self, size: int, tuning: Tuning) -> None:
        """Raise ``Overloaded`` if the queue would exceed a leader's own limits."""
        count = self._in_flight + len(self._queue)
        total = self._in_flight_bytes + self._queued_bytes + size
        is_full = count >= tuning.pending_proposals or total > tuning.pending_bytes
        if is_full and (self._queue or not self._fits(size)):
            raise Overloaded()

    def add(self, tag: bytes, request: bytes, *, is_urgent: bool) -> None:
        """Send a request as soon as it fits; an urgent one goes before the others."""
        self._queue[tag] = request
        self._queued_bytes += len(request)
        if is_urgent:
            self._queue.move_to_end(tag, last=False)
        self._send_queued()

    def discard(self, tag: bytes) -> None:
        """Remove an unsent request from the queue."""
        self._queued_bytes -= len(self._queue.pop(tag))

    def record_response(self, size: int) -> None:
        """Make room for other requests, because one of this size has been answered."""
        self._in_flight -= 1
        self._in_flight_bytes -= size
        self._send_queued()

    def _fits(self, size: int) -> bool:
        has_room = self._in_flight_bytes + size <= MAX_FORWARDED_BYTES
        return not self._in_flight or (has_room and self._in_flight < MAX_FORWARDED)

    def _send_queued(self) -> None:
        while self._queue:
            tag, request = next(iter(self._queue.items()))
            if not self._fits(len(request)):
                return
            self.discard(tag)
            self._in_flight += 1
            self._in_flight_bytes += len(request)
            self._send(tag, request)

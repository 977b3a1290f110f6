"""
Limits the number of requests in flight to each node, and so the number of connections.

Further requests wait in a queue. Each event loop has its own queues, and so do the
threads of a blocking client together. A loop that is blocked or abandoned therefore
never holds up another loop, or the background thread.

Like :mod:`hraftd.client.pool`, this module has no lock, because a signal handler may
use the client in the middle of another call.
It relies on the atomic operations of sets and dictionaries instead.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

#: How many ordinary requests may be in flight to one node. Renewals are counted apart.
MAX_IN_FLIGHT = 32


class Ticket:
    """
    One attempt's place in a :class:`RequestQueue`.

    :ivar wake: set by the waiter; called when the attempt is admitted, in the thread
        that made room for it. It must not resume the attempt before it returns.
    """

    __slots__ = ("has_left", "is_admitted", "wake")

    def __init__(self) -> None:
        self.is_admitted = False
        self.has_left = False
        self.wake: Callable[[], object] | None = None


class RequestQueue:
    """
    Admits the requests for one node in order of arrival, retries first.

    :ivar admissions: how many requests have been admitted after waiting.
    """

    def __init__(self) -> None:
        self._admitted: set[Ticket] = set()
        self._retries: OrderedDict[Ticket, None] = OrderedDict()
        self._others: OrderedDict[Ticket, None] = OrderedDict()
        self.admissions = 0

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight, and so none is waiting."""
        return not self._admitted

    def enter(self, ticket: Ticket, *, is_retry: bool) -> None:
        """
        Admit a ticket now or later. Always call :meth:`leave` afterwards.

        :param is_retry: whether the request has already made an attempt. It then does
            not have to wait for the whole queue a second time.
        """
        if self._retries or self._others or not self._admit(ticket):
            (self._retries if is_retry else self._others)[ticket] = None
            # Another thread may have made room since the check.
            self._admit_next()

    def leave(self, ticket: Ticket) -> None:
        """Remove a ticket, whether or not it was admitted."""
        ticket.has_left = True
        self._admitted.discard(ticket)
        if self._retries or self._others:
            self._retries.pop(ticket, None)
            self._others.pop(ticket, None)
            self._admit_next()

    def _admit(self, ticket: Ticket) -> bool:
        # Adding before counting keeps two threads from both taking the last place.
        self._admitted.add(ticket)
        if len(self._admitted) > MAX_IN_FLIGHT:
            self._admitted.discard(ticket)
            return False
        ticket.is_admitted = True
        return True

    def _admit_next(self) -> None:
        while len(self._admitted) < MAX_IN_FLIGHT:
            try:
                ticket, _ = (self._retries or self._others).popitem(last=False)
            except KeyError:
                if self._retries or self._others:
                    # Another thread took the last retry.
                    continue
                return
            if not self._admit(ticket):
                # Another thread took the room.
                self._retries[ticket] = None
                continue
            self.admissions += 1
            if ticket.has_left:
                # Its own thread gave up just now.
                self._admitted.discard(ticket)
            elif (wake := ticket.wake) is not None:
                wake()


class ConnectionLimit:
    """The queues of one event loop, or of all threads."""

    def __init__(self) -> None:
        self._queues: dict[tuple[str, bool], RequestQueue] = {}

    def queue(self, address: str, is_renewal: bool) -> RequestQueue:
        """Return the queue for a node. Renewals have one of their own."""
        queue = self._queues.get((address, is_renewal))
        if queue is None:
            for key, other in self._queues.copy().items():
                if other.is_idle:
                    self._queues.pop(key, None)
            queue = self._queues.setdefault((address, is_renewal), RequestQueue())
        return queue

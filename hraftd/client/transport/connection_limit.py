"""
Limits the number of requests in flight to each node, and so the number of connections.

Further requests wait in a queue. Each event loop has its own queues, and so do the
threads of a blocking client together. A loop that is blocked or abandoned therefore
never holds up another loop, or the background thread.

A TLS handshake costs as much processor time as many requests. The limit therefore
starts at four, and rises with each connection that is opened. Meanwhile the queued
requests take turns on the connections that exist.

Like :mod:`hraftd.client.transport.pool`, this module has no lock, because a signal
handler may use the client in the middle of another call. It relies on the atomic
operations of sets and dictionaries instead.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import IntEnum, auto
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

#: How many ordinary requests may be in flight to one node. Renewals are counted apart.
MAX_IN_FLIGHT = 32

#: How many more requests may be in flight than there are connections to the node.
MAX_CONNECTING = 4


class Lane(IntEnum):
    """The kinds of request that do not wait for each other."""

    ORDINARY = auto()
    RENEWAL = auto()
    STREAM = auto()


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

    def __init__(self, capacity: Callable[[], int]) -> None:
        """
        Create an empty queue.

        :param capacity: returns how many requests may be in flight at the moment, which
            is at least :data:`MAX_CONNECTING`.
        """
        self._capacity = capacity
        self._admitted: set[Ticket] = set()
        self._retries: OrderedDict[Ticket, None] = OrderedDict()
        self._others: OrderedDict[Ticket, None] = OrderedDict()
        self.admissions = 0

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight, and so none is waiting."""
        return not self._admitted

    @property
    def in_flight(self) -> int:
        """The number of requests that have been admitted, and have not left."""
        return len(self._admitted)

    def enter(self, ticket: Ticket, *, is_retry: bool) -> None:
        """
        Admit a ticket now or later. Always call :meth:`leave` afterwards.

        :param is_retry: whether the request has already made an attempt. It then does
            not have to wait for the whole queue a second time.
        """
        if self._retries or self._others or not self._admit(ticket):
            (self._retries if is_retry else self._others)[ticket] = None
            # Another thread may have made room since the check.
            self.admit_more()

    def leave(self, ticket: Ticket) -> None:
        """Remove a ticket, whether or not it was admitted."""
        ticket.has_left = True
        self._admitted.discard(ticket)
        if self._retries or self._others:
            self._retries.pop(ticket, None)
            self._others.pop(ticket, None)
            self.admit_more()

    def _admit(self, ticket: Ticket) -> bool:
        # Adding before counting keeps two threads from both taking the last place.
        self._admitted.add(ticket)
        in_flight = len(self._admitted)
        if in_flight > MAX_CONNECTING and in_flight > self._capacity():
            self._admitted.discard(ticket)
            return False
        ticket.is_admitted = True
        return True

    def admit_more(self) -> None:
        """Admit as many waiting tickets as there is room for."""
        while len(self._admitted) < self._capacity():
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
        self._queues: dict[tuple[str, Lane], RequestQueue] = {}

    def queue(
        self, address: str, lane: Lane, capacity: Callable[[str], int]
    ) -> RequestQueue:
        """
        Return one of a node's queues.

        :param capacity: returns the capacity of the lane's queue for a node.
        """
        queue = self._queues.get((address, lane))
        if queue is None:
            for key, other in self._queues.copy().items():
                if other.is_idle:
                    self._queues.pop(key, None)
            queue = RequestQueue(partial(capacity, address))
            queue = self._queues.setdefault((address, lane), queue)
        return queue

    def admit_more(self) -> None:
        """Admit waiting requests, because a new connection has raised the capacity."""
        for queue in self._queues.copy().values():
            queue.admit_more()

"""
A pool of idle connections, shared by all threads and event loops that use a client.

The pool has no lock, because a signal handler or a ``__del__`` method may use the
client in the middle of another call, and would deadlock if that call held the lock.
Instead, the pool relies on a deque's atomic operations: the thread that pops a
connection owns it.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from hraftd.client.transport.connection_limit import MAX_IN_FLIGHT
from hraftd.clock import steady_seconds

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall

    from hraftd.client.transport.sockets import Connection

#: How many idle connections to one node are kept.
MAX_IDLE = MAX_IN_FLIGHT

#: Seconds after which an idle connection is no longer reused. The next sweep closes it,
#: within the same time again. A node closes idle connections after 75 seconds.
IDLE_SECONDS = 30.0

#: Connections with the time at which each expires, the oldest first.
type _Idle = "deque[tuple[Connection, float]]"


class ConnectionPool:
    """A pool of idle connections. All methods except ``close`` are thread-safe."""

    def __init__(self, reactor: Any) -> None:
        """
        Create an empty pool.

        :param reactor: runs the timer that closes expired connections.
        """
        self._reactor = reactor
        self._seconds = steady_seconds(reactor)
        self._idle: dict[str, _Idle] = {}
        #: The open connections to each node, idle or not, which keep their set alive.
        self._open: WeakValueDictionary[str, set[int]] = WeakValueDictionary()
        self._timer: IDelayedCall | None = None
        self._is_closed = False

    def register(self, address: str, connection: Connection) -> None:
        """Count a new connection until it is closed."""
        connection.join(self._open.setdefault(address, set()))

    def count(self, address: str) -> int:
        """Return how many connections to a node are open, whether idle or in use."""
        return len(self._open.get(address, ()))

    def take(self, address: str) -> Connection | None:
        """Remove and return the most recently used connection that still works."""
        idle = self._idle.get(address)
        with suppress(IndexError):
            while idle:
                connection, expiry = idle.pop()
                # A write on a connection that the node has closed would have an unknown
                # outcome, although it never arrives.
                if self._seconds() < expiry and connection.is_idle():
                    return connection
                connection.close()
        return None

    def put(self, address: str, connection: Connection) -> None:
        """Return a connection to the pool, or close it if the pool is full."""
        idle = self._idle.setdefault(address, deque())
        if len(idle) >= MAX_IDLE:
            connection.close()
            return
        connection.is_reused = True
        idle.append((connection, self._seconds() + IDLE_SECONDS))
        # Checked last, since the reactor's thread may be closing or sweeping the pool.
        if self._is_closed:
            self.clear()
        elif self._timer is None:
            self._reactor.callFromThread(self._schedule_sweep)

    def clear(self) -> None:
        """Close all idle connections."""
        for address in list(self._idle):
            self.discard(address)

    def discard(self, address: str) -> None:
        """Close the idle connections to one node."""
        idle = self._idle.get(address)
        with suppress(IndexError):
            while idle:
                connection, _ = idle.pop()
                connection.close()

    def close(self) -> None:
        """
        Close all idle connections, and stop accepting new ones.

        Call this only from the reactor's thread.
        """
        self.stop_pooling()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def stop_pooling(self) -> None:
        """Like :meth:`close`, but leave the timer to expire."""
        self._is_closed = True
        self.clear()

    def _schedule_sweep(self) -> None:
        if self._timer is None and not self._is_closed:
            self._timer = self._reactor.callLater(IDLE_SECONDS, self._sweep)

    def _sweep(self) -> None:
        self._timer = None
        for address, idle in self._idle.copy().items():
            self._close_expired(idle)
            if idle:
                self._schedule_sweep()
            else:
                # A connection that is added at this very moment closes itself.
                del self._idle[address]

    def _close_expired(self, idle: _Idle) -> None:
        with suppress(IndexError):
            while True:
                connection, expiry = idle.popleft()
                if self._seconds() < expiry:
                    idle.appendleft((connection, expiry))
                    return
                connection.close()

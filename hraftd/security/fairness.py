"""
Protects a node from a flood of clients.

*Slow work is interleaved with other work*, no matter how much of it is waiting
(:class:`TimeSlicer`). Performing a TLS handshake, or parsing a request with
twisted.web, costs far more than reading a key. Any client can trigger this work, and a
thousand clients may do so at once when they reconnect after a failure. A leader that
served them back to back would send its heartbeats too late and lose its leadership.

*A closed connection frees its file descriptor immediately* (:func:`abort_connection`).
Twisted does not close an aborted connection until the next reactor iteration, but one
iteration may accept a hundred clients. If a port merely aborted old connections to make
room for new ones, the process could run out of descriptors before any of the old ones
were freed.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from twisted.internet.error import ConnectionAborted
from twisted.internet.tcp import Connection
from twisted.logger import Logger
from twisted.python.failure import Failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime, ITransport

#: The length of a turn in seconds, after which no more slow work is started.
_TURN_SECONDS = 0.002


class TimeSlicer:
    """
    Limits the share of reactor time spent on one kind of slow task.

    Examples are TLS handshakes, and requests parsed by twisted.web.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        #: When the latest turn of slow work began, and when work last finished.
        self._begun = self._ended = 0.0
        #: Whether the work now running was called by this object.
        self._is_calling = False
        self._waiting: deque[tuple[Callable[[], object], Any]] = deque()

    def has_time(self) -> bool:
        """
        Return whether slow work may run now.

        If so, call :meth:`done` afterwards. If not, queue the work with :meth:`add`.
        """
        if self._is_calling:
            return True
        if self._waiting:
            return False
        now = self._clock.seconds()
        if now - self._ended >= self._ended - self._begun:
            # Other work has had an equal share of time, so start a new turn.
            self._begun = self._ended = now
        return now < self._begun + _TURN_SECONDS

    def done(self) -> None:
        """Record that a slow task has finished."""
        self._ended = self._clock.seconds()

    def add(
        self,
        work: Callable[[], object],
        transport: ITransport | None = None,
        *,
        first: bool = False,
    ) -> None:
        """
        Queue a function to be called in a later time slice.

        :param transport: the transport of the connection, aborted if the work raises.
        :param first: whether to put the work at the front of the queue.
        """
        if not (self._waiting or self._is_calling):
            self._clock.callLater(0, self._take_turn)
        if first:
            self._waiting.appendleft((work, transport))
        else:
            self._waiting.append((work, transport))

    def _take_turn(self) -> None:
        self._begun = self._clock.seconds()
        self._is_calling = True
        while self._waiting:
            work, transport = self._waiting.popleft()
            try:
                work()
            except Exception:
                # As in the reactor, an error ends only its own connection.
                self._log.failure("reading from a connection failed")
                if transport is not None:
                    transport.abortConnection()
            self.done()
            if self._ended >= self._begun + _TURN_SECONDS:
                break
        self._is_calling = False
        if self._waiting:
            self._clock.callLater(0, self._take_turn)


def abort_connection(transport: Any) -> None:
    """
    Abort a connection, and notify its protocol before returning.

    Call this only for a connection that is not currently being read. If the transport
    is not a TCP connection, it is aborted without the immediate notification.
    """
    transport.abortConnection()
    # A TLS transport wraps the real connection.
    connection = getattr(transport, "transport", transport)
    if isinstance(connection, Connection):
        connection.connectionLost(Failure(ConnectionAborted()))


def half_close(transport: Any) -> None:
    """Close the sending direction, or the whole connection if that is not possible."""
    getattr(transport, "loseWriteConnection", transport.loseConnection)()

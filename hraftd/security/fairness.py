"""
What keeps a crowd of clients from harming a node.

*Slow work takes turns with all other work*, however much there is
(:class:`TimeSlicer`). A handshake of TLS, or a request that twisted.web reads, takes a
node ten times as long as a read of a key, or longer. Anybody can ask for them, and a
thousand clients do so at the same moment when they connect anew after a failure. A
leader that served one after the other would miss its heartbeats, and with them its
leadership.

*The descriptor of a closed connection is free at once* (:func:`close_at_once`). Twisted
closes an aborted one in the next step of the reactor. But one step may accept a hundred
clients, and a port that only makes room for them would take all descriptors of the
process before that.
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

#: Seconds after which a turn is over, and no other slow work is begun.
_SECONDS = 0.002


class TimeSlicer:
    """The slow work of one kind that connections have."""

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        #: The time at which the last turn of slow work has begun, and its last end.
        self._begun = self._ended = 0.0
        #: Whether this object has called what works now.
        self._is_calling = False
        self._waiting: deque[tuple[Callable[[], object], Any]] = deque()

    def has_time(self) -> bool:
        """Return whether to work now, and call :meth:`done`, or to :meth:`add` it."""
        if self._is_calling:
            return True
        if self._waiting:
            return False
        now = self._clock.seconds()
        if now - self._ended >= self._ended - self._begun:
            # Others have had as much time.
            self._begun = self._ended = now
        return now < self._begun + _SECONDS

    def done(self) -> None:
        self._ended = self._clock.seconds()

    def add(
        self, work: Callable[[], object], transport: ITransport, *, first: bool = False
    ) -> None:
        """
        Have a function called in a later step, when it is its turn.

        :param transport: of the connection that has this work; aborted if that fails.
        :param first: whether it goes before others that wait.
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
                transport.abortConnection()
            self.done()
            if self._ended >= self._begun + _SECONDS:
                break
        self._is_calling = False
        if self._waiting:
            self._clock.callLater(0, self._take_turn)


def close_at_once(transport: Any) -> None:
    """
    Abort a connection, and tell its protocol before returning.

    Call it only for a connection that is not being read. What is no TCP connection is
    only aborted.
    """
    transport.abortConnection()
    # A transport that encrypts has the connection below it.
    connection = getattr(transport, "transport", transport)
    if isinstance(connection, Connection):
        connection.connectionLost(Failure(ConnectionAborted()))

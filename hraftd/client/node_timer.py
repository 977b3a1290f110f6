"""
Timers that measure a node's silence, and not the client's own delays.

A client that is short of processor time, blocked or suspended may be late in sending a
request, and late in reading the response. An ordinary timer would blame the node, and
the client would then throw away its connections and add to its own load. So a node is
silent only if it has had all of its time since the client last sent it something, and
the client has looked for a response after that.

This module applies that rule to steps that Twisted performs. Requests on the client's
own sockets apply it in :mod:`hraftd.client.socket_transport`.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, TypeVar

from attrs import frozen
from twisted.python.failure import Failure

from hraftd.client.attempt_timeout import AttemptTimeout
from hraftd.clock import steady_seconds
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

_T = TypeVar("_T")

#: Twisted takes up to this many turns of the reactor to hand a connection attempt, or
#: data that was written, to the system.
_TURNS_TO_SEND = 3

#: One turn reads what has arrived, unless a suspension interrupts its poll.
_TURNS_TO_READ = 2


class NodeTimer:
    """
    Expires when a node has used up an :class:`AttemptTimeout`.

    It waits in three stages: the turns in which the reactor sends, the node's time, and
    the turns in which the reactor reads. On an idle reactor, turns take no time.

    :ivar on_expiry: called when it expires.
    """

    on_expiry: Callable[[], object]
    _timeout: AttemptTimeout

    def __init__(self, reactor: IReactorTime, began: float | None = None) -> None:
        """
        Create a timer that is not running yet.

        :param began: when the attempt began, by :func:`~hraftd.clock.steady_seconds`.
            The default is now.
        """
        self._reactor = reactor
        self._seconds = steady_seconds(reactor)
        self._began = self._seconds() if began is None else began
        self._call: IDelayedCall | None = None

    def elapsed(self) -> float:
        """Return the seconds since the attempt began."""
        return self._seconds() - self._began

    def start(self, timeout: AttemptTimeout, *, is_sending: bool = True) -> None:
        """
        Start the timer.

        :param is_sending: whether the reactor has yet to send something to the node.
        """
        self._timeout = timeout
        self._send(_TURNS_TO_SEND if is_sending else 0)

    def record_step(self) -> None:
        """Start the node's time again, since the client has a new message for it."""
        if self.active():
            self.cancel()
            self._send(_TURNS_TO_SEND)

    def active(self) -> bool:
        """Return whether the timer is running."""
        return self._call is not None

    def cancel(self) -> None:
        """Stop the timer, if it is running."""
        call, self._call = self._call, None
        if call is not None and call.active():
            call.cancel()

    def guard(
        self, pending: Deferred[_T], on_timeout: Callable[[], Exception]
    ) -> Deferred[_T]:
        """Wait for ``pending``; if the timer expires first, cancel it and fail."""
        outcome = with_timeout(self._reactor, None, pending, Failure)
        error: Exception | None = None

        def expire() -> None:
            nonlocal error
            error = on_timeout()
            outcome.cancel()

        def ended(result: Any) -> Any:
            self.cancel()
            # Break the reference cycle.
            del self.on_expiry
            return result if error is None else Failure(error)

        self.on_expiry = expire
        return outcome.addBoth(ended)

    def _send(self, turns: int) -> None:
        elapsed = self.elapsed()
        self._timeout.restart(elapsed)
        if turns and elapsed < self._timeout.limit:
            self._call = self._reactor.callLater(0, self._send, turns - 1)
        else:
            self._wait(elapsed)

    def _wait(self, elapsed: float) -> None:
        seconds = self._timeout.seconds
        # The limit is the caller's deadline, so it allows only one last look.
        turns = _TURNS_TO_READ if seconds < self._timeout.limit else 1
        delay = max(0.0, seconds - elapsed)
        self._call = self._reactor.callLater(delay, self._read, seconds, turns)

    def _read(self, seconds: float, turns: int) -> None:
        if self._timeout.seconds > seconds:
            self._wait(self.elapsed())
        elif turns:
            self._call = self._reactor.callLater(0, self._read, seconds, turns - 1)
        else:
            self._call = None
            self.on_expiry()


def silence_of(seconds: float) -> AttemptTimeout:
    """Return a timeout that limits only the node's time, and not the client's."""
    return AttemptTimeout(seconds, seconds, inf)


@frozen
class NodeClock:
    """Stands in for a reactor in ``Deferred.addTimeout``, to use a ``NodeTimer``."""

    _reactor: IReactorTime

    def callLater(self, seconds: float, function: Callable[[], object]) -> NodeTimer:
        timer = NodeTimer(self._reactor)
        timer.on_expiry = function
        timer.start(silence_of(seconds))
        return timer

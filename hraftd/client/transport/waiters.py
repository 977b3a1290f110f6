"""
Waiters: how a request waits for I/O in each of the three clients.

A request is a single coroutine (:mod:`hraftd.client.failover.retry`) that awaits only
its :class:`Waiter`, so the waiter is the only part that differs between clients. This
module has the waiter for Twisted; the others are in :mod:`hraftd.client.blocking` and
:mod:`hraftd.client.aio`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReadWriteDescriptor
from zope.interface import implementer

from hraftd.client.transport.connection_limit import ConnectionLimit

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from socket import socket

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.client.transport.connection_limit import Ticket


def sleep(reactor: IReactorTime, seconds: float) -> Deferred[None]:
    """Return a Deferred that fires after a delay, unless it is cancelled."""
    # Importing deferLater would load the code of reactors along with the client. Nor
    # can it be imported here, since this also runs while the interpreter shuts down.
    done: Deferred[None] = Deferred(lambda _: timer.cancel())
    timer = reactor.callLater(seconds, done.callback, None)
    return done


class Waiter(Protocol):
    """
    Waits on behalf of a request, in the way that suits its caller.

    Each wait raises Twisted's ``CancelledError`` if the client is closed meanwhile.
    """

    @property
    def limit(self) -> ConnectionLimit:
        """The queues for the requests of the calling thread or event loop."""

    def wait_for_admission(self, ticket: Ticket, seconds: float) -> Awaitable[None]:
        """Wait up to ``seconds`` for a ticket's admission. This may return early."""

    def wait_for_socket(
        self, sock: socket, seconds: float, *, sending: bool
    ) -> Awaitable[None]:
        """
        Wait up to ``seconds`` for a socket to be readable. This may return early.

        :param sending: whether to return when the socket is writable, too.
        """

    def run_in_reactor[T](self, work: Callable[[], Deferred[T]]) -> Awaitable[T]:
        """
        Run a function in the reactor's thread, and wait for its result.

        This is meant for infrequent steps, such as connecting or backing off.
        """


class ReactorWaiter:
    """The waiter for requests that are made in the reactor's own thread."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self.limit = ConnectionLimit()

    def wait_for_admission(self, ticket: Ticket, seconds: float) -> Deferred[None]:
        """See :meth:`Waiter.wait_for_admission`."""
        return _AdmissionWait(self._reactor, ticket, seconds)

    def wait_for_socket(
        self, sock: socket, seconds: float, *, sending: bool
    ) -> Deferred[None]:
        """See :meth:`Waiter.wait_for_socket`."""
        return _SocketWait(self._reactor, sock, seconds, sending=sending).ended

    def run_in_reactor[T](self, work: Callable[[], Deferred[T]]) -> Deferred[T]:
        """See :meth:`Waiter.run_in_reactor`."""
        return work()


class _AdmissionWait(Deferred[None]):
    """
    Fires when a ticket is admitted or a timeout expires.

    Thousands of these may be waiting, and the garbage collector then takes more time
    than the requests. This class therefore uses no closures.
    """

    def __init__(self, reactor: Any, ticket: Ticket, seconds: float) -> None:
        super().__init__()
        self._reactor = reactor
        self._ticket = ticket
        self._timer = reactor.callLater(seconds, _AdmissionWait._end, self)
        ticket.wake = self._wake

    def _wake(self) -> None:
        # A new timer, because moving one forward takes a reactor linear time.
        self._timer.cancel()
        self._timer = self._reactor.callLater(0, self._end)

    def _end(self) -> None:
        self._ticket.wake = None
        self.callback(None)

    def cancel(self) -> None:
        if not self.called:
            self._ticket.wake = None
            self._timer.cancel()
        super().cancel()


@implementer(IReadWriteDescriptor)
class _SocketWait:
    """Uses a reactor to wait until a socket is ready or a timeout expires."""

    def __init__(
        self, reactor: Any, sock: socket, seconds: float, *, sending: bool
    ) -> None:
        self._reactor = reactor
        self._socket = sock
        self._is_sending = sending
        self.ended: Deferred[None] = Deferred(self._unregister)
        reactor.addReader(self)
        if sending:
            reactor.addWriter(self)
        self._timer = reactor.callLater(seconds, self._wake)

    def _unregister(self, _: object = None) -> None:
        self._reactor.removeReader(self)
        if self._is_sending:
            self._reactor.removeWriter(self)
        if self._timer.active():
            self._timer.cancel()

    def _wake(self) -> None:
        # A reactor may report both directions in one turn.
        if not self.ended.called:
            self._unregister()
            self.ended.callback(None)

    def fileno(self) -> int:
        return self._socket.fileno()

    def doRead(self) -> None:
        self._wake()

    def doWrite(self) -> None:
        self._wake()

    def connectionLost(self, reason: Failure) -> None:
        """Fail the wait, because the reactor is stopping or has dropped the socket."""
        if not self.ended.called:
            self._unregister()
            self.ended.errback(reason)

    def logPrefix(self) -> str:
        return "hraftd.client"

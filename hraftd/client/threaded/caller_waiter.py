"""
Request-handling code shared by the blocking and asyncio clients.

These clients run a request in the caller's thread, outside the reactor, so there is no
Deferred to cancel when the client is closed. Instead, :class:`CallerWaiter` wakes the
waiting callers by shutting down the sockets that they are waiting on. Their
requests then make room for the queued ones, which end in turn.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import suppress
from socket import SHUT_RDWR
from threading import Lock, RLock
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError

from hraftd.client.errors import Closed, HraftdError
from hraftd.client.threaded.background import closed_error
from hraftd.client.transport.connection_limit import ConnectionLimit

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from socket import socket

    from twisted.internet.defer import Deferred

    from hraftd.client.failover.retry import Call, Session
    from hraftd.client.threaded.background import Background
    from hraftd.client.transport.connection_limit import Ticket


#: The longest that a thread waits for admission at a time, in seconds. On Windows, a
#: signal does not interrupt the wait.
_LONGEST_BLOCK = 1.0


class CallerWaiter(ABC):
    """Runs a client's requests in the calling thread, and aborts them on close."""

    def __init__(self, background: Background, session: Session) -> None:
        self._background = background
        self._session = session
        self._is_interrupted = False
        self._sockets: set[socket] = set()
        #: Keeps a caller from closing its socket during :meth:`interrupt`, which could
        #: otherwise hit an unrelated socket that has reused the descriptor. Reentrant,
        #: because a signal handler may close the client.
        self._lock = RLock()
        self._limit = ConnectionLimit()

    @property
    def limit(self) -> ConnectionLimit:
        """See :attr:`hraftd.client.transport.waiters.Waiter.limit`."""
        return self._limit

    async def send[T](self, call: Call[T]) -> T:
        """Send a request, retrying as needed, and return its result."""
        self._background.check_usable()
        if self._is_interrupted or self._session.is_closed:
            raise Closed("the client is closed")
        try:
            return await self._session.attempts(call, self)
        except CancelledError:
            may_have_happened = call.request.is_mutating
            raise closed_error(may_have_happened=may_have_happened) from None
        except HraftdError as error:
            # The client's internal frames would tell the application nothing.
            raise error.with_traceback(None) from None

    def interrupt(self) -> None:
        """
        Wake all callers that are waiting on a socket, and abort any later waits.

        This is called when the client is closed.
        """
        with self._lock:
            self._is_interrupted = True
            for sock in self._sockets.copy():
                with suppress(OSError):
                    sock.shutdown(SHUT_RDWR)

    async def wait_for_socket(
        self, sock: socket, seconds: float, *, sending: bool
    ) -> None:
        """See :meth:`hraftd.client.transport.waiters.Waiter.wait_for_socket`."""
        try:
            self._sockets.add(sock)
            if not self._is_interrupted:
                await self._poll(sock, seconds, sending=sending)
        finally:
            with self._lock:
                self._sockets.discard(sock)
        self._check_interrupted()

    async def wait_for_admission(self, ticket: Ticket, seconds: float) -> None:
        """
        See :meth:`hraftd.client.transport.waiters.Waiter.wait_for_admission`.

        This blocks the thread; a subclass for an event loop suspends instead.
        """
        # Unlike an Event, a bare lock can be released by a signal handler.
        woken = Lock()
        woken.acquire()
        ticket.wake = woken.release
        if not ticket.is_admitted:
            woken.acquire(timeout=min(seconds, _LONGEST_BLOCK))
        if self._background.abandon_if_inherited():
            # Under gevent, a child inherits the queued requests of all greenlets. They
            # must not use the parent's connections.
            self._background.check_usable()
        self._check_interrupted()

    def _check_interrupted(self) -> None:
        if self._is_interrupted:
            raise CancelledError

    async def run_in_reactor[T](self, work: Callable[[], Deferred[T]]) -> T:
        """See :meth:`hraftd.client.transport.waiters.Waiter.run_in_reactor`."""

        async def step() -> T:
            return await work()

        try:
            return await self._wait_for_reactor(lambda: self._session.start(step()))
        except HraftdError:
            # No step raises this by itself, so the client is closed or the program is
            # exiting. Only the request as a whole knows whether its outcome is unknown.
            raise CancelledError from None

    @abstractmethod
    async def _poll(self, sock: socket, seconds: float, *, sending: bool) -> None:
        """
        Wait until a socket is ready, or ``seconds`` have passed.

        A subclass either blocks the thread or suspends on its event loop.
        """

    @abstractmethod
    async def _wait_for_reactor[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """
        Run ``work`` in the background thread, and wait for its result.

        A subclass either blocks the thread or suspends on its event loop.
        """

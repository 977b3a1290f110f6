"""Hashes passwords outside the reactor's thread, and on at most one core."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, DeferredLock, fail
from twisted.internet.threads import deferToThreadPool

from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from collections.abc import Callable


#: How many hashes may be waiting. At etcd's default cost, they take under a minute.
MAX_WAITING = 500


class HashingQueue:
    """Runs one function at a time in a thread."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._lock = DeferredLock()

    def run[T](self, function: Callable[..., T], *arguments: object) -> Deferred[T]:
        """
        Queue a call; fail with ``Refusal`` if too many are waiting.

        Cancelling the result only stops the wait, since a thread cannot be interrupted.
        """
        if len(self._lock.waiting) >= MAX_WAITING:
            message = "too many passwords are being checked; try again"
            return fail(unavailable(ErrorCode.OVERLOADED, message))
        result: Deferred[T] = Deferred()
        reactor = self._reactor
        pool = self._reactor.getThreadPool()
        running = self._lock.run(deferToThreadPool, reactor, pool, function, *arguments)
        running.chainDeferred(result)
        return result

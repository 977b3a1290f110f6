"""
The calls that wait for etcd's locks and elections on one node.

A node that stops ends these calls first, while it can still delete their keys. A key
that stayed would block its queue for as long as the client renews its lease.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.node.gateway.pending import Pending
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.python.failure import Failure


class Waiters:
    """Tracks the waits in all queues, and the writes that join or leave a queue."""

    def __init__(self) -> None:
        self._waits: dict[Deferred[Any], None] = {}
        self._writes = 0
        self._is_stopping = False
        self._drained: Deferred[None] | None = None

    def check_not_stopping(self) -> None:
        """Raise ``Refusal`` if :meth:`stop` has been called."""
        if self._is_stopping:
            raise unavailable(ErrorCode.STOPPING, "this node is stopping")

    async def wait[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return a coroutine's result; raise ``Refusal`` if the node stops first."""
        waiting = Pending.run(coroutine).as_deferred()
        self._waits[waiting] = None
        if self._is_stopping:
            waiting.cancel()
        try:
            return await waiting
        except CancelledError:
            self.check_not_stopping()
            raise
        finally:
            del self._waits[waiting]

    def write[T](
        self,
        coroutine: Coroutine[Any, Any, T],
        listener: Callable[[T | Failure], object] | None = None,
    ) -> None:
        """Start a write that outlives its call, and pass its outcome to a listener."""

        def written(outcome: T | Failure) -> None:
            if listener is not None:
                # The listener may start another write.
                listener(outcome)
            self._writes -= 1
            if self._drained is not None and not self._writes:
                drained, self._drained = self._drained, None
                drained.callback(None)

        self._writes += 1
        Pending.run(coroutine).listen(written)

    def stop(self) -> Deferred[None]:
        """End all waits, and return a Deferred that fires when no write is left."""
        self._is_stopping = True
        for waiting in list(self._waits):
            waiting.cancel()
        if not self._writes:
            return succeed(None)
        self._drained = Deferred()
        return self._drained

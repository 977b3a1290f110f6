"""
Tells pending ``wait`` calls when to run their queries again.

A query is an arbitrary function, so every change may have made any of them true.
Running them all after each write would make writes as slow as the waits are many.
Instead, each wake-up postpones the next announcement by several times what it costs.
The changes in that pause are announced together, so waits use a bounded share of the
processor. After a quiet period, a change is announced at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, succeed

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

#: The pause for each thread or event loop that is woken, and for each query it runs.
WAKE_SECONDS = 1e-3
QUERY_SECONDS = 5e-5


class ChangeNotifier:
    """
    Announces changes at a limited rate.

    :ivar version: the number of announcements so far.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.version = 0
        self._clock = clock
        #: How many queries each waiter runs when it is woken.
        self._waiters: dict[Deferred[int], int] = {}
        self._paused_until = clock.seconds()
        self._timer: IDelayedCall | None = None

    def until_changed(self, version: int, queries: int) -> Deferred[int]:
        """Wait until :attr:`version` differs from the argument; return its value."""
        if version != self.version:
            self._extend_pause(queries)
            return succeed(self.version)
        waiter: Deferred[int] = Deferred(self._forget)
        self._waiters[waiter] = queries
        return waiter

    def changed(self) -> None:
        """Announce a change, now or at the end of the current pause."""
        if self._timer is not None:
            return
        left = self._paused_until - self._clock.seconds()
        if left > 0:
            self._timer = self._clock.callLater(left, self._announce)
        else:
            self._announce()

    def close(self, error: Exception) -> None:
        """Fail all waiters, each with an exception like ``error``."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiters, self._waiters = self._waiters, {}
        for waiter in waiters:
            waiter.errback(type(error)(*error.args))

    def _announce(self) -> None:
        self._timer = None
        self.version += 1
        waiters, self._waiters = self._waiters, {}
        for waiter, queries in waiters.items():
            self._extend_pause(queries)
            waiter.callback(self.version)

    def _extend_pause(self, queries: int) -> None:
        start = max(self._paused_until, self._clock.seconds())
        self._paused_until = start + WAKE_SECONDS + queries * QUERY_SECONDS

    def _forget(self, waiter: Deferred[int]) -> None:
        self._waiters.pop(waiter, None)

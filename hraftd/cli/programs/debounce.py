"""Debouncing: merges a burst of changes into a single notification."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

#: A burst lasts at most this many quiet periods, so that constant changes get through.
_LONGEST_BURST = 10


class Debouncer:
    """Records changes, and wakes a single consumer when a burst has ended."""

    def __init__(self, clock: IReactorTime, quiet: float) -> None:
        """:param quiet: how many seconds without a change mark the end of a burst."""
        self._clock = clock
        self._quiet = quiet
        self._first_change: float | None = None
        self._last_change = 0.0
        self._waiting: Deferred[None] | None = None

    def record(self) -> None:
        """Record a change."""
        self._last_change = self._clock.seconds()
        if self._first_change is None:
            self._first_change = self._last_change
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting.called:
            waiting.callback(None)

    async def wait(self) -> None:
        """Wait until a burst ends, and consume all changes recorded so far."""
        while self._first_change is None:
            self._waiting = Deferred()
            await self._waiting
        latest = self._first_change + _LONGEST_BURST * self._quiet
        while True:
            left = min(self._last_change + self._quiet, latest) - self._clock.seconds()
            if left <= 0:
                break
            await deferLater(self._clock, left)
        self._first_change = None

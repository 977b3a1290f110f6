"""Counts the requests that a node has shed, and warns about them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.log_throttle import LogThrottle
from hraftd.overload.flood import FloodDetector

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

#: A caller that leaves sooner than this many seconds was not driven off by the queue.
_NOTICEABLE_SECONDS = 0.25


class OverloadReport:
    """
    What operators see of one node's overload.

    :ivar shed: how many requests were refused or abandoned while they were queued.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self.shed = 0
        self.flood = FloodDetector()
        self._clock, self._throttle = clock, LogThrottle(clock)

    def record_abandoned(self, waited: float) -> None:
        """Record that a caller has given up after ``waited`` seconds in a queue."""
        if waited >= _NOTICEABLE_SECONDS:
            self.record_shed()
            self.flood.record_abandoned(self._clock.seconds())

    def record_shed(self) -> None:
        self.shed += 1
        self._throttle.log("", "", self._warn, first=1)

    def _warn(self, suppressed: str) -> None:
        self._log.warn(
            "this node is overloaded, and drops requests that it cannot serve in time; "
            "make its clients send less at once{suppressed}",
            suppressed=suppressed,
        )

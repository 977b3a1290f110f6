"""
Counts the requests that a node sheds, and decides when to refuse them unread.

A *flood* is a crowd of callers that give up while their requests are queued. An HTTP
client gives up by closing its connection, and retries on a new one. Accepting
connections and shaking hands can then take all of a node's time, and probes and
renewals wait behind them. A refusal is far cheaper, and keeps the connection. So during
a flood, a costly request is refused if many like it are waiting already. At other times
it waits, because a queue of any length is harmless while its callers are patient.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.log_throttle import LogThrottle

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

#: A flood begins when this many callers give up within a second. It then limits each
#: backlog of costly requests to the same number.
FLOOD_THRESHOLD = 32

#: A caller that leaves sooner than this many seconds was not driven off by the queue.
_NOTICEABLE_SECONDS = 0.25

#: A flood is over once nothing has been refused for this many seconds.
_CALM_SECONDS = 2.0

#: It also has to show itself again after this many seconds. Otherwise, patient callers
#: that retry their refused requests would keep it going for ever.
_MAX_FLOOD_SECONDS = 20.0


class LoadShedder:
    """
    Receives the departures from all of one node's queues, and tells the operator.

    :ivar shed: how many requests were refused or abandoned while they were queued.
    :ivar flood_until: when the flood ends, unless it is prolonged. After that time,
        :meth:`refuses` is false, so callers may skip it.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self.shed = 0
        self.flood_until = -inf
        self._clock = clock
        self._log_throttle = LogThrottle(clock)
        #: When the flood ends at the latest.
        self._flood_limit = -inf
        #: When the latest callers have given up.
        self._left_at: deque[float] = deque(maxlen=FLOOD_THRESHOLD)

    def record_abandoned(self, waited: float) -> bool:
        """
        Record that a caller has given up after ``waited`` seconds in a queue.

        :return: whether that is a sign of overload.
        """
        if waited < _NOTICEABLE_SECONDS:
            return False
        self.record_shed()
        now = self._clock.seconds()
        self._left_at.append(now)
        if len(self._left_at) == FLOOD_THRESHOLD and now < self._left_at[0] + 1:
            self.flood_until = now + _CALM_SECONDS
            self._flood_limit = now + _MAX_FLOOD_SECONDS
        return True

    def refuses(self, backlog: int) -> bool:
        """Decide whether to refuse a costly request that has so many ahead of it."""
        now = self._clock.seconds()
        if now >= self.flood_until or backlog < FLOOD_THRESHOLD:
            return False
        self.flood_until = min(now + _CALM_SECONDS, self._flood_limit)
        self.record_shed()
        return True

    def record_shed(self) -> None:
        """Record that a request has been dropped or refused."""
        self.shed += 1
        self._log_throttle.log("", "", self._warn, first=1)

    def _warn(self, suppressed: str) -> None:
        self._log.warn(
            "this node is overloaded, and drops requests that it cannot serve in time; "
            "make its clients send less at once{suppressed}",
            suppressed=suppressed,
        )

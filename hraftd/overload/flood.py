"""
Detects a flood: a crowd of callers that give up while their requests are queued.

An HTTP client gives up by closing its connection, and retries on a new one. Accepting
and closing connections can then take all of a node's time, and probes and renewals wait
behind them in the kernel. A refusal is far cheaper, and keeps the connection. So during
a flood, a costly request is refused if many like it are waiting already. At other times
it waits, because a queue of any length is harmless while its callers are patient.
"""

from __future__ import annotations

from collections import deque
from math import inf

from attrs import define, field

#: This many callers are a crowd, whether they are waiting or have left within a second.
CROWD = 32

#: A flood is over once nothing has been refused for this many seconds.
_CALM_SECONDS = 2.0

#: It also has to show itself again after this many seconds. Otherwise, patient callers
#: that retry their refused requests would keep it going for ever.
_MAX_SECONDS = 20.0


@define(eq=False)
class FloodDetector:
    """Decides when one node refuses costly HTTP requests instead of queueing them."""

    #: When the flood ends, unless it is prolonged, and when it ends at the latest.
    until: float = field(default=-inf, init=False)
    _latest_end: float = field(default=-inf, init=False)
    #: When the latest callers have given up.
    _left_at: deque[float] = field(factory=lambda: deque(maxlen=CROWD), init=False)

    def record_abandoned(self, now: float) -> None:
        self._left_at.append(now)
        if len(self._left_at) == CROWD and now < self._left_at[0] + 1:
            self.until, self._latest_end = now + _CALM_SECONDS, now + _MAX_SECONDS

    def record_refused(self, now: float) -> None:
        self.until = min(now + _CALM_SECONDS, self._latest_end)

"""
Checks that calls succeed promptly while a majority is healthy.

Time is divided into *periods*, in each of which the faults stay the same. A call is
judged only if a majority was healthy from shortly before it began until it ended.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import pairwise
from operator import attrgetter
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.testbed.clock import World

#: Seconds that the cluster has to settle after a change, by electing a leader and
#: reconnecting.
SETTLING = 2.5

#: No call may wait this many seconds within one period.
_LONGEST_WAIT = 5.0

#: A call that takes this many seconds in a settled cluster has waited for a bad node.
#: This may happen to each client twice in a period, for example once for an address of
#: a name and once for the leader's own. Calls that wait at the same time count as one.
_DELAY, _DELAYS = 0.9, 2

#: A call may end this many seconds before or after its timeout.
_TOLERANCE = 0.1


@frozen
class Period:
    began: float
    #: Whether a majority of the members, and all users' machines, are free of faults.
    is_healthy: bool
    #: The hosts that have a fault, or a faulty link to another member.
    impaired: frozenset[str] = frozenset()
    #: Whether a fault makes something slow, rather than making it fail.
    is_slow: bool = False


@frozen
class Call:
    """A call that has ended."""

    #: The name of the user, a dot, and the name of the task.
    who: str
    what: str
    began: float
    #: Why the call failed; ``None`` if it succeeded.
    error: object = None
    #: For a call that retries until it succeeds: its timeout, in seconds.
    timeout: float | None = None
    #: For a request that was sent to one particular node: that node's host.
    host: str | None = None
    #: Whether the call may take long in a healthy cluster, as waiting for a lock does.
    may_wait: bool = False


@define(eq=False)
class Availability:
    """The health of the cluster over time."""

    _world: World
    _verdict: Verdict
    _periods: list[Period] = field(factory=lambda: [Period(-SETTLING, False)])
    #: For each client, when each of its delays in the current period ended.
    _delays: dict[str, list[float]] = field(factory=dict)
    #: When a user's program was last paused, which stops its timeouts too.
    user_paused_until: float = -1.0

    @property
    def current(self) -> Period:
        return self._periods[-1]

    def begin(self, period: Period) -> None:
        self._periods.append(period)
        self._delays.clear()

    def has_been_calm(self, seconds: float) -> bool:
        """
        Return whether no fault has begun or ended for ``seconds``.

        A majority must also have been healthy, and nothing slow, since ``SETTLING``
        seconds before that.
        """
        since = self._world.now - seconds
        periods = self._periods_since(since - SETTLING)
        is_healthy = all(one.is_healthy and not one.is_slow for one in periods)
        return is_healthy and self.current.began <= since

    def _periods_since(self, time: float) -> list[Period]:
        later = bisect_right(self._periods, time, key=attrgetter("began"))
        return self._periods[max(later - 1, 0) :]

    def judge(self, call: Call) -> bool:
        """Check a call that has just ended; return whether it had to succeed."""
        took = self._world.now - call.began
        outcome = "succeeded" if call.error is None else f"failed with {call.error!r}"
        details = f"{call.who}: {call.what} {outcome} after {took:.2f} s"
        is_late = call.timeout is not None and took > call.timeout + _TOLERANCE
        if is_late and not call.may_wait and call.began > self.user_paused_until:
            self._verdict.fail(Promise.CLEAN, f"{details}, long after its timeout")
        gave_up = call.timeout is not None and took < call.timeout - _TOLERANCE
        if gave_up and str(call.error).startswith("timed out"):
            self._verdict.fail(Promise.AVAILABLE, f"{details}, before its timeout")
        periods = self._periods_since(call.began - SETTLING)
        if not all(one.is_healthy and call.host not in one.impaired for one in periods):
            return False
        is_slow = any(period.is_slow for period in periods)
        is_calm = len(periods) == 1 and not is_slow
        has_hung = not call.may_wait and self._longest_wait(call) > _LONGEST_WAIT
        if call.error is not None:
            if is_calm or gave_up or has_hung:
                self._verdict.fail(Promise.AVAILABLE, details)
        elif has_hung and not is_slow:
            self._verdict.fail(Promise.AVAILABLE, details)
        elif is_calm and took > _DELAY and not call.may_wait:
            self._record_delay(call, details)
        return True

    def _record_delay(self, call: Call, details: str) -> None:
        ends = self._delays.setdefault(call.who.partition(".")[0], [])
        if not ends or call.began >= ends[-1]:
            ends.append(self._world.now)
        if len(ends) > _DELAYS:
            self._verdict.fail(Promise.ONE_DELAY, f"{details}, like earlier calls")

    def _longest_wait(self, call: Call) -> float:
        """Return the longest time that a call has spent within one period."""
        changes = [one.began for one in self._periods if one.began > call.began]
        moments = [call.began, *changes, self._world.now]
        return max(b - a for a, b in pairwise(moments))

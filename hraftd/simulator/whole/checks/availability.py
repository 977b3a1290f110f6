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

from attrs import define, evolve, field, frozen

from hraftd.client.errors import Unavailable
from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.testing.testbed.clock import World

#: Seconds that the cluster has to settle after a change, by electing a leader and
#: reconnecting.
SETTLING = 2.5

#: No call may wait this many seconds within one period.
_LONGEST_WAIT = 5.0

#: A call that takes this many seconds in a settled cluster has waited for a bad node.
_DELAY = 0.9
#: This may happen to each client twice in a period, for example once for an address of
#: a name and once for the leader's own. Calls that wait at the same time count as one.
_DELAYS = 2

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
    #: Whether the manual allows the call's error even in a healthy cluster.
    is_excused: bool = False


@frozen
class _Ended:
    """A call, and the circumstances under which it ran."""

    call: Call
    time: float
    #: The periods from ``SETTLING`` seconds before the call began.
    periods: list[Period]
    #: Whether a user's program was paused meanwhile.
    was_paused: bool

    def __str__(self) -> str:
        call = self.call
        outcome = "succeeded" if call.error is None else f"failed with {call.error!r}"
        return f"{call.who}: {call.what} {outcome} after {self.seconds:.2f} s"

    @property
    def seconds(self) -> float:
        return self.time - self.call.began

    @property
    def was_healthy(self) -> bool:
        if self.call.is_excused:
            return False
        host = self.call.host
        return all(one.is_healthy and host not in one.impaired for one in self.periods)

    @property
    def was_slow(self) -> bool:
        return any(period.is_slow for period in self.periods)

    @property
    def was_calm(self) -> bool:
        return self.was_healthy and not self.was_slow and len(self.periods) == 1


def _outlasts_its_timeout(ended: _Ended) -> bool:
    """Return whether a call ended after its timeout, which no fault excuses."""
    call = ended.call
    if call.timeout is None or call.may_wait or ended.was_paused:
        return False
    return ended.seconds > call.timeout + _TOLERANCE


def _gives_up_early(ended: _Ended) -> bool:
    """
    Return whether a call failed before its timeout, when it should have retried.

    With a healthy majority, no call may fail early. Even without one, a client must
    keep retrying while the cluster is unavailable.
    """
    call = ended.call
    if call.timeout is None or ended.seconds >= call.timeout - _TOLERANCE:
        return False
    if ended.was_healthy:
        return call.error is not None
    return isinstance(call.error, Unavailable)


def _fails_in_a_calm_cluster(ended: _Ended) -> bool:
    """Return whether a call failed despite a healthy majority and unchanged faults."""
    return ended.was_calm and ended.call.error is not None


def _hangs(ended: _Ended) -> bool:
    """Return whether a call waited too long in one period with a healthy majority."""
    call = ended.call
    is_merely_slow = ended.was_slow and call.error is None
    if not ended.was_healthy or call.may_wait or is_merely_slow:
        return False
    changes = [one.began for one in ended.periods if one.began > call.began]
    moments = call.began, *changes, ended.time
    return any(end - start > _LONGEST_WAIT for start, end in pairwise(moments))


def _is_delayed(ended: _Ended) -> bool:
    """Return whether a call in a calm cluster was slow, as if it met a bad node."""
    return ended.was_calm and not ended.call.may_wait and ended.seconds > _DELAY


@define(eq=False)
class Availability:
    """Records the cluster's health over time, and judges calls against it."""

    _world: World
    _verdict: Verdict
    #: Whether the users can overload a leader, so that the cluster is never calm.
    _may_overload: bool = False
    _periods: list[Period] = field(factory=lambda: [Period(-SETTLING, False)])
    #: For each client, when each of its delays in the current period ended.
    _delays: dict[str, list[float]] = field(factory=dict)
    #: When a user's program was last paused, which stops its timeouts too.
    user_paused_until: float = -1.0

    @property
    def current(self) -> Period:
        return self._periods[-1]

    def begin(self, period: Period) -> None:
        if self._may_overload:
            period = evolve(period, is_slow=True)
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
        ended = _Ended(
            call,
            self._world.now,
            self._periods_since(call.began - SETTLING),
            was_paused=call.began <= self.user_paused_until,
        )
        for promise, is_broken, remark in (
            (Promise.CLEAN, _outlasts_its_timeout, ", long after its timeout"),
            (Promise.AVAILABLE, _gives_up_early, ", before its timeout"),
            (Promise.AVAILABLE, _fails_in_a_calm_cluster, ""),
            (Promise.AVAILABLE, _hangs, ""),
        ):
            if is_broken(ended):
                self._verdict.fail(promise, f"{ended}{remark}")
        if _is_delayed(ended):
            self._record_delay(call, str(ended))
        return ended.was_healthy

    def _record_delay(self, call: Call, details: str) -> None:
        ends = self._delays.setdefault(call.who.partition(".")[0], [])
        if not ends or call.began >= ends[-1]:
            ends.append(self._world.now)
        if len(ends) > _DELAYS:
            self._verdict.fail(Promise.ONE_DELAY, f"{details}, like earlier calls")

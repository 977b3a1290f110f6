"""
Reads by lease: a leader that knows without asking that it still leads.

A server that has heard from its leader gives no other server its vote for an election
timeout (dissertation 4.2.3). So once a majority has answered, nobody else can win an
election until an election timeout after the leader *sent* what they answered. Until
then the leader holds a *lease* (6.4.1): what it has applied is fresh. Heartbeats renew
the lease all the time.

This is the only part of hraftd whose safety depends on clocks:

- The clocks of two servers may run at rates that differ by :attr:`LeasePolicy.drift`,
  and the lease is shorter by that.
- The leader's clock has to go on while its machine is suspended. The followers count
  ticks, which stand still then, so they only wait longer.

Servers may have different election timeouts, and may restart with another one. So a
lease never relies on more than :data:`LEASE_TICKS`, the timeout of every released
version and the shortest that a node accepts. A program that embeds servers with a
shorter timeout has to give all of them the same one.

The lease also ends when the leader tells another server to campaign: the followers vote
for that server at once. Servers of earlier versions forget in a restart that they have
heard from a leader, so their answers do not count.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING

from attrs import field, frozen

from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable

    from attrs import Attribute

    from hraftd.raft.consensus import ConsensusModule

#: The longest time, in ticks, for which a leader relies on a follower's loyalty.
LEASE_TICKS = 20


def _check_drift(_: object, attribute: Attribute[float], value: float) -> None:
    if not 0 <= value < inf:
        raise ValueError(f"{attribute.name} is {value:g}; it must be 0 or more")


@frozen
class LeasePolicy:
    """What a leader may assume about clocks."""

    #: By how much the rates of two servers' clocks may differ: 0.05 if one of them may
    #: count 105 seconds while the other one counts 100.
    drift: float = field(default=0.05, validator=_check_drift)
    #: Returns the time in seconds, also of a machine that was suspended. ``None`` for
    #: the server's own clock.
    seconds: Callable[[], float] | None = None


class Lease:
    """The time until which this server leads, as far as it knows by itself."""

    def __init__(
        self,
        core: ConsensusModule,
        seconds: Callable[[], float],
        drift: float,
        honours: Callable[[str], bool],
    ) -> None:
        """Start without a lease; ``honours`` is ``honours_leases`` of the peers."""
        self._core = core
        self._seconds = seconds
        self._honours = honours
        # A follower waits for an election timeout in whole ticks. Its next tick may be
        # due at once, and the one after a late tick follows sooner.
        loyalty = min(core.timing.election_timeout, LEASE_TICKS)
        self._length = (loyalty - 2) * TICK / (1 + drift)
        #: The term and the end of the latest lease.
        self._term = 0
        self._until = -inf
        #: For each of the latest ticks: the time, and the latest round of requests that
        #: had begun by then. Later rounds were sent after that time.
        self._ticks: deque[tuple[float, int]] = deque(maxlen=loyalty)

    def tick(self) -> None:
        """Note the time. To be called before each tick of the algorithm."""
        core = self._core
        if core.led_term is None:
            return
        if core.led_term != self._term:
            self._term, self._until = core.led_term, -inf
            self._ticks.clear()
        self._ticks.append((self._seconds(), core.latest_round))

    def holds(self) -> bool:
        """
        Whether no server can lead a later term at this moment.

        If so, everything that is committed is known here: see ``commit_index``.
        """
        core = self._core
        if core.led_term != self._term or core.told_to_campaign:
            return False
        now = self._seconds()
        return now < self._until or now < self._renew()

    def _renew(self) -> float:
        """Find out until when the lease lasts by now."""
        core = self._core
        assert core.term_start is not None
        # Only then does the leader know of everything that was committed before it led.
        if core.commit_index >= core.term_start:
            answered = core.answered_round(self._honours)
            sent = (time for time, latest in reversed(self._ticks) if latest < answered)
            self._until = max(self._until, next(sent, -inf) + self._length)
        return self._until

"""
Lease reads: how a leader knows it is still the leader without asking followers.

A server that has heard from its leader refuses to vote for any other server for an
election timeout (dissertation 4.2.3). So once a majority has responded to a request, no
other server can win an election until an election timeout after the leader *sent* that
request. Until then the leader holds a *lease* (6.4.1), and its applied state is fresh.
Heartbeats renew the lease continuously.

This is the only part of hraftd whose safety depends on clocks:

- The clock rates of two servers may differ by :attr:`LeasePolicy.drift`, and the lease
  is shortened accordingly.
- The leader's clock must keep counting while its machine is suspended. Followers count
  ticks, which stop during a suspension, so they only wait longer.

Servers may have different election timeouts, and may restart with a new timeout. So a
lease never assumes a timeout longer than :data:`LEASE_TICKS`, which is the election
timeout in every released version and the shortest that a node can be configured with. A
program that embeds servers with a shorter timeout must give all of them the same
timeout.

The lease also ends when the leader tells another server to start an election, because
the followers vote for that server at once.

hraftd does not use the alternative in `LeaseGuard <https://arxiv.org/abs/2512.15659>`__
(2025), where a new leader is elected at once but delays its first commits. That helps
only if elections are much shorter than leases.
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

#: The longest time, in ticks, for which a leader relies on a follower to withhold its
#: vote.
LEASE_TICKS = 20


def _check_drift(_: object, attribute: Attribute[float], value: float) -> None:
    if not 0 <= value < inf:
        raise ValueError(f"{attribute.name} must be 0 or greater, got {value:g}")


@frozen
class LeasePolicy:
    """The assumptions about clocks that a leader's lease relies on."""

    #: By how much the rates of two servers' clocks may differ: 0.05 if one of them may
    #: count 105 seconds while the other one counts 100.
    drift: float = field(default=0.05, validator=_check_drift)
    #: Returns the time in seconds, and keeps counting while the machine is suspended.
    #: ``None`` means the server's own clock.
    seconds: Callable[[], float] | None = None


class Lease:
    """Tracks how long this server is certain to remain the leader."""

    def __init__(
        self,
        core: ConsensusModule,
        seconds: Callable[[], float],
        drift: float,
        honours: Callable[[str], bool],
    ) -> None:
        """
        Start without a lease.

        :param honours: returns whether a peer can be relied on to withhold its vote
            during a lease, given its id.
        """
        self._core = core
        self._seconds = seconds
        self._honours = honours
        # A follower counts the election timeout in whole ticks. Allow for two: its next
        # tick may be due immediately, and the tick after a late one comes early.
        loyalty = min(core.timing.election_timeout, LEASE_TICKS)
        self._length = (loyalty - 2) * TICK / (1 + drift)
        #: The term and the end of the latest lease.
        self._term = 0
        self._until = -inf
        #: For each recent tick, its time and the latest round of requests that had
        #: begun by then. Later rounds were sent after that time.
        self._ticks: deque[tuple[float, int]] = deque(maxlen=loyalty)

    def tick(self) -> None:
        """Record the time. Call this before each tick of the algorithm."""
        core = self._core
        if core.led_term is None:
            return
        if core.led_term != self._term:
            self._term = core.led_term
            self._until = -inf
            self._ticks.clear()
        self._ticks.append((self._seconds(), core.latest_round))

    def holds(self) -> bool:
        """
        Whether the lease is still valid, which means that no newer leader exists.

        If so, this server's ``commit_index`` covers everything that is committed.
        """
        core = self._core
        if core.led_term != self._term or core.told_to_campaign:
            return False
        now = self._seconds()
        return now < self._until or now < self._renew()

    def _renew(self) -> float:
        """Extend the lease based on the latest responses; return its expiry time."""
        core = self._core
        assert core.term_start is not None
        # Until its no-op is committed, the leader may not know everything that earlier
        # leaders committed.
        if core.commit_index >= core.term_start:
            answered = core.answered_round(self._honours)
            sent = (time for time, latest in reversed(self._ticks) if latest < answered)
            self._until = max(self._until, next(sent, -inf) + self._length)
        return self._until

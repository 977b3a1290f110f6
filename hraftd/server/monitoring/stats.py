"""
A server's counters and timings, which :mod:`.web.monitoring.metrics` exports.

They are plain numbers that only grow and are cheap to update. Only the reactor thread
changes them, so there are no locks.
"""

from __future__ import annotations

from bisect import bisect_left

from attrs import define, field

#: The upper bounds of the histogram buckets, in seconds. They range from a sync on a
#: fast disk to a sync that makes clients time out.
BOUNDS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)


@define
class Durations:
    """A histogram of durations."""

    #: The sum of all durations, in seconds.
    total: float = 0.0
    #: The number of durations in each bucket. A bucket starts just above the previous
    #: bound and includes its own bound. The last bucket has no upper bound.
    counts: list[int] = field(factory=lambda: [0] * (len(BOUNDS) + 1))

    def record(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.total += seconds

    def record_instant(self, count: int) -> None:
        """Record ``count`` durations of approximately zero."""
        self.counts[0] += count

    def cumulated(self) -> list[tuple[float, int]]:
        """
        Return each histogram bucket's upper bound and cumulative count.

        The last bound is infinity.
        """
        count = 0
        cumulated = []
        for bound, more in zip((*BOUNDS, float("inf")), self.counts, strict=True):
            count += more
            cumulated.append((bound, count))
        return cumulated


@define(eq=False)
class PeerTraffic:
    """What all connections to and from one peer have carried."""

    sent_bytes: int = 0
    received_bytes: int = 0
    #: The attempts to connect that have failed, and the connections that were lost.
    failures: int = 0
    #: The round trips of this server's heartbeats, while it leads.
    round_trips: Durations = field(factory=Durations)


@define
class ServerStats:
    """A server's counters and timings since it started."""

    #: Terms in which it was a candidate, and terms that it has led.
    elections_started: int = 0
    elections_won: int = 0
    #: How often it learned of a new leader, itself included.
    leader_changes: int = 0
    #: How long each batch took from leaving the reactor thread to being synced,
    #: including the wait for the disk thread; and the total number of entries synced.
    sync: Durations = field(factory=Durations)
    entries_synced: int = 0
    #: How long each batch of committed entries took to apply, and the total number of
    #: entries applied.
    apply: Durations = field(factory=Durations)
    entries_applied: int = 0
    #: How many snapshots from a leader were restored into the state machine.
    snapshots_restored: int = 0
    #: How many unresponsive members it demoted as leader, and how many it removed.
    votes_taken: int = 0
    members_forgotten: int = 0
    #: How often it gave up leading because its own disk or links had failed.
    leaderships_given_up: int = 0

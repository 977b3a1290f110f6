"""
How far away the other servers are, and how a server paces its requests to them.

On a local network a response arrives sooner than a request can be prepared. There it
pays to wait for the response, and to send all that has arrived meanwhile as one batch.
Between zones or regions that wait would add up to a round trip to every request, so
requests follow each other without it (dissertation 10.2.2).

A round trip is measured with requests that need no disk: heartbeats at a leader, and
questions for a read index at a follower. Only the shortest recent one counts, because
a busy processor makes round trips longer but never shorter.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, TypeVar

from attrs import define, field

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.raft.consensus import ConsensusModule

#: A server is distant if a round trip to it takes at least this many seconds.
DISTANT_SECONDS = 0.001

#: Batches of writes or reads for a distant server are spread over the round trip: this
#: many at most, but never more than ``MAX_GAP_SECONDS`` apart.
BATCHES_PER_ROUND_TRIP = 40
MAX_GAP_SECONDS = 0.005

#: Below this round trip, in seconds, batches do not wait at all, because the reactor's
#: timers count whole milliseconds.
GAP_FROM_SECONDS = 0.01

#: A round trip is forgotten after one or two periods of this many polls, so that a
#: route that has become longer is noticed.
_POLLS_PER_PERIOD = 2

_T = TypeVar("_T")


@define(eq=False)
class Distances:
    """The round trips from one server to the others."""

    _core: ConsensusModule
    _clock: IReactorTime
    #: If the majority (at a follower: the leader) is distant, the seconds after which
    #: a batch follows one that is still in flight. Otherwise ``None``.
    gap: float | None = field(default=None, init=False)
    #: By server id: the shortest round trip of this period, and of the latest earlier
    #: period that had any.
    _current: dict[str, float] = field(factory=dict, init=False)
    _previous: dict[str, float] = field(factory=dict, init=False)
    _polls: int = field(default=0, init=False)

    def measure(self, server_id: str, response: Deferred[_T]) -> Deferred[_T]:
        """Time a request that has just been sent, and return its Deferred."""
        return response.addCallback(self._record, server_id, self._clock.seconds())

    def _record(self, result: _T, server_id: str, sent_at: float) -> _T:
        seconds = self._clock.seconds() - sent_at
        if seconds < self._current.get(server_id, inf):
            self._current[server_id] = seconds
        return result

    def round_trip(self, server_id: str) -> float | None:
        """Return the seconds of a round trip to a server; ``None`` if not measured."""
        seconds = min(
            self._current.get(server_id, inf), self._previous.get(server_id, inf)
        )
        return None if seconds == inf else seconds

    def poll(self) -> None:
        """Decide who is distant. This is to be called about twice a second."""
        core = self._core
        members = core.configuration.by_id
        self._polls += 1
        if self._polls % _POLLS_PER_PERIOD == 0:
            latest = self._previous | self._current
            self._previous = {one: latest[one] for one in latest if one in members}
            self._current = {}
        core.distant = frozenset(
            one for one in members if (self.round_trip(one) or 0.0) >= DISTANT_SECONDS
        )
        seconds = self._round_trip_of_batches()
        if seconds < DISTANT_SECONDS:
            self.gap = None
        elif seconds < GAP_FROM_SECONDS:
            self.gap = 0.0
        else:
            self.gap = min(seconds / BATCHES_PER_ROUND_TRIP, MAX_GAP_SECONDS)

    def _round_trip_of_batches(self) -> float:
        """Return the round trip to the nearest majority, or to the leader."""
        core, configuration = self._core, self._core.configuration
        if core.led_term is None:
            return self.round_trip(core.leader_id or "") or 0.0
        leader = core.check_leader()
        round_trips = sorted(
            self.round_trip(voter_id) or 0.0
            for voter_id in configuration.voter_ids
            if voter_id == core.server_id or leader.has_contact(voter_id)
        )
        return round_trips[: configuration.majority][-1] if round_trips else 0.0

"""
Measures round-trip times to the other servers, to pace requests to them.

On a local network, a response arrives before the next request can be prepared. It then
pays to wait for the response, and to send everything that has queued up in the meantime
as one batch. Between zones or regions, waiting would add as much as a round trip to
every request, so requests are pipelined instead (dissertation 10.2.2).

Round trips are measured with requests that do not touch the disk: heartbeats on the
leader, and read index requests on a follower. Only the shortest recent round trip
counts, because CPU load can make a round trip longer but never shorter.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.raft.ready import RESPONSE_TICKS
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.raft.consensus import ConsensusModule

#: A server is distant if a round trip to it takes at least this many seconds.
DISTANT_SECONDS = 0.001

#: Batches of writes or reads for a distant server are spread evenly over the round
#: trip. This is the number of batches per round trip, unless that would put them more
#: than ``MAX_GAP_SECONDS`` apart.
BATCHES_PER_ROUND_TRIP = 40
MAX_GAP_SECONDS = 0.005

#: If the round trip is shorter than this many seconds, batches are not delayed at all,
#: because the reactor's timers have a resolution of one millisecond.
GAP_FROM_SECONDS = 0.01

#: A round trip is forgotten after one or two periods of this many polls, so that a
#: route that has become longer is noticed.
_POLLS_PER_PERIOD = 2


@define(eq=False)
class RoundTripTimes:
    """The round-trip times from one server to the others."""

    _core: ConsensusModule
    _clock: IReactorTime
    #: If the majority (on a follower, the leader) is distant, how many seconds to wait
    #: before sending a batch while the previous batch is in flight. Otherwise ``None``.
    gap: float | None = field(default=None, init=False)
    #: By server id: the shortest round trip in this period, and the shortest in the
    #: most recent earlier period that had a measurement.
    _current: dict[str, float] = field(factory=dict, init=False)
    _previous: dict[str, float] = field(factory=dict, init=False)
    _polls: int = field(default=0, init=False)

    def measure[T](self, server_id: str, response: Deferred[T]) -> Deferred[T]:
        """Measure the round-trip time of a request just sent; return ``response``."""
        return response.addCallback(self._record, server_id, self._clock.seconds())

    def _record[T](self, result: T, server_id: str, sent_at: float) -> T:
        seconds = self._clock.seconds() - sent_at
        if seconds < self._current.get(server_id, inf):
            self._current[server_id] = seconds
        return result

    def round_trip(self, server_id: str) -> float | None:
        """Return the round-trip time in seconds, or ``None`` if not measured."""
        seconds = min(
            self._current.get(server_id, inf), self._previous.get(server_id, inf)
        )
        return None if seconds == inf else seconds

    def response_ticks(self, server_id: str | None) -> int:
        """Return how many ticks to wait for a response that needs no disk write."""
        return RESPONSE_TICKS + int((self.round_trip(server_id or "") or 0.0) / TICK)

    def poll(self) -> None:
        """Decide which servers have high latency. Call this about twice a second."""
        core = self._core
        members = core.configuration.by_id
        self._polls += 1
        if self._polls % _POLLS_PER_PERIOD == 0:
            latest = self._previous | self._current
            self._previous = {peer: latest[peer] for peer in latest if peer in members}
            self._current = {}
        core.set_distant(
            peer
            for peer in members
            if (self.round_trip(peer) or 0.0) >= DISTANT_SECONDS
        )
        seconds = self._round_trip_of_batches()
        if seconds < DISTANT_SECONDS:
            self.gap = None
        elif seconds < GAP_FROM_SECONDS:
            self.gap = 0.0
        else:
            self.gap = min(seconds / BATCHES_PER_ROUND_TRIP, MAX_GAP_SECONDS)

    def _round_trip_of_batches(self) -> float:
        """
        Return the round-trip time that determines how often batches are sent.

        On the leader, this is the time it takes to hear back from a majority. On a
        follower, it is the round-trip time to the leader.
        """
        core = self._core
        configuration = self._core.configuration
        if core.led_term is None:
            return self.round_trip(core.leader_id or "") or 0.0
        leader = core.check_leader()
        round_trips = sorted(
            self.round_trip(voter_id) or 0.0
            for voter_id in configuration.voter_ids
            if voter_id == core.server_id or leader.has_contact(voter_id)
        )
        return round_trips[: configuration.majority][-1] if round_trips else 0.0

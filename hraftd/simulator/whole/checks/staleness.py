"""
Works out which writes a read must see, at the levels that are not linearizable.

Each bound is a sentence of the manual. It yields a time, and the read must then see
every write that was acknowledged before that time.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.node.gateway.reads import ReadLevel

if TYPE_CHECKING:
    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.machines import RunningNode

#: Seconds for which a leader that is cut off may believe that it is current, which is
#: half a second and a few ticks.
_GRACE = 0.6

#: Seconds after a repair during which old messages may arrive. No node can know their
#: age.
_LATE_MESSAGES = 1.5


def _votes(running: RunningNode) -> bool:
    server = running.node.server
    return server.configuration.is_voter(server.server_id)


@frozen
class SentRead:
    """The circumstances under which a read was sent to one node."""

    _cluster: Cluster
    _running: RunningNode
    _time: float
    _had_vote: bool
    _had_deposed_leader: bool

    @classmethod
    def to(cls, cluster: Cluster, host: str) -> SentRead | None:
        """
        Record the circumstances of a read that is being sent to a host.

        :return: ``None`` unless a node of the current cluster runs on the host.
        """
        for machine in cluster.members:
            running = machine.running
            is_there = machine.host == host and running and running.node.running
            if running and is_there and machine.timeline is cluster.history.timeline:
                is_deposed = cluster.has_deposed_leader()
                now = cluster.world.now
                return cls(cluster, running, now, _votes(running), is_deposed)
        return None

    def sees_writes_until(self, level: ReadLevel, freshness: float | None) -> float:
        """
        Return the time before which the read must see all acknowledged writes.

        Call this when its response has just arrived.
        """
        if level is ReadLevel.NONE:
            return -inf
        is_at_voter = self._had_vote and _votes(self._running)
        if level is ReadLevel.WEAK or (level is ReadLevel.AUTO and is_at_voter):
            return self._ago(0.0) if self._had_deposed_leader else self._time
        since_start = self._running.catches_up_to
        if freshness is None:
            return since_start
        return max(since_start, self._ago(freshness))

    def _ago(self, seconds: float) -> float:
        """
        Return the time ``seconds`` and a grace period before the read was sent.

        This bound relies on timers, which pauses and delays can defeat. So the result
        is minus infinity after a recent fault, or while something is slow.
        """
        time = self._time - seconds - _GRACE
        cluster = self._cluster
        is_timely = cluster.repaired_at < time - _LATE_MESSAGES
        return time if is_timely and not cluster.availability.current.is_slow else -inf

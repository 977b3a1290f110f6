"""Checks that the nodes compare their replicas, and invent no difference."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import LogLevel

from hraftd.node import replica_monitor
from hraftd.server.monitoring import replica_checks

if TYPE_CHECKING:
    from twisted.logger import LogEvent

    from hraftd.simulator.whole.cluster import Cluster

#: The name under which the summary counts completed comparisons.
COMPLETED = "a comparison of replicas that completes"


def is_alarm(event: LogEvent) -> bool:
    """Return whether a node has logged that digests differ, with or without blame."""
    modules = replica_checks.__name__, replica_monitor.__name__
    return event["log_namespace"] in modules and event["log_level"] >= LogLevel.warn


class ComparisonProgress:
    """Follows the comparisons that the members complete from now on."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._since = cluster.world.now

    def problem(self) -> str | None:
        """Name a member that has completed none; otherwise count them all."""
        cluster = self._cluster
        completed = 0
        for member in cluster.members:
            if member.node is None:
                return f"{member.id} is not running"
            own = member.node.server.replica_checks
            if not own.completed or own.age > cluster.world.now - self._since:
                return f"{member.id} has not completed a comparison"
            completed += own.completed
        cluster.transcript.seen[COMPLETED] += completed
        return None

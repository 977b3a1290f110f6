"""
Availability and latency of three nodes when disks become slow or hang.

The client writes through a follower, which forwards each write to the current leader.
"""

from __future__ import annotations

import math
import signal
from contextlib import ExitStack
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.open_loop import (
    longest_gap,
    percentile,
    poisson_schedule,
    send_requests,
)
from benchmarks.requests import Kind
from benchmarks.scenario import Scenario, pattern_for, roles, three_nodes
from benchmarks.sync_delay import delayed_syncs, why_no_delay

if TYPE_CHECKING:
    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import System

__all__ = ["DiskScenario", "HungLeader", "SlowFailover", "SlowLeader"]

#: Writes per second.
_RATE = 50

#: A sync of this many seconds outlasts the scenario.
_HANG = 600.0

#: Seconds that a cluster gets to react to a slow leader before latency is measured.
_GRACE_PERIOD = 5.0


@frozen
class DiskScenario(Scenario):
    """A scenario that needs strace."""

    def why_missing(self) -> str | None:
        return why_no_delay()


@frozen
class HungLeader(DiskScenario):
    """The leader's syncs never return, while its network keeps working."""

    LABELS = {"outage_s": "longest gap between writes, s"}

    limit: float = 10.0

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        write = pattern_for(system, Kind.WRITE)
        schedule = poisson_schedule(_RATE, self.limit)
        with three_nodes(system, trial) as cluster:
            leader, (follower, _) = roles(cluster)
            with delayed_syncs(leader, _HANG):
                samples = send_requests(follower.http, write, schedule)
        return {"outage_s": longest_gap(samples)}


@frozen
class SlowLeader(DiskScenario):
    """The leader's syncs become slow, while those of its followers stay fast."""

    LABELS = {
        "healthy_ms": "median write before, ms",
        "slow_ms": f"median write after {_GRACE_PERIOD:g} s, ms",
        "slowdown": "ratio of the medians",
        "elections": "elections",
    }

    sync_seconds: float = 0.3

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        write = pattern_for(system, Kind.WRITE)
        with three_nodes(system, trial) as cluster:
            leader, (follower, _) = roles(cluster)
            healthy = send_requests(follower.http, write, poisson_schedule(_RATE, 3))
            term = cluster.term()
            with delayed_syncs(leader, self.sync_seconds):
                schedule = poisson_schedule(_RATE, _GRACE_PERIOD + 4)
                samples = send_requests(follower.http, write, schedule)
            elections = cluster.term() - term
        before = percentile(healthy, 50)
        if math.isinf(before):
            raise ValueError("most writes failed even before the disk became slow")
        after = percentile([each for each in samples if each.sent >= _GRACE_PERIOD], 50)
        return {
            "healthy_ms": before * 1000,
            "slow_ms": after * 1000,
            "slowdown": after / before,
            "elections": elections,
        }


@frozen
class SlowFailover(DiskScenario):
    """The leader is killed while the syncs of all nodes are slow."""

    LABELS = {"outage_s": "until a write succeeds, s"}

    sync_seconds: float = 0.6
    limit: float = 20.0

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        write = pattern_for(system, Kind.WRITE)
        schedule = poisson_schedule(_RATE, self.limit)
        with three_nodes(system, trial) as cluster, ExitStack() as stack:
            tracers = {
                node: stack.enter_context(delayed_syncs(node, self.sync_seconds))
                for node in cluster.nodes
            }
            # One write lets every node experience its slow disk.
            send_requests(cluster.until_led().http, write, [0.0])
            leader, (follower, _) = roles(cluster)
            # A traced process cannot finish dying until strace releases it.
            leader.child.send(signal.SIGKILL)
            tracers[leader].kill()
            samples = send_requests(
                follower.http, write, schedule, stop_on_success=True
            )
        return {"outage_s": min(sample.acknowledged for sample in samples)}

"""
Latency, stability and catch-up time of three nodes on a slow network.

Nodes reach each other through a relay, while clients connect to them directly. Each
cluster is set up at full speed, and the link is slowed down afterwards. The nodes
keep their data in memory.
"""

from __future__ import annotations

import math
import socket
import time
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.asking import ask_raw, fill, until
from benchmarks.measurements import MIB
from benchmarks.open_loop import percentile, poisson_schedule, send_requests
from benchmarks.relay import running_relay
from benchmarks.requests import Kind
from benchmarks.scenario import Scenario, pattern_for, roles, three_nodes

if TYPE_CHECKING:
    from benchmarks.measurements import Trial
    from benchmarks.relay_server import Link
    from benchmarks.systems.cluster import System

__all__ = ["CatchUp", "LargeWrites", "Latency"]

#: The lengths in seconds of the unmeasured warm-up and of the measured period.
_WARM_UP, _DURATION = 1.0, 4.0

#: The size of the values that a follower misses.
_BACKLOG_VALUE_BYTES = 100_000

#: The number of the key that is written last. A follower that has it has caught up.
_SENTINEL = 999_999_999


@frozen
class Latency(Scenario):
    """The latency of randomly arriving requests, as a multiple of the measured RTT."""

    LABELS = {
        "p50_rtt": "median, RTT",
        "p99_rtt": "p99, RTT",
        "rtt_ms": "measured RTT, ms",
        "failed": "failed requests",
    }

    link: Link
    kind: Kind
    #: Requests per second.
    rate: float
    at_follower: bool = False

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        pattern = pattern_for(system, self.kind)
        schedule = poisson_schedule(self.rate, _WARM_UP + _DURATION)
        with (
            running_relay(trial) as relay,
            three_nodes(system, trial.in_memory(), relay.routes) as cluster,
        ):
            rtt = relay.set_link(self.link)
            leader, (follower, _) = roles(cluster)
            node = follower if self.at_follower else leader
            samples = send_requests(node.http, pattern, schedule)
        measured = [sample for sample in samples if sample.sent >= _WARM_UP]
        return {
            "p50_rtt": percentile(measured, 50) / rtt,
            "p99_rtt": percentile(measured, 99) / rtt,
            "rtt_ms": rtt * 1000,
            "failed": sum(not sample.succeeded for sample in samples),
        }


@frozen
class LargeWrites(Scenario):
    """Values of 1 MiB, each of which occupies the link for most of a second."""

    LABELS = {"elections": "elections", "failed": "failed writes"}

    link: Link
    writes: int = 8
    #: Seconds between two writes; long enough for the link to carry one value.
    interval: float = 1.25

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        write = pattern_for(system, Kind.WRITE, MIB)
        schedule = [number * self.interval for number in range(self.writes)]
        with (
            running_relay(trial) as relay,
            three_nodes(system, trial.in_memory(), relay.routes) as cluster,
        ):
            relay.set_link(self.link)
            term = cluster.term()
            samples = send_requests(cluster.until_led().http, write, schedule)
            return {
                "elections": cluster.term() - term,
                "failed": sum(not sample.succeeded for sample in samples),
            }


@frozen
class CatchUp(Scenario):
    """A follower restarts after it has missed writes."""

    LABELS = {"catch_up_s": "time to catch up, s"}

    link: Link
    backlog_bytes: int
    #: Seconds after which the follower is reported as never catching up.
    limit: float
    by_snapshot: bool = False

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        options = system.SHORT_LOG_OPTIONS if self.by_snapshot else ()
        sentinel = pattern_for(system, Kind.WRITE).with_keys([_SENTINEL])
        with (
            running_relay(trial) as relay,
            three_nodes(system, trial.in_memory(), relay.routes, options) as cluster,
        ):
            leader, (follower, _) = roles(cluster)
            follower.child.kill()
            backlog = pattern_for(system, Kind.WRITE, _BACKLOG_VALUE_BYTES)
            fill(leader.http, backlog, self.backlog_bytes // _BACKLOG_VALUE_BYTES)
            if self.by_snapshot:
                cluster.compact_log()
            ask_raw(leader.http, sentinel, 10)
            cluster.until_at_rest()
            relay.set_link(self.link)

            follower.child.start()
            # Start timing here, to exclude the process's start-up time.
            peer_port = relay.routes[cluster.nodes.index(follower)].listen
            until(lambda: _is_listening(peer_port), "the follower to listen", 30, 0.01)
            start = time.monotonic()
            try:
                until(
                    lambda: cluster.has_key(follower, _SENTINEL), "catch-up", self.limit
                )
            except TimeoutError:
                return {"catch_up_s": math.inf}
            return {"catch_up_s": time.monotonic() - start}


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0

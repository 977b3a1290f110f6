"""How long writes are unavailable after the leader is killed."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.asking import Unanswered, ask_raw
from benchmarks.measurements import Setting, Trial
from benchmarks.requests import Kind
from benchmarks.scenario import Scenario, pattern_for

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.systems.cluster import Cluster, Node, System

__all__ = ["Failover"]

#: The timeout of each attempt in seconds. The node may itself wait for a new leader.
_ATTEMPT_TIMEOUT = 1.0
_RETRY_DELAY = 0.002
_TOTAL_TIMEOUT = 60.0


def first_write(nodes: Sequence[Node], request: bytes) -> float:
    """
    Retry a write on all of these nodes in parallel until one of them succeeds.

    :return: the :func:`time.monotonic` time of the first success.
    :raises TimeoutError: if no write succeeds within a minute.
    """
    times: list[float] = []
    written = threading.Event()
    end = time.monotonic() + _TOTAL_TIMEOUT

    def try_at(node: Node) -> None:
        while not written.is_set() and time.monotonic() < end:
            try:
                ask_raw(node.http, request, _ATTEMPT_TIMEOUT)
            except Unanswered:
                time.sleep(_RETRY_DELAY)
            else:
                times.append(time.monotonic())
                written.set()

    threads = [threading.Thread(target=try_at, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if not times:
        raise TimeoutError(f"no write succeeded within {_TOTAL_TIMEOUT:g} s")
    return min(times)


@frozen
class Failover(Scenario):
    """Repeatedly kill the leader, time the next successful write, and restart it."""

    LABELS = {"failover_s": "until a write succeeds, s"}

    times: int = 5

    def run(self, system: System, trial: Trial) -> dict[str, list[float]]:
        write = pattern_for(system, Kind.WRITE)
        with Setting().cluster(system, trial) as cluster:
            taken = [
                self._once(cluster, write.with_keys([number]))
                for number in range(self.times)
            ]
        return {"failover_s": taken}

    def _once(self, cluster: Cluster, request: bytes) -> float:
        leader = cluster.until_led()
        others = [node for node in cluster.nodes if node is not leader]
        # Check that the cluster works under this leader before killing it.
        first_write([leader], request)
        leader.child.kill()
        start = time.monotonic()
        taken = first_write(others, request) - start
        leader.child.start()
        cluster.until_led()
        return taken

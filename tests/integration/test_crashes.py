"""
What a cluster does with too few nodes.

:mod:`tests.faults` kills nodes while clients write.
"""

from typing import TYPE_CHECKING

import pytest

from tests.faults.counters import Counters
from tests.tools.nodes import leader_among, write
from tests.tools.processes import until

if TYPE_CHECKING:
    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.slow


def test_five_nodes_tolerate_two_failures_but_not_three(
    processes: ProcessCluster,
) -> None:
    """With three nodes down, reads work and writes fail without timing out."""
    nodes = processes.cluster(5)
    write(nodes, alive="five")
    for node in nodes[:2]:
        node.kill()
    write(nodes[2:], alive="three")
    for node in nodes[2:]:
        node.learns("alive", "three")

    leader = leader_among(nodes[2:])
    followers = [node for node in nodes[2:] if node is not leader]
    followers[0].kill()
    first = leader.set(alive="two")
    # The leader steps down, and does not leave the write to its timeout.
    assert first.content["code"] in ("leadership_lost", "no_leader")
    if first.status == 504:
        assert first.content["outcome"] == "unknown"
    until(lambda: not leader.leads(), "it steps down")
    for node in (leader, followers[1]):
        until(lambda n=node: n.status()["leader"] is None, f"{node.id} misses one")
        refused = node.set(alive="two")
        assert (refused.status, refused.content["code"]) == (503, "no_leader")
        assert int(refused.headers["retry-after"]) >= 1
        assert node.get("alive") in ("three", "two")

    followers[0].start()
    write(nodes[2:], alive="three again")


def test_batched_writes_survive_leader_crashes(processes: ProcessCluster) -> None:
    """No write is lost, and none is applied twice when its client retries it."""
    nodes = processes.cluster(3)
    with Counters(nodes) as counters:
        for _ in range(3):
            counters.until_batched()
            leader = leader_among(nodes)
            leader.kill()
            counters.until_batched()
            leader.start()

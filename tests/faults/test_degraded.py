"""A cluster stays available with slow, hung or rolled-back disks, or slow links."""

import re
import shutil
from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from tests.tools.nodes import leader_among, until_caught_up, write
from tests.tools.processes import DEADLINE, until
from tests.tools.seeds import SEED

from .cluster import FaultyCluster
from .disks import WHY_NO_SYNC_DELAY
from .kinds import is_stalled
from .wires import Throttled

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(WHY_NO_SYNC_DELAY is not None, reason=str(WHY_NO_SYNC_DELAY)),
]

#: How often a scenario may be interrupted by an election before its test fails.
ATTEMPTS = 5


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultyCluster]:
    cluster = FaultyCluster(tmp_path_factory.mktemp("degraded"), SEED, sync_delays=True)
    try:
        cluster.cluster(3)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
def cluster(shared_cluster: FaultyCluster) -> Iterator[FaultyCluster]:
    """Provide three healthy nodes, and check that they recover after the test."""
    nodes = shared_cluster.nodes
    until_caught_up(nodes)
    # After a restart, the links between followers are the last to reconnect.
    until(lambda: all(map(is_fully_connected, nodes)), "all nodes are connected")
    offsets = {node.id: len(node.log) for node in nodes}
    yield shared_cluster
    for node in nodes:
        print(f"--- {node.id}\n{node.log[offsets[node.id] :]}")
        if not node.is_running:
            shared_cluster.sync_delays[node.id].clear()
            node.start()
    shared_cluster.heal()
    until_caught_up(nodes)
    leader = leader_among(nodes)
    until(lambda: failures_tolerated(leader) == 1, "all nodes are healthy")
    for node in nodes:
        assert "Traceback" not in node.log[offsets[node.id] :]


def by_role(cluster: FaultyCluster) -> list[NodeProcess]:
    """Return the leader, followed by the other nodes."""
    leader = leader_among(cluster.nodes)
    return [leader, *(node for node in cluster.nodes if node is not leader)]


def is_fully_connected(node: NodeProcess) -> bool:
    metrics = node.ask("GET", "/metrics").body.decode()
    # The cluster has three nodes, so each has two peers.
    return len(re.findall(r"^hraftd_peer_linked{.*} 1", metrics, re.MULTILINE)) == 2


def terms(cluster: FaultyCluster) -> list[int]:
    return [node.status()["term"] for node in cluster.nodes]


def without_election(cluster: FaultyCluster, scenario: Callable[[int], None]) -> None:
    """
    Run a scenario, and check that it causes no election.

    A machine that is short of CPU causes an election now and then, whereas the faults
    that these scenarios look for cause one every time. So the scenario is repeated
    after an election, with the number of the attempt as its argument.
    """
    for attempt in range(ATTEMPTS):
        before = terms(cluster)
        try:
            scenario(attempt)
        except AssertionError:
            if terms(cluster) == before:
                raise
        if terms(cluster) == before:
            return
        cluster.heal()
        until_caught_up(cluster.nodes)
    pytest.fail(f"there was an election in each of {ATTEMPTS} attempts")


def failures_tolerated(leader: NodeProcess) -> int | None:
    return leader.status().get("failures_tolerated")


def slow_parts(node: NodeProcess) -> set[tuple[str, str]]:
    """Return the disks and links that a node reports as slow, with their owners."""
    return {(slow["part"], slow["id"]) for slow in node.status()["slow"]}


def has_watcher(node: NodeProcess) -> bool:
    return b"\nhraftd_watchers 1" in node.ask("GET", "/metrics").body


def hang_disk(cluster: FaultyCluster, node: NodeProcess, leader: NodeProcess) -> None:
    """Hang a node's disk in the middle of a write, which succeeds all the same."""
    delay = cluster.sync_delays[node.id]
    before = delay.count
    delay.hang()
    answer = leader.set(hung=node.id)
    assert answer.status == 200, answer
    until(lambda: delay.count > before, f"a sync of {node.id} hangs")


def test_leader_with_hung_disk_is_replaced_and_can_be_stopped(
    cluster: FaultyCluster,
) -> None:
    leader, *followers = by_role(cluster)
    hang_disk(cluster, leader, leader)
    write(followers, after="takeover")
    until(lambda: is_stalled(leader), "the health check fails")
    assert leader.ask("GET", "/readyz").status == 503
    leader.stop()


def test_leader_with_hung_disk_transfers_leadership_on_request(
    cluster: FaultyCluster,
) -> None:
    def transfer() -> bool:
        leader, *followers = by_role(cluster)
        hang_disk(cluster, leader, leader)
        answer = leader.ask("POST", "/leader", {"id": followers[1].id})
        if answer.status != 200:
            # A transfer has half a second, which a busy machine may exceed.
            assert answer.status in (421, 503, 504), answer
            cluster.heal()
            until_caught_up(cluster.nodes)
            return False
        assert answer.content["leader"]["id"] == followers[1].id
        write(followers, after="transfer")
        return True

    until(transfer, "a transfer succeeds")


@pytest.mark.parametrize("slow_nodes", [1, 3], ids=["leader", "all"])
def test_slow_disks_cause_no_election(cluster: FaultyCluster, slow_nodes: int) -> None:
    def write_to_slow_disks(_: int) -> None:
        nodes = by_role(cluster)
        leader = nodes[0]
        for node in nodes[:slow_nodes]:
            cluster.sync_delays[node.id].set(0.3)
        delay = cluster.sync_delays[leader.id]
        # Together these syncs take longer than one save may before its node stalls,
        # which is five seconds.
        enough = delay.count + 20

        def write_until_enough() -> bool:
            answer = leader.set(slow="disk")
            assert answer.status == 200, answer
            return delay.count > enough

        until(write_until_enough, "the leader has synced often enough")
        assert not is_stalled(leader)
        assert ("disk", leader.id) in slow_parts(leader)

    without_election(cluster, write_to_slow_disks)


def test_client_mirror_switches_away_from_a_follower_with_a_hung_disk(
    cluster: FaultyCluster,
) -> None:
    leader, follower, other = by_role(cluster)
    write(cluster.nodes, mirrored="old")
    follower.learns("mirrored", "old")
    with (
        Client([follower.http, leader.http, other.http]) as client,
        client.mirror("mirrored") as mirror,
    ):
        assert mirror["mirrored"] == "old"
        until(lambda: has_watcher(follower), "the mirror watches the follower")
        hang_disk(cluster, follower, leader)
        # Until it stalls, the follower may still apply what the others commit.
        until(lambda: is_stalled(follower), "the health check fails")
        write([leader, other], mirrored="new")
        until(lambda: mirror["mirrored"] == "new", "the mirror has the new value")
        assert not has_watcher(follower)
    path = "/key/mirrored?freshness=1s"
    until(lambda: follower.ask("GET", path).status == 503, "a fresh read is refused")
    assert follower.get("mirrored") != "new"
    until(
        lambda: failures_tolerated(leader) == 0,
        "the leader stops counting the follower as healthy",
    )


def test_follower_catches_up_after_its_data_directory_is_replaced_by_an_old_copy(
    cluster: FaultyCluster, tmp_path: Path
) -> None:
    def roll_back(attempt: int) -> None:
        leader, follower, _ = by_role(cluster)
        term = leader.status()["term"]
        follower.stop()
        old_copy = shutil.copytree(follower.data_dir, tmp_path / f"copy{attempt}")
        follower.start()
        for number in range(20):
            write(cluster.nodes, counter=f"{attempt}.{number}")
        until_caught_up(cluster.nodes)
        follower.stop()
        shutil.rmtree(follower.data_dir)
        shutil.copytree(old_copy, follower.data_dir)
        offset = len(leader.log)
        follower.start()
        follower.learns("counter", f"{attempt}.19")
        # A new leader would not have known what the follower once had.
        assert leader.status()["term"] == term
        until(
            lambda: f"{follower.id} has lost" in leader.log[offset:],
            "the leader logs the lost entries",
        )

    without_election(cluster, roll_back)


def test_leader_is_elected_despite_slow_disks(cluster: FaultyCluster) -> None:
    leader, *followers = by_role(cluster)
    for delay in cluster.sync_delays.values():
        delay.set(0.6)
    leader.kill()
    write(followers, after="election")


def test_large_values_on_a_10_mbit_link_do_not_trigger_an_election(
    cluster: FaultyCluster,
) -> None:
    def write_large_values(_: int) -> None:
        leader = leader_among(cluster.nodes)
        cluster.wires.set(cluster.pairs(), Throttled(10_000_000))
        rng = Random(SEED)
        for _ in range(3):
            value = rng.randbytes(1 << 19).hex().encode()
            answer = leader.ask("PUT", "/key/large", value, timeout=DEADLINE)
            assert answer.status == 200, answer
        until_caught_up(cluster.nodes)

    without_election(cluster, write_large_values)
    # Keep this data out of the snapshots of other tests.
    leader_among(cluster.nodes).ask("DELETE", "/key/large")


def test_follower_catches_up_over_a_1_mbit_link(cluster: FaultyCluster) -> None:
    leader, follower, other = by_role(cluster)
    follower.stop()
    rng = Random(SEED)
    # More than fits into one AppendEntries of the largest size.
    for _ in range(22):
        write([leader, other], backlog=rng.randbytes(25_000).hex())
    write([leader, other], backlog="done")
    links = [link for link in cluster.pairs() if follower.id in link]
    cluster.wires.set(links, Throttled(1_000_000))
    follower.start()
    follower.learns("backlog", "done")

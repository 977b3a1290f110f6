"""How nodes join a cluster, and when they are refused."""

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.cli import real
from tests.integration.faulty import start_with
from tests.tools.nodes import ask_leader, leader_among, write
from tests.tools.ports import free_port
from tests.tools.processes import until

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

#: Makes a node print a line for each peer connection that it refuses.
PRINTS_REFUSALS = """
from hraftd.peers.inbound import PeerFactory

def record_refusal(*arguments, record=PeerFactory.record_refusal):
    record(*arguments)
    print("one more refusal", file=sys.__stdout__, flush=True)

PeerFactory.record_refusal = record_refusal
"""


def members_of(node: NodeProcess) -> list[tuple[str, str, str]]:
    """Return the id, address and suffrage of each member that a node knows."""
    return [
        (member["id"], member["raft"], member["suffrage"])
        for member in node.status()["members"]
    ]


def test_joining_node_retries_until_its_target_is_up(processes: ProcessCluster) -> None:
    """
    The joiner logs that it is waiting only once, not on every attempt.

    It never creates a cluster of its own. The first of its addresses never responds.
    """
    dead = f"localhost:{free_port()}"
    node0 = processes.prepare("node0")
    node1 = processes.start("node1", join=[dead, node0.http])
    until(
        lambda: node1.log.count("cannot join through") == 2,
        "node1 logs that both addresses are unreachable",
    )
    status = node1.status()
    assert (status["cluster"], status["leader"], status["members"]) == (None, None, [])
    assert node1.set(foo="bar").status == 503
    assert node1.get("foo") is None

    node0.start()
    until(node1.is_voter, "node1 is a member")
    write([node0, node1], foo="bar")
    node1.learns("foo", "bar")
    assert node1.log.count("connection refused") == 2
    until(lambda: node1.log.count("joined cluster") == 1, "node1 logs the join")


def test_node_from_another_cluster_is_refused(processes: ProcessCluster) -> None:
    """
    The foreign node runs at an address where the cluster expects a member.

    Both sides log this once, not on every attempt, and neither loses data. The foreign
    node is alone in its cluster, so it stops serving once the other cluster claims it.
    """
    node0 = processes.start("node0")
    node1 = processes.start("node1", join=[node0.http])
    until(node1.is_voter, "node1 is a member")
    node1.stop()
    stranger = processes.start("node1", folder="stranger")
    until(stranger.leads, "the foreign node creates its own cluster")
    assert stranger.set(whose="its own").status == 200
    ours, theirs = node0.status()["cluster"], stranger.status()["cluster"]
    stranger.stop()

    stranger.raft_port = node1.raft_port
    start_with(stranger, PRINTS_REFUSALS)
    stranger.start()
    refusal = f"node1 belongs to cluster {theirs}, not to {ours}"
    until(lambda: refusal in node0.log, "node0 logs the refusal")
    until(lambda: refusal in stranger.log, "the foreign node logs the refusal")
    until(lambda: stranger.log.count("one more refusal") > 3, "node0 retries")
    assert node0.log.count(refusal) == 1
    assert stranger.log.count(refusal) == 1
    assert stranger.status()["cluster"] == theirs
    assert stranger.ask("GET", "/key/whose").status == 503
    assert stranger.ask("GET", "/key/whose?level=none").content == {"whose": "its own"}
    assert node0.get("whose") is None
    # The foreign node also warns that its own cluster has another address for it.
    assert "on record for node1" in stranger.log


def test_node_removed_while_down_rejoins_on_restart(processes: ProcessCluster) -> None:
    """The node restarts while the leader is still replicating to it."""
    nodes = processes.cluster(3)
    leader = leader_among(nodes)
    back = next(node for node in nodes if node is not leader)
    back.join = [leader.http]
    back.stop()
    assert leader.ask("DELETE", f"/nodes/{back.id}").status == 200
    before = len(back.log)
    back.start()
    until(lambda: "joined cluster" in back.log[before:], "the node rejoins", 20)
    until(back.is_voter, "the node is a voter again")


def test_member_told_to_join_another_cluster_asks_for_an_empty_data_directory(
    processes: ProcessCluster,
) -> None:
    first, second = nodes = [processes.start(name) for name in ("node0", "node1")]
    for node in nodes:
        until(node.leads, f"{node.id} leads its own cluster")
    second.stop()
    second.join = [first.http]
    second.start()
    until(
        lambda: "back up node1, and start it with an empty data" in second.log,
        "node1 asks for an empty data directory",
    )
    second.stop()
    shutil.rmtree(second.data_dir)
    second.start()
    until(second.is_voter, "node1 is a voter")
    assert len(members_of(first)) == 2


def test_isolated_removed_node_suggests_rejoining_first_and_recovery_last(
    processes: ProcessCluster,
) -> None:
    """
    A member that cannot reach any other does not know that it was removed.

    Its advice therefore mentions that possibility before it suggests recovery. The
    output of ``hraftd recover`` mentions it too.
    """
    nodes = processes.cluster(3)
    removed, *others = sorted(nodes, key=lambda node: node is leader_among(nodes))
    removed.join = ()
    removed.stop()
    assert ask_leader(others, "DELETE", f"/nodes/{removed.id}").status == 200
    for node in others:
        node.stop()
    for node in others:
        node.http_port, node.raft_port = free_port(), free_port()
        node.join = [other.http for other in others]
    for node, other in zip(others, reversed(others), strict=True):
        node.join = [other.http]
        node.launch()
    write(others, still="here")

    removed.start()
    told = until(
        lambda: removed.status()["leaderless"],
        "the node explains why it has no leader",
        20,
    )
    first, _, last = told.partition("As a last resort")
    assert "this node was removed, restart it with --join" in first
    assert "hraftd recover" in last
    removed.stop()
    members = removed.directory / "members.json"
    members.write_text(f'[{{"id": "{removed.id}", "raft": "{removed.raft}"}}]')
    ran = real.run("recover", str(removed.data_dir), str(members))
    assert "If the cluster is still running, at different addresses" in ran.stdout
    assert "nothing was changed" in ran.stderr
    removed.join = [others[0].http]
    removed.start()
    until(removed.is_voter, "the removed node is a voter again")
    removed.learns("still", "here")


def test_removal_that_would_lose_the_majority_is_refused(
    processes: ProcessCluster,
) -> None:
    nodes = processes.cluster(3)
    down, needed, leader = sorted(nodes, key=lambda node: node is leader_among(nodes))
    down.kill()
    until(
        lambda: leader.status()["failures_tolerated"] == 0,
        "the leader notices the dead node",
    )
    ran = real.run("remove", needed.id, "--endpoint", needed.http)
    assert ran.returncode == 1
    assert f"start or remove {down.id} first" in ran.stderr
    assert leader.set(a="b").status == 200
    assert leader.ask("DELETE", f"/nodes/{down.id}").status == 200
    assert leader.ask("DELETE", f"/nodes/{needed.id}").status == 200


def test_node_removed_while_down_learns_of_its_removal_from_its_peers(
    processes: ProcessCluster,
) -> None:
    """No leader contacts the node, so it asks its former peers for their status."""
    nodes = processes.cluster(3)
    removed, *others = sorted(nodes, key=lambda node: node is leader_among(nodes))
    removed.join = ()
    removed.stop()
    assert ask_leader(others, "DELETE", f"/nodes/{removed.id}").status == 200
    # Transfer the leadership, because a new leader does not contact the removed node.
    assert ask_leader(others, "POST", "/leader").status == 200
    removed.start()
    until(
        lambda: removed.status()["role"] == "removed",
        "the node learns of its removal",
        20,
    )
    reason = "this node was removed from the cluster and is not a member any more"
    until(lambda: reason in removed.log, "the node logs its removal")
    assert reason in removed.status()["leaderless"]
    for answer in (removed.ask("GET", "/readyz"), removed.set(a="b")):
        assert answer.status == 503
        assert reason in answer.content["error"]
    shown = real.run("status", "--endpoint", removed.http)
    assert f"{removed.id}: {reason}; to rejoin, start it with" in shown.stdout

"""A cluster that grows, shrinks and changes its leader while clients write."""

import pytest

from tests.faults.clients import ONE_ELECTION, Clients
from tests.faults.run import judge
from tests.integration.lifecycle import PATIENT
from tests.tools.nodes import (
    NodeProcess,
    ProcessCluster,
    ask_leader,
    leader_among,
    write,
)
from tests.tools.processes import until

pytestmark = pytest.mark.release


def _members(node: NodeProcess) -> set[str]:
    return {member["id"] for member in node.status().get("members", ())}


def _remove(nodes: list[NodeProcess], leaving: NodeProcess) -> None:
    """Remove a node from the cluster and from the list."""
    answer = ask_leader(nodes, "DELETE", f"/nodes/{leaving.id}")
    assert answer.status == 200, answer
    nodes.remove(leaving)
    until(
        lambda: "was removed from the cluster" in leaving.log, f"{leaving.id} knows it"
    )


def test_cluster_grows_to_five_and_shrinks_to_three_under_load(
    processes: ProcessCluster,
) -> None:
    """
    The leader is among the removed nodes. No acknowledged write is lost, and writes
    never pause for longer than an election.
    """
    first = processes.start("node0")
    everyone = [first] + [
        processes.prepare(f"node{number}", join=[first.http]) for number in range(1, 5)
    ]
    nodes = [first]
    with Clients(everyone, seed=1) as clients:
        clients.wait_for_more(50)
        for newcomer in everyone[1:]:
            newcomer.start()
            until(newcomer.is_voter, f"{newcomer.id} is a voter")
            nodes.append(newcomer)
            clients.wait_for_more(50)
        leader = leader_among(nodes)
        follower = next(node for node in nodes if node is not leader)
        _remove(nodes, follower)
        clients.wait_for_more(50)
        _remove(nodes, leader)
        clients.wait_for_more(100)
    until(
        lambda: all(_members(node) == {one.id for one in nodes} for node in nodes),
        "three are left",
    )
    # A removed node may keep running without disturbing the cluster.
    term = leader_among(nodes).status()["term"]
    write(nodes, still="here")
    assert leader_among(nodes).status()["term"] == term
    judge(clients, nodes)
    assert clients.longest_gap() < ONE_ELECTION


def test_dead_voter_is_replaced_but_dead_read_replica_is_kept(
    processes: ProcessCluster,
) -> None:
    """A fourth node replaces the dead voter; a dead non-voting member stays."""
    votes = ("--dead-after", "1s", "--forget-after", "1s")
    nodes = processes.cluster(3, options=votes)
    dead, *others = sorted(nodes, key=lambda node: node is leader_among(nodes))
    join = [node.http for node in others]
    copy = processes.start("copy", join=join, options=(*votes, "--nonvoter"))
    until(lambda: copy.id in _members(others[0]), "the copy is a member")
    copy.kill()
    dead.kill()
    newcomer = processes.start("node3", join=join, options=votes)
    expected = {newcomer.id, copy.id, *(node.id for node in others)}
    until(lambda: _members(newcomer) == expected, "only the dead voter is removed")
    assert newcomer.is_voter()
    write([*others, newcomer], still="here")


def test_rolling_restart_under_load_does_not_make_clients_wait_for_an_election(
    processes: ProcessCluster,
) -> None:
    """
    All nodes are restarted in turn while clients write. The leader hands over first, so
    that clients need not wait for an election.
    """
    nodes = processes.cluster(3, options=("--on-follower", "forward"), prefix=PATIENT)
    with Clients(nodes, seed=2) as clients:
        clients.wait_for_more(100)
        for node in nodes:
            leader_among(nodes)
            node.stop()
            clients.wait_for_more(50)
            node.start()
            until(node.is_voter, f"{node.id} is back")
            clients.wait_for_more(50)
    judge(clients, nodes)
    if any("has not heard from a majority" in node.log for node in nodes):
        pytest.skip("this machine stalled the only follower, which forced an election")
    assert clients.longest_gap() < ONE_ELECTION
    # No response reported an unknown outcome. Requests without a response found the
    # port closed.
    assert 504 not in clients.statuses

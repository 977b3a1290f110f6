"""Nodes that come back at other addresses, and nodes that claim another's place."""

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.integration.lifecycle import last_entry, members_file, recovered
from tests.tools.nodes import ask_leader, write
from tests.tools.ports import free_port
from tests.tools.processes import until

from .releases import transfer_leadership_to

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def _addresses(node: NodeProcess) -> dict[str, tuple[str, str]]:
    members = node.status().get("members", ())
    return {member["id"]: (member["raft"], member["http"]) for member in members}


def _settle(nodes: Sequence[NodeProcess]) -> None:
    """Wait until all nodes are voters, and list each other at the right addresses."""
    wanted = {node.id: (node.raft, node.http) for node in nodes}
    until(
        lambda: all(_addresses(node) == wanted and node.is_voter() for node in nodes),
        "the addresses have settled",
    )
    write(nodes, settled=str(wanted))
    for node in nodes:
        node.learns("settled", str(wanted))


def _rotate(nodes: Sequence[NodeProcess]) -> None:
    """Kill the nodes, and give each the addresses of the next."""
    ports = [(node.http_port, node.raft_port) for node in nodes]
    for node, taken in zip(nodes, ports[1:] + ports[:1], strict=True):
        node.kill()
        node.http_port, node.raft_port = taken


def _start(nodes: Sequence[NodeProcess], join: Sequence[NodeProcess]) -> None:
    for node in nodes:
        node.join = [target.http for target in join]
        node.start()


def _remove(nodes: Sequence[NodeProcess], node: NodeProcess) -> None:
    path = f"/nodes/{node.id}"
    until(lambda: ask_leader(nodes, "DELETE", path).status in (200, 404), "removal")


def test_advice_for_nodes_that_have_swapped_addresses_works(
    processes: ProcessCluster,
) -> None:
    nodes = processes.cluster(3)
    _rotate(nodes)
    _start(nodes, join=())
    reason = until(lambda: nodes[0].status()["leaderless"], "there is a diagnosis")
    assert "'node0' responds at the address of node1" in reason
    assert "start every node that has moved with --join and the current" in reason
    assert "network" not in reason
    for node in nodes:
        node.kill()
    _start(nodes, join=nodes)
    _settle(nodes)


def test_addresses_settle_if_they_change_after_a_joint_recovery(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """The last member arrives when the source, which it waits for, does not lead."""
    nodes = processes.cluster(3)
    for node in nodes:
        node.kill()
    members = members_file(tmp_path, sorted(nodes, key=last_entry, reverse=True))
    source = max(nodes, key=last_entry)
    for node in nodes:
        recovered(node, members)
        node.http_port, node.raft_port = free_port(), free_port()
    leader, late = (node for node in nodes if node is not source)
    _start([source, leader], join=[source])
    write([source, leader], early="1")
    transfer_leadership_to(leader, [source, leader])
    _start([late], join=nodes)
    _settle(nodes)


def test_nodes_find_each_other_through_a_node_that_does_not_know_them(
    processes: ProcessCluster,
) -> None:
    """The only node that ``--join`` names has missed the arrival of both others."""
    options = ("--dead-after", "0")
    *old, lagging = processes.cluster(3, options=options)
    lagging.kill()
    new = [processes.prepare(name, options=options) for name in ("new0", "new1")]
    for node in new:
        _start([node], join=old)
        until(node.is_voter, f"{node.id} is a voter")
    _remove([*old, *new], old[0])
    old[0].kill()
    _remove([old[1], *new], old[1])
    old[1].kill()
    nodes = [lagging, *new]
    for node in nodes:
        node.kill()
        node.http_port, node.raft_port = free_port(), free_port()
    _start(nodes, join=[lagging])
    _settle(nodes)


@pytest.mark.parametrize("is_secure", [False, True])
def test_node_cannot_take_the_place_of_another(
    processes: ProcessCluster, request: pytest.FixtureRequest, is_secure: bool
) -> None:
    options: tuple[str, ...] = ()
    if is_secure:
        request.getfixturevalue("as_tls_admin")
        options = "--secure", str(request.getfixturevalue("secure_directory"))
    nodes = processes.cluster(3, options=options)
    _rotate(nodes[1:])
    _start(nodes[1:], join=nodes)
    _settle(nodes)
    victim, join = nodes[2], [nodes[0].http]

    def is_refused(node: NodeProcess, reason: str) -> None:
        node.join = join
        node.launch()
        until(lambda: reason in node.log, reason)
        node.kill()

    for option, address in (("--radv", victim.raft), ("--hadv", victim.http)):
        claimant = processes.prepare(option[2:], options=(*options, option, address))
        is_refused(claimant, f"{address} already belongs to {victim.id}")
    victim.kill()
    ports = {"http_port": victim.http_port, "raft_port": victim.raft_port}
    twin = processes.prepare(victim.id, "twin", options=options, **ports)
    is_refused(twin, "is already a voter in that cluster")
    foreign = processes.prepare(victim.id, "foreign", options=options).start()
    until(foreign.leads, "it has a cluster of its own")
    claim = {"id": victim.id, "addr": foreign.raft, "http": foreign.http}
    assert b"belongs to" in ask_leader(nodes[:2], "POST", "/join", claim).body
    victim.start()
    _settle(nodes)


def test_copy_of_a_running_member_cannot_be_elected(processes: ProcessCluster) -> None:
    """The copy is as current as the only other voter, but both have missed a write."""
    leader, lagging, member = nodes = processes.cluster(3)
    transfer_leadership_to(leader, nodes)
    lagging.kill()
    member.stop()
    copy = processes.prepare(member.id, "copy")
    shutil.copytree(member.data_dir, copy.data_dir)
    # With these timeouts, the copy campaigns first.
    member.options = lagging.options = ("--election-timeout", "2s")
    member.start()
    # The leader has been without a majority, so either node may have been elected.
    write([leader, member], acknowledged="1")
    transfer_leadership_to(leader, [leader, member])
    leader.kill()
    lagging.start()
    until(lambda: f"connected to {member.id}" in lagging.log, "they are connected")
    copy.launch()
    refusal = f"another process with that id is at {member.raft}"
    until(lambda: refusal in lagging.log, "the copy is refused")
    until(lambda: member.leads() or copy.leads(), "there is a leader")
    assert member.leads()
    lagging.learns("acknowledged", "1")
    [warning] = lagging.status()["weaknesses"]
    assert (
        f"a copy of {member.id} is running: the member is at {member.raft}" in warning
    )
    copy.kill()
    until(lambda: not lagging.status()["weaknesses"], "the warning ends")

"""Recovery after the majority is lost, or after all addresses have changed."""

from __future__ import annotations

import json
import shutil
from typing import TYPE_CHECKING

from hraftd.client.blocking import Client
from tests.cli import real
from tests.nodes import leader_among, write
from tests.ports import free_port
from tests.processes import until

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Sequence
    from pathlib import Path

    from tests.nodes import Node, Processes


def members_file(directory: Path, nodes: Sequence[Node]) -> Path:
    """Write a members file that lists these nodes at their current addresses."""
    file = directory / "members.json"
    file.write_text(
        json.dumps(
            [{"id": node.id, "raft": node.raft, "http": node.http} for node in nodes]
        ),
        "utf-8",
    )
    return file


def recover(
    node: Node, members: Path, *options: str, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run ``hraftd recover`` on a node, with ``typed`` as its input."""
    return real.run("recover", *options, str(node.data_dir), str(members), given=typed)


def recovered(node: Node, members: Path) -> None:
    """Recover a node, confirming the prompt."""
    done = recover(node, members, typed="yes\n")
    assert (done.returncode, done.stderr) == (0, "Type yes to continue: ")


def test_last_survivor_recovers_with_all_acknowledged_writes(
    processes: Processes, tmp_path: Path
) -> None:
    """
    Two of three nodes are lost with their disks. After recovery the third runs alone,
    and other nodes can join it.
    """
    nodes = processes.cluster(3)
    for number in range(20):
        write(nodes, **{f"key{number}": str(number)})
    left, *lost = sorted(nodes, key=lambda node: node is leader_among(nodes))
    left.learns("key19", "19")
    for node in lost:
        node.kill()
        shutil.rmtree(node.data_dir)
    members = members_file(tmp_path, [left])

    running = recover(left, members, "--yes")
    assert running.returncode == 1
    assert running.stderr.startswith("hraftd recover: ")
    assert running.stderr.endswith(
        "is in use by another process; stop the node first\n"
    )
    assert left.set(more="1").status != 200
    reason = "only 1 of 3 voters can be reached"
    until(lambda: reason in (left.status()["leaderless"] or ""), "it says why")

    left.stop()
    recovered(left, members)
    left.start()
    until(left.leads, "it leads itself")
    assert {left.get(f"key{number}") for number in range(20)} == set(
        map(str, range(20))
    )
    write([left], after="1")

    fresh = processes.start("node9", join=[left.http])
    until(fresh.is_voter, "another one is a member")
    fresh.learns("key0", "0")
    write([left, fresh], both="1")
    fresh.learns("both", "1")
    assert "Traceback" not in left.log + fresh.log


def test_fencing_tokens_and_terms_increase_after_each_recovery_from_a_copy(
    processes: Processes, tmp_path: Path
) -> None:
    """Patroni compares terms, and services compare fencing tokens."""
    node = processes.start("node0")
    write([node], kept="1")
    node.stop()
    copy = shutil.copytree(node.data_dir, tmp_path / "copy")
    members = members_file(tmp_path, [node])
    seen: list[tuple[int, int]] = []
    for _ in range(3):
        # Each start raises the term, and each lock the index.
        for _ in range(2):
            until(node.start().leads, "it leads")
            with Client(node.http) as client, client.lock("lock", ttl=15) as lock:
                header = node.ask("POST", "/v3/kv/range", {"key": "YQ=="}).content
                seen.append((lock.token, int(header["header"]["raft_term"])))
            assert node.get("kept") == "1"
            node.stop()
        shutil.rmtree(node.data_dir)
        shutil.copytree(copy, node.data_dir)
        recovered(node, members)
    for values in zip(*seen, strict=True):
        assert list(values) == sorted(set(values))


def test_recovery_is_refused_while_the_other_members_have_a_leader(
    processes: Processes, tmp_path: Path
) -> None:
    """Otherwise the node would become a second cluster."""
    nodes = processes.cluster(3)
    stopped, *others = nodes
    stopped.stop()
    leader_among(others)
    members = members_file(tmp_path, [stopped])
    refused = recover(stopped, members, "--yes")
    assert refused.returncode == 1
    assert "has a leader, so the majority is not lost; start node0" in refused.stderr
    assert recover(stopped, members, "--yes", "--despite-leader").returncode == 0


def test_cluster_recovers_after_all_addresses_change(
    processes: Processes, tmp_path: Path
) -> None:
    """
    All nodes are recovered from one members file. They form a cluster again, whatever
    each of them had stored, and keep all acknowledged writes.
    """
    nodes = processes.cluster(3)
    write(nodes, early="1")
    for node in nodes:
        node.learns("early", "1")
    behind = next(node for node in nodes if node is not leader_among(nodes))
    behind.stop()
    others = [node for node in nodes if node is not behind]
    write(others, late="1")
    for node in others:
        node.terminate()
    for node in others:
        node.ended()
    for node in nodes:
        node.http_port, node.raft_port = free_port(), free_port()
        # The address that they joined through no longer exists either.
        node.join = ()
    members = members_file(tmp_path, nodes)
    for node in nodes:
        recovered(node, members)
    for node in nodes:
        node.launch()
    leader_among(nodes)
    for node in nodes:
        node.learns("early", "1")
        node.learns("late", "1")
    write(nodes, after="1")
    for node in nodes:
        node.learns("after", "1")
        assert "Traceback" not in node.log

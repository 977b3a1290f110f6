"""Recovery after the majority is lost, or after all addresses have changed."""

import shutil
import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from tests.integration.lifecycle import last_entry, members_file, recover, recovered
from tests.tools.disks import MARK
from tests.tools.nodes import leader_among, until_compared, write
from tests.tools.ports import free_port
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def until_logged(text: str, *nodes: NodeProcess) -> None:
    until(lambda: all(text in node.log for node in nodes), f"they log {text!r}")


def test_advice_for_a_copy_of_a_running_node_leads_to_a_working_cluster(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    [node] = processes.cluster(1)
    write([node], early="1")
    copy = shutil.copytree(node.data_dir, tmp_path / "copy")
    write([node], late="1")
    shutil.copy(node.data_dir / MARK, copy)
    node.kill()
    shutil.rmtree(node.data_dir)
    shutil.copytree(copy, node.data_dir)
    members = members_file(tmp_path, [node])

    refused = recover(node, members, "--yes")
    assert refused.returncode == 1
    assert f"delete {node.data_dir / MARK} and run this command" in refused.stderr
    assert "lost, even if they were acknowledged" in refused.stderr
    (node.data_dir / MARK).unlink()
    recovered(node, members)
    write([node.start()], later="1")
    assert [node.get(key) for key in ("early", "late", "later")] == ["1", None, "1"]


def test_last_survivor_recovers_with_all_acknowledged_writes(
    processes: ProcessCluster, tmp_path: Path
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
    until_compared([left, fresh])
    assert "Traceback" not in left.log + fresh.log


def test_fencing_tokens_and_terms_increase_after_each_recovery_from_a_copy(
    processes: ProcessCluster, tmp_path: Path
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
    processes: ProcessCluster, tmp_path: Path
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
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """
    All nodes are recovered from one members file. They form a cluster again with the
    data of the first, which has all acknowledged writes.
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
    others.sort(key=last_entry, reverse=True)
    members = members_file(tmp_path, [*others, behind])
    for node in nodes:
        recovered(node, members)
    for node in nodes:
        node.launch()
    leader_among(nodes)
    for node in nodes:
        node.learns("early", "1")
        node.learns("late", "1")
    write(nodes, after="1")
    until_compared(nodes)
    for node in nodes:
        node.learns("after", "1")
        assert "Traceback" not in node.log


def test_member_with_later_entries_than_the_first_keeps_them_and_says_what_to_do(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    nodes = processes.cluster(3)
    behind, *others = sorted(nodes, key=lambda node: node is leader_among(nodes))
    behind.stop()
    write(others, late="1")
    members = members_file(tmp_path, [behind, *others])
    for node in others:
        node.kill()
    for node in nodes:
        recovered(node, members)
    for node in nodes:
        node.start()
    for node in others:
        reason = f"{node.id} has later entries than {behind.id} had"
        until_logged(reason, node, behind)
        assert reason in node.status()["leaderless"]
        assert node.ask("GET", "/key/late?level=none").status == 200
    assert behind.set(more="1").status == 503

    # A recovery from the newest node corrects the mistake.
    for node in nodes:
        node.stop()
    members = members_file(tmp_path, sorted(nodes, key=last_entry, reverse=True))
    for node in nodes:
        recovered(node, members)
    for node in nodes:
        node.start()
    for node in nodes:
        node.learns("late", "1")


def until_refused(recovered_node: NodeProcess, former: NodeProcess) -> None:
    """Wait until both sides have logged their refusal of a former member."""
    advice = f"the cluster was recovered without {former.id}"
    until_logged(advice, recovered_node, former)


def former_members_cannot_interfere(
    processes: ProcessCluster, tmp_path: Path, prefix: Sequence[str]
) -> None:
    """
    Recover one node of three, and bring back the other two, one after the other.

    They have a longer log and a later snapshot than the survivor.
    """
    nodes = processes.cluster(3, prefix=prefix)
    survivor, *former = nodes
    write(nodes, kept="1")
    survivor.learns("kept", "1")
    survivor.stop()
    for number in range(10):
        write(former, lost=str(number))
    for node in former:
        node.learns("lost", "9")
        assert node.ask("POST", "/snapshot").status == 200
    for node in former:
        node.kill()
    recovered(survivor, members_file(tmp_path, [survivor]))
    survivor.prefix = ()
    write([survivor.start()], since="1")
    term = survivor.status()["term"]

    for node in former:
        until_refused(survivor, node.start())
    write(former, lost="again")
    status = survivor.status()
    assert (status["role"], status["term"]) == ("leader", term)
    assert [member["id"] for member in status["members"]] == [survivor.id]
    assert [survivor.get(key) for key in ("kept", "since", "lost")] == ["1", "1", None]

    # The advice works. The survivor alone has raised the wire version, so the node has
    # to be upgraded too.
    for node in former:
        node.kill()
    rejoining = former[0]
    rejoining.prefix = ()
    rejoining.data_dir.rename(tmp_path / "aside")
    until(rejoining.start().is_voter, "it has joined")
    rejoining.learns("since", "1")
    index = write([survivor, rejoining], both="1").content["index"]
    rejoining.learns("both", "1")
    assert rejoining.ask("GET", "/key/both").headers["etag"] == f'"{index}"'
    assert rejoining.get("lost") is None


def test_former_members_cannot_interfere_with_the_recovered_cluster(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    former_members_cannot_interfere(processes, tmp_path, ())


def test_former_members_that_run_a_released_version_cannot_interfere_either(
    processes: ProcessCluster, tmp_path: Path, released: Path
) -> None:
    prefix = (sys.executable, str(released))
    former_members_cannot_interfere(processes, tmp_path, prefix)


def test_member_of_an_earlier_recovery_from_the_same_copies_is_refused(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """Both recoveries use the same file, with the same three members."""
    nodes = processes.cluster(3)
    write(nodes, kept="1")
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.copytree(node.data_dir, node.directory / "copy")
    nodes.sort(key=last_entry, reverse=True)
    source, other, stale = nodes
    members = members_file(tmp_path, nodes)
    for node in nodes:
        recovered(node, members)
    for node in nodes:
        node.launch()
    seen = write(nodes, history="first").content["index"]
    stale.learns("history", "first")
    for node in nodes:
        node.kill()
    shutil.copytree(source.data_dir, source.directory / "first")

    for node in (source, other):
        shutil.rmtree(node.data_dir)
        shutil.copytree(node.directory / "copy", node.data_dir)
        recovered(node, members)
    # The stale member gets the first chance to claim the one that waits for the source.
    other.start()
    stale.start()
    until_logged(f"waits for its data from {source.id}", stale)
    source.start()
    assert write([source, other], history="second").content["index"] > seen
    until_refused(source, stale)
    assert stale.get("history") is None

    # The source of the first recovery comes back, and the last member starts only now.
    for node in (source, stale):
        node.kill()
        shutil.rmtree(node.data_dir)
    shutil.copytree(source.directory / "first", source.data_dir)
    shutil.copytree(stale.directory / "copy", stale.data_dir)
    recovered(stale, members)
    waits = f"{stale.id} was recovered, and waits for its data"
    stale.start()
    until_logged(waits, other)
    source.start()
    until_logged(waits, source)
    assert stale.status()["cluster"] != source.status()["cluster"]

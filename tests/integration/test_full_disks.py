"""A cluster with full disks still starts, and accepts deletes to free space."""

import re
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from typing import TYPE_CHECKING

import pytest

from tests.cli import real
from tests.faults.disks import SmallDisk, why_no_small_disk
from tests.tools.nodes import ask_leader, leader_among, until_caught_up, write
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import Answer, NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

RESERVE = "hraftd.sqlite3-reserve"


def _refusal(nodes: list[NodeProcess]) -> str:
    answer = ask_leader(nodes, "POST", "/key", {"more": "x"})
    assert answer.status == 503, answer
    return str(answer.content["error"])


def _wait_for_reserve(disk: SmallDisk) -> None:
    until(lambda: (disk.path / RESERVE).stat().st_size > 0, "there is a reserve")


@pytest.fixture
def disks(processes: ProcessCluster) -> Iterator[dict[str, SmallDisk]]:
    """Start three nodes, and return their disks once each has a reserve."""
    if (missing := why_no_small_disk()) is not None:
        pytest.skip(missing)
    with ExitStack() as stack:
        disks = {}
        for name in ("node0", "node1", "node2"):
            node = processes.prepare(name, join=[one.http for one in processes.nodes])
            disk = stack.enter_context(closing(SmallDisk(node.data_dir, "64m")))
            disks[name] = disk
            # Otherwise a node creates its reserve only after a minute.
            (disk.path / RESERVE).touch()
            node.prefix = disk.prefix
            node.start()
        for node in processes.nodes:
            until(node.is_voter, f"{node.id} is a member")
            _wait_for_reserve(disks[node.id])
        yield disks
        processes.end()


def test_cluster_restarts_using_reserved_space_when_all_disks_are_full(
    processes: ProcessCluster, disks: dict[str, SmallDisk]
) -> None:
    """The operator does not have to free any space first."""
    nodes = processes.nodes
    write(nodes, some="where")
    for node in nodes:
        node.kill()
        disks[node.id].fill()
    for node in nodes:
        node.start()
    leader = leader_among(nodes)
    assert "is full; until space is freed, keys can only be deleted" in _refusal(nodes)
    assert "the disk is full" in "".join(leader.status()["weaknesses"])
    assert "the disk is full" in leader.log
    assert ask_leader(nodes, "DELETE", "/key/some").content["deleted"]
    assert leader.ask("POST", "/snapshot").status == 200

    for disk in disks.values():
        disk.free()
    write(nodes, more="x")
    for disk in disks.values():
        _wait_for_reserve(disk)


@pytest.mark.parametrize("is_leader", [True, False])
def test_nodes_with_full_disks_rejoin_once_space_is_freed(
    processes: ProcessCluster, disks: dict[str, SmallDisk], is_leader: bool
) -> None:
    """
    Nodes that a supervisor keeps restarting come back once there is space, whatever the
    others have written meanwhile. The leader can then hand over to one of them.
    """
    nodes = processes.nodes
    leader = leader_among(nodes)
    full = [node for node in nodes if (node is leader) == is_leader]
    for node in full:
        disks[node.id].fill()
    # Overwrites would not use up the reserve, because snapshots free their space.
    keys = (f"key{number}" for number in count())

    def written() -> bool:
        for node in full:
            if not node.is_running:
                node.launch()
        pair = {next(keys): "x" * 100_000}
        return any(node.answers() and node.set(**pair).status == 200 for node in nodes)

    if is_leader:
        until(lambda: "the disk is full" in leader.log, "it leads with a full disk")
        declined = "has no room for the leader's entries"
        until(
            lambda: written() and any(declined in node.log for node in nodes),
            "the reserve is used up",
        )
        leader.kill()
        disks[leader.id].fill()
        # It can start only if its last write happened to end with a checkpoint.
        starts = "cannot be opened because the disk is full|resumed as a member"
        until(lambda: written() and re.search(starts, leader.log), "it tries to start")
    else:
        until(
            lambda: (
                not written() and all("the disk is full" in node.log for node in full)
            ),
            "both live on their reserve",
        )
    before = {node.id: len(node.log) for node in full}
    for node in full:
        disks[node.id].free()
    until(
        lambda: (
            written()
            and all("enough free space" in node.log[before[node.id] :] for node in full)
        ),
        "they are back",
    )
    until_caught_up(nodes)


@contextmanager
def _node_on_small_disk(
    processes: ProcessCluster, *, has_reserve: bool = True
) -> Iterator[tuple[NodeProcess, SmallDisk]]:
    """Prepare a node whose data is on a small disk, without starting it."""
    if (missing := why_no_small_disk()) is not None:
        pytest.skip(missing)
    node = processes.prepare("node0")
    with closing(SmallDisk(node.data_dir, "64m")) as disk:
        node.prefix = disk.prefix
        if has_reserve:
            (disk.path / RESERVE).touch()
        yield node, disk


def test_node_without_room_for_its_checkpoint_starts_once_space_is_freed(
    processes: ProcessCluster,
) -> None:
    with _node_on_small_disk(processes, has_reserve=False) as (node, disk):
        until(node.start().leads, "it leads")
        write([node], kept="x" * 900_000)
        node.kill()
        disk.fill()
        node.launch()
        assert node.ended() == 1
        assert "cannot be opened because the disk is full" in node.log
        assert "never the node's own" in node.log
        disk.free()
        node.start()
        until(lambda: node.ask("GET", "/key/kept").status == 200, "it has the key")


@pytest.mark.parametrize("enlarges", [True, False])
def test_advice_of_a_node_that_fills_its_disk_before_it_has_a_reserve(
    processes: ProcessCluster, enlarges: bool
) -> None:
    with _node_on_small_disk(processes, has_reserve=False) as (node, disk):
        until(node.start().leads, "it leads")
        keys, value = [], "x" * 900_000
        while (answer := node.set(**{f"key{len(keys)}": value})).status == 200:
            keys.append(f"key{len(keys)}")
        assert answer.content["code"] == "disk_full"
        assert "enlarge the disk, or delete keys" in node.log
        if enlarges:
            disk.enlarge("128m")
        else:
            for key in keys:
                assert node.ask("DELETE", f"/key/{key}").status == 200
        write([node], more=value)
        assert "enough free space again" in node.log


def test_deleting_keys_is_enough_to_free_space_on_a_full_disk(
    processes: ProcessCluster,
) -> None:
    """
    That works however often the node has to restart, and however many snapshots were
    refused before.
    """
    with _node_on_small_disk(processes) as (node, disk):
        node.start()
        until(node.leads, "it leads")
        _wait_for_reserve(disk)
        numbers = count()

        def ask(method: str, path: str, content: object = None) -> Answer | None:
            """Send a request, restarting the node as a supervisor would."""
            if not node.is_running:
                node.start()
            with suppress(OSError):
                return node.ask(method, path, content)
            return None

        def write() -> Answer | None:
            return ask("POST", "/key", {f"key{next(numbers)}": "x" * 900_000})

        until(
            lambda: (
                (answer := write()) is not None
                and answer.status == 503
                and "can only be deleted" in answer.content["error"]
                and answer.content["code"] == "disk_full"
            ),
            "it says that the disk is full",
        )
        database = disk.path / "hraftd.sqlite3"
        for number in range(next(numbers)):
            if number < 8:
                size = database.stat().st_size
                assert node.ask("POST", "/snapshot").status == 503
                assert database.stat().st_size == size
            until(
                lambda number=number: (
                    (answer := ask("DELETE", f"/key/key{number}")) is not None
                    and answer.status == 200
                ),
                "the key is deleted",
            )
        until(lambda: (answer := write()) is not None and answer.status == 200, "room")
        assert "Traceback" not in node.log


@pytest.mark.parametrize("enlarges", [True, False])
def test_advice_when_neither_deletes_nor_a_snapshot_fit(
    processes: ProcessCluster, enlarges: bool
) -> None:
    with _node_on_small_disk(processes) as (node, disk):
        until(node.start().leads, "it leads")
        _wait_for_reserve(disk)
        large = [f"large{number}" for number in range(16)]
        for key in large:
            write([node], **{key: "x" * 900_000})
        write([node], kept="1")
        disk.fill()
        until(lambda: "the disk is full" in node.log, "it notices")

        deletes = {"then": [{"delete": f"{number:01000}"} for number in range(100)]}
        for _ in range(200):
            if (refusal := node.ask("POST", "/txn", deletes)).status != 200:
                break
        assert refusal.content["error"].endswith(
            "enlarge the disk, or delete keys with large values one at a time, and "
            "then take a snapshot"
        )
        refusal = node.ask("POST", "/snapshot")
        assert "delete more keys, or enlarge the disk" in refusal.content["error"]

        if enlarges:
            disk.enlarge("128m")
        else:
            for key in large:
                assert node.ask("DELETE", f"/key/{key}").status == 200
            until(lambda: node.ask("POST", "/snapshot").status == 200, "it is taken")
        until(lambda: node.ask("POST", "/txn", deletes).status == 200, "deletes fit")
        assert node.ask("POST", "/snapshot").status == 200
        write([node], more="x")
        assert node.get("kept") == "1"
        assert "Traceback" not in node.log


def test_node_without_room_for_a_snapshot_keeps_running(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """It can neither receive nor take one, so a backup comes from the other node."""
    leader = processes.start("node1", options=["--snapshot-trailing", "1"])
    until(leader.leads, "it leads")
    for number in range(60):
        write([leader], **{f"large{number}": "x" * 900_000})
    assert leader.ask("POST", "/snapshot").status == 200
    with _node_on_small_disk(processes) as (node, _):
        node.join = [leader.http]
        node.start()
        until(lambda: "node0 has no room" in leader.log, "the leader reports it")
        for number in range(40):
            assert leader.ask("DELETE", f"/key/large{number}").status == 200
        until(node.is_voter, "it has received a smaller snapshot")
        assert node.log.count("cannot receive a snapshot") == 1

        for number in range(8):
            write([leader, node], **{f"large{number}": "x" * 900_000})
        assert leader.ask("POST", "/leader", {"id": node.id}).status == 200
        endpoints = f"{node.http},{leader.http}"
        done = real.run("backup", str(tmp_path / "backup"), "--endpoint", endpoints)
        assert (done.returncode, done.stderr) == (0, "")
        assert node.log.count("cannot take a snapshot") == 1
        assert node.set(more="y").status == 200
        assert "the disk is full" not in node.log

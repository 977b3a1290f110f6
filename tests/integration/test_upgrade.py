"""Rolling upgrades from the previous release while clients keep working."""

import json
import os
import re
import sys
from http.client import HTTPConnection, HTTPException
from io import BytesIO
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from hraftd.client.transactions import Absent, Get, Set
from tests.faults.clients import ONE_ELECTION, Clients
from tests.faults.counters import Counters
from tests.faults.run import judge
from tests.integration.lifecycle import first_answers
from tests.integration.releases import (
    RELEASED,
    before,
    roll_back,
    transfer_leadership_to,
    upgrade,
)
from tests.replicated.clusters import until_voters
from tests.replicated.processes import (
    RemoteMember,
    Traffic,
    take_snapshots,
    until_checkpointed,
)
from tests.tools.etcd_json import call
from tests.tools.nodes import leader_among, until_caught_up, until_compared, write
from tests.tools.processes import DEADLINE, ROOT, Program, until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.slow

#: A node applies a write of this many keys in steps.
MANY = 5000

VOTES_MOVE = ("--dead-after", "2s")


class Writes:
    """Unusual kinds of writes, and the state that they must leave behind."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._nodes = nodes
        self._client = Client([node.http for node in nodes], timeout=DEADLINE)
        self._kept: dict[str, str] = {}
        self._indexes: dict[str, int] = {}

    def write(self, stage: str) -> None:
        """Make one write of each kind, under keys that begin with the stage."""
        client, keys = self._client, f"stage/{stage.replace(' ', '-')}"
        large = {f"{keys}/large": stage[0] * 1_000_000}
        many = {f"{keys}/many/{number:04}": str(number) for number in range(MANY)}
        client.set(f"{keys}/large", large[f"{keys}/large"])
        client.set_all(many)
        ran = client.transact(
            [Absent(f"{keys}/transaction")],
            [Set(f"{keys}/transaction", "ran", ttl=3600), Get(f"{keys}/many/0001")],
        )
        assert ran.succeeded
        client.set(f"{keys}/lives", "an hour", ttl=3600)
        client.set(f"{keys}/expires", "soon", ttl=0.5)
        self._indexes[f"{keys}/once"] = self._put_once(f"{keys}/once")
        client.set(f"{keys}/updated", "0", ttl=3600)
        client.update(f"{keys}/updated", lambda _: "1")
        self._kept |= large | many | {f"{keys}/updated": "1"}
        self._kept |= {f"{keys}/transaction": "ran", f"{keys}/lives": "an hour"}
        self._kept[f"{keys}/once"] = "written once"

    def change(self, earlier: str, latest: str) -> None:
        """
        Delete a prefix and change a TTL, among the keys of an earlier stage.

        Also check that the update in the latest stage has kept its key's TTL.
        """
        client, keys = self._client, f"stage/{earlier}"
        assert client.delete_prefix(f"{keys}/many/").deleted == MANY
        assert client.expire(f"{keys}/lives", 7200)
        # The TTLs are two hours and one hour, less the time that the test has taken.
        for key, least in ((f"{keys}/lives", 7000), (f"stage/{latest}/updated", 3000)):
            assert client.get(key, level="linearizable").ttl > least
        for number in range(MANY):
            del self._kept[f"{keys}/many/{number:04}"]

    def check(self) -> None:
        """Check that each node has its keys, and no write was applied twice."""
        for key, index in self._indexes.items():
            assert self._put_once(key) == index, f"{key} was written again"
        for node in self._nodes:
            until(
                lambda node=node: self._read(node) == self._kept,
                f"{node.id} has what was written",
            )

    @staticmethod
    def _read(node: NodeProcess) -> dict[str, str]:
        with Client(node.http) as client:
            return {
                item.key: item.value for item in client.items("stage/", level="none")
            }

    def _put_once(self, key: str) -> int:
        """Set a key, using it as the idempotency key too; return the write's index."""

        def put() -> int | None:
            for node in self._nodes:
                connection = HTTPConnection("127.0.0.1", node.http_port, timeout=15)
                try:
                    connection.request(
                        "PUT",
                        f"/key/{key}?forward",
                        b"written once",
                        {"Idempotency-Key": key},
                    )
                    response = connection.getresponse()
                    content = json.loads(response.read())
                except OSError, HTTPException:
                    continue
                finally:
                    connection.close()
                if response.status == 200:
                    index: int = content["index"]
                    return index
            return None

        written: int = until(put, f"{key} is written")
        return written


def replace(
    gone: NodeProcess, nodes: Sequence[NodeProcess], processes: ProcessCluster
) -> NodeProcess:
    """Kill a node, and return a new node that takes over its vote."""
    gone.kill()
    others = [node.http for node in nodes if node is not gone]
    newcomer = processes.start("node3", join=others, options=VOTES_MOVE)
    until(newcomer.is_voter, "the new node has a vote")
    votes = {
        member["id"]: member["suffrage"] for member in newcomer.status()["members"]
    }
    assert votes[gone.id] == "learner"
    return newcomer


def test_rolling_upgrade_and_rollback_under_load_lose_no_writes(
    processes: ProcessCluster, released: Path
) -> None:
    """
    Nodes of both versions lead in turn. No write is applied twice, and no client waits
    longer than for an election.
    """
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    last = leader_among(nodes)
    first, second = (node for node in nodes if node is not last)
    writes = Writes(nodes)
    with (
        Clients(nodes, seed=23) as clients,
        Counters(nodes, 4) as counters,
    ):
        writes.write("old")
        upgrade(first, VOTES_MOVE)
        transfer_leadership_to(first, nodes)
        writes.write("new-leads-old")
        counters.until_batched()
        writes.change("old", "new-leads-old")
        upgrade(second, VOTES_MOVE)
        clients.wait_for_more(50, 60)
        transfer_leadership_to(second, nodes)
        until_compared([first, second])
        transfer_leadership_to(last, nodes)
        writes.write("old-leads-new")
        counters.until_batched()
        writes.change("new-leads-old", "old-leads-new")
        for node, leader in (first, second), (second, first):
            roll_back(node, released)
            transfer_leadership_to(leader, nodes)
            clients.wait_for_more(50, 60)
        writes.write("rolled-back")
        for node in nodes:
            upgrade(node, () if node is not last else VOTES_MOVE)
        counters.until_batched()
        writes.write("new")
        until_compared(nodes)
        writes.change("old-leads-new", "new")
        newcomer = replace(first, nodes, processes)
        clients.wait_for_more(50, 60)
        first.start()
        until(first.is_voter, "the old node has a vote again")
        nodes = [*nodes, newcomer]
    judge(clients, nodes)
    writes.check()
    assert clients.longest_gap() < ONE_ELECTION
    for node in nodes:
        assert "Traceback" not in node.log


def keep_ttl(node: NodeProcess) -> int:
    return node.ask("PUT", "/key/kept?keep_ttl&forward", b"2").status


def restart_without(absent: NodeProcess, nodes: Sequence[NodeProcess]) -> None:
    """Restart all nodes but one, so that they have never reached that member."""
    for node in nodes:
        node.kill()
    running = [node for node in nodes if node is not absent]
    for node in running:
        node.launch()
    until_caught_up(running)


def test_new_cluster_accepts_every_command_while_a_member_is_absent(
    processes: ProcessCluster,
) -> None:
    *running, absent = nodes = processes.cluster(3)
    restart_without(absent, nodes)
    assert [keep_ttl(node) for node in running] == [200, 200]


@pytest.mark.parametrize("released", ["0.4.0", "1.0.0", "1.4.0"], indirect=True)
def test_older_release_is_refused_on_both_sides(
    processes: ProcessCluster, released: Path
) -> None:
    """It can neither stay in a cluster, nor join one, nor be joined."""
    advice = "; upgrade it to 2.0.0 first, or stop all nodes and upgrade them together"
    older = sys.executable, str(released)
    *upgraded, old = nodes = processes.cluster(3, prefix=older)
    write(nodes, color="red")
    joining = processes.prepare("new", join=[old.http])
    joining.launch()
    until(lambda: advice in joining.log, "the new node refuses to join")
    joining.kill()

    for node in upgraded:
        node.kill()
        node.prefix = ()
    for node in upgraded:
        node.launch()
    refusal = re.compile(f"{old.id} runs hraftd [^;]+{advice}")
    until(lambda: all(refusal.search(it.log) for it in nodes), "all nodes say why")
    write(upgraded, color="blue")
    assert old.ask("GET", "/key/color?level=none").content == {"color": "red"}

    joining = processes.prepare("old", join=[upgraded[0].http], prefix=older)
    joining.launch()
    until(lambda: advice in joining.log, "the old node is refused")
    assert len(leader_among(upgraded).status()["members"]) == len(nodes)
    upgrade(old)
    old.learns("color", "blue")


@pytest.mark.parametrize("released", RELEASED, indirect=True)
def test_cluster_of_any_release_upgrades_with_all_nodes_stopped(
    processes: ProcessCluster, released: Path
) -> None:
    """Up to 0.7.0, etcd's revision was the applied index, and it must not fall."""
    has_etcd = released.parent.name not in before("0.3.0")
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    leader, key = leader_among(nodes), {"key": "etcd"}
    if has_etcd:
        call(leader, "kv/put", key | {"value": "1"})
    write(nodes, before="snapshot")
    assert leader.ask("POST", "/snapshot").status == 200
    index = write(nodes, after="snapshot").content["index"]
    seen = call(leader, "kv/range", key) if has_etcd else None
    for node in nodes:
        node.stop()
        node.prefix = ()
    for node in nodes:
        node.launch()
    assert write(nodes, upgraded="yes").content["index"] > index
    until_compared(nodes)
    for node in nodes:
        assert node.get("before") == node.get("after") == "snapshot"
        if seen is not None:
            found = call(node, "kv/range", key)
            assert found["kvs"] == seen["kvs"]
            assert found["header"]["revision"] >= seen["header"]["revision"]
        assert "Traceback" not in node.log


def test_released_nodes_can_join_and_return_once_the_log_contains_a_batch(
    processes: ProcessCluster, released: Path
) -> None:
    """One joins from this version's snapshot, and one reopens this version's files."""
    old_version = [sys.executable, str(released)]
    options = "--snapshot-trailing", "1"
    leader, returning, _ = nodes = processes.cluster(
        3, options=options, prefix=old_version
    )
    upgrade(leader)
    upgrade(returning)
    transfer_leadership_to(leader, nodes)
    with Counters(nodes) as counters:
        counters.until_batched()
    until_caught_up(nodes)
    take_snapshots(nodes)
    returning.kill()
    returning.prefix = old_version
    returning.start()
    joining = processes.start("node3", join=[leader.http], prefix=old_version)
    nodes.append(joining)
    until_voters(nodes)
    until_caught_up(nodes)
    assert "restored the leader's snapshot" in joining.log
    counts = leader.ask("GET", "/key?prefix=count/").content["keys"]
    assert counts
    for node in (returning, joining):
        assert node.ask("GET", "/key?prefix=count/").content["keys"] == counts


@pytest.mark.release
def test_upgrade_and_rollback_of_a_replicated_class_run_each_call_once(
    processes: ProcessCluster, released: Path, tmp_path: Path
) -> None:
    """Members of both versions lead in turn, and load each other's checkpoints."""
    old_version = {"PYTHONPATH": os.pathsep.join([str(released.parent), str(ROOT)])}
    # The members' program comes from this checkout, but its hraftd must not.
    probe = Program(tmp_path / "probe", environment=old_version)
    probe.line = [sys.executable, "-c", "import hraftd; print(hraftd.__file__)"]
    probe.launch()
    assert probe.ended() == 0
    assert probe.log.startswith(str(released.parent))
    members: list[RemoteMember] = []
    for name in "abc":
        join = [member.http for member in members]
        member = RemoteMember(tmp_path / name, name, join=join, environment=old_version)
        processes.nodes.append(member)
        members.append(member)
        member.launch()
    until_voters(members)

    with Traffic.running() as traffic:
        for member in members:
            traffic.add(member, callers=1)
        traffic.wait_for_more(members)
        first, second, last = members
        for upgraded, leader in ((first, first), (second, last)):
            take_snapshots([upgraded])
            upgraded.kill()
            upgraded.environment = {}
            upgraded.launch()
            traffic.wait_for_more(members)
            transfer_leadership_to(leader, members)
            traffic.wait_for_more(members)
            until_checkpointed(members)
        first.request("shelve", MANY)
        until_checkpointed(members)
        rollback = [(member, old_version) for member in (first, second)]
        for member, environment in (*rollback, *((it, {}) for it in members)):
            take_snapshots([member])
            member.kill()
            member.environment = environment
            member.launch()
            traffic.wait_for_more(members)
    traffic.verify(members)
    for member in members:
        assert member.request("has_shelved", MANY)
        assert "Traceback" not in member.log


def test_upgraded_node_serves_requests_when_restarted_with_an_outdated_leader(
    processes: ProcessCluster, released: Path
) -> None:
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    write(nodes, old="here")
    new = nodes[2]
    upgrade(new, VOTES_MOVE)
    for node in nodes:
        node.kill()
    for node in nodes[:2]:
        node.launch()
    new.launch()
    answers = first_answers(new)
    assert all(statuses == {200} for statuses in answers.values()), answers


def test_restore_is_refused_until_the_last_upgrade_marks_the_held_locks(
    processes: ProcessCluster, released: Path
) -> None:
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    new, *older = nodes
    write(nodes, key="saved")
    backup = BytesIO(new.ask("GET", "/backup?level=linearizable").body)
    write(nodes, key="changed")
    upgrade(new)

    def marks() -> dict[str, str | None]:
        return {it.key: it.ephemeral for it in client.items("live/")}

    with (
        Client([node.http for node in nodes], timeout=DEADLINE) as client,
        client.lock("live/lock", 15) as lock,
        client.present("live/server", "here", 15),
    ):
        for leader, receiver in (older[0], new), (new, new), (new, older[0]):
            transfer_leadership_to(leader, nodes)
            refusal = receiver.ask("POST", "/restore?forward", backup.getvalue())
            assert refusal.content["code"] == "member_outdated"
        assert marks() == {"live/lock": None, "live/server": None}
        for node in older:
            upgrade(node)
        marked = {"live/lock": "lock", "live/server": "presence"}
        until(lambda: marks() == marked, "the renewals mark the keys")
        client.restore(backup.read)
        assert marks() == marked
        assert client.transact([lock.condition], [Get("key")])
        assert client.value("key") == "saved"


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_previous_release_refuses_an_upgraded_cluster_and_harms_nothing(
    processes: ProcessCluster, released: Path, has_snapshot: bool
) -> None:
    older = sys.executable, str(released)
    node = processes.start("node0", prefix=older)
    write([node], before="1")
    upgrade(node)
    write([node], after="2")
    joining = processes.prepare("old", join=[node.http], prefix=older)
    joining.launch()
    until(lambda: "requires wire version 8" in joining.log, "the join is refused")
    joining.kill()
    if has_snapshot:
        take_snapshots([node])
    node.stop()
    node.prefix = older
    node.launch()
    assert node.ended() == 1
    assert "wire version 8" in node.log
    node.prefix = ()
    node.start()
    write([node], later="3")
    assert [node.get(key) for key in ("before", "after", "later")] == [*"123"]


#: Takes a lock a given number of times, or until the key "stop" is set. Fails if
#: another program holds the lock at the same time.
TAKES_LOCKS = """
import sys
from twisted.internet import defer, task
from hraftd.client import Client

async def main(reactor):
    times = int(sys.argv[2])
    async with Client([sys.argv[1]]) as client:
        while times and await client.get("stop") is None:
            async with client.lock("job", 10):
                await client.set("inside", "me", if_absent=True)
                await client.delete("inside")
            times -= 1

task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
"""


def test_old_and_new_client_versions_can_share_a_lock(
    processes: ProcessCluster, tmp_path: Path, released: Path
) -> None:
    """
    A waiting old client gets the lock among new ones, and holds the lock alone.

    Other writes are batched with theirs meanwhile.
    """
    node = processes.start("node0", options=["--inmem"])
    line = [sys.executable, "-c", TAKES_LOCKS, node.http]
    new = [Program(tmp_path / f"new{n}", line=[*line, "-1"]) for n in range(5)]
    source = {"PYTHONPATH": str(released.parent)}
    old = Program(tmp_path / "old", line=[*line, "10"], environment=source)
    try:
        for program in new:
            program.launch()
        with Counters([node]) as counters:
            old.launch()
            counters.until_batched()
            assert old.ended() == 0, old.log
        node.set(stop="now")
        for program in new:
            assert program.ended() == 0, program.log
    finally:
        for program in (old, *new):
            program.kill()

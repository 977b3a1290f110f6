"""Rolling upgrades from released versions while clients keep working."""

from __future__ import annotations

import json
import os
import re
import sys
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from io import BytesIO
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from hraftd.client.errors import Refused
from hraftd.client.transactions import Absent, Get, Set
from tests.faults.clients import LEVELS, ONE_ELECTION, Clients
from tests.faults.counters import Counters
from tests.faults.run import judge
from tests.integration.lifecycle import first_answers
from tests.integration.releases import (
    BEFORE_WIRE_4,
    EACH_WIRE_VERSION,
    RELEASED,
    ROLLBACK_TARGETS,
    SINCE_WIRE_4,
    is_before_0_6,
    speaks_wire_4,
    transfer_leadership_to,
    unpack,
    upgrade,
)
from tests.replicated.clusters import until_voters
from tests.replicated.processes import (
    RemoteMember,
    Traffic,
    take_snapshots,
    until_checkpointed,
)
from tests.security.authority import Authority
from tests.tools.nodes import leader_among, until_caught_up, until_compared, write
from tests.tools.processes import DEADLINE, ROOT, Program, until

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.slow

#: This version applies a write of this many keys in steps; 0.1.0 applies it at once.
MANY = 5000

#: An option that 0.1.0 does not have.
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

    def write_wire_4(self, earlier: str, latest: str) -> None:
        """
        Make the writes that need wire version 4, on the keys of an earlier stage.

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

    def check_wire_4_is_refused(self, upgraded: NodeProcess) -> None:
        """Such writes would stop the members that are not upgraded yet."""

        def is_refused() -> bool:
            if leader_among(self._nodes) is not upgraded:
                transfer_leadership_to(upgraded, self._nodes)
            # Not through a client, which would retry until its timeout cut an attempt
            # short, and then report an unknown outcome.
            answer = upgraded.ask("DELETE", "/key?prefix=stage/")
            assert answer.status != 200
            return answer.status == 503 and b"upgrade or start" in answer.body

        until(is_refused, "the leader asks for an upgrade")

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


def test_rolling_upgrade_under_load_loses_no_writes(
    processes: ProcessCluster, released: Path
) -> None:
    """
    Nodes of both versions lead in turn. No write is applied twice, and no client waits
    longer than for an election. The commands of wire version 4 are used as soon as all
    members support them, and no sooner.
    """
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    last = leader_among(nodes)
    first, second = (node for node in nodes if node is not last)
    writes = Writes(nodes)
    # Version 0.1.0 does not know the level "lease".
    with (
        Clients(nodes, seed=23, levels=LEVELS[1:]) as clients,
        Counters(nodes, 4) as counters,
    ):
        writes.write("old")
        upgrade(first, VOTES_MOVE)
        transfer_leadership_to(first, nodes)
        writes.write("new-leads-old")
        if speaks_wire_4(released):
            counters.until_batched()
            writes.write_wire_4("old", "new-leads-old")
        else:
            writes.check_wire_4_is_refused(first)
        upgrade(second, VOTES_MOVE)
        clients.wait_for_more(50, 60)
        transfer_leadership_to(second, nodes)
        until_compared([first, second])
        transfer_leadership_to(last, nodes)
        writes.write("old-leads-new")
        if speaks_wire_4(released):
            counters.until_batched()
            writes.write_wire_4("new-leads-old", "old-leads-new")
        else:
            assert counters.shared_indexes == 0
        upgrade(last, VOTES_MOVE)
        counters.until_batched()
        writes.write("new")
        until_compared(nodes)
        writes.write_wire_4("old-leads-new", "new")
        newcomer = replace(first, nodes, processes)
        clients.wait_for_more(50, 60)
        first.start()
        until(first.is_voter, "the old node has a vote again")
    nodes.append(newcomer)
    judge(clients, nodes)
    writes.check()
    assert clients.longest_gap() < ONE_ELECTION
    for node in nodes:
        assert "Traceback" not in node.log


def until_too_old(
    node: NodeProcess, wire_version: int, told: Sequence[NodeProcess]
) -> None:
    """Wait until the logs of some nodes say that a node's wire version is too old."""
    reason = f"{node.id} is too old for this cluster, .* up to version {wire_version}"
    until(lambda: all(re.search(reason, each.log) for each in told), reason)


@pytest.mark.release
def test_outdated_nodes_are_refused_once_the_log_contains_a_batch(
    processes: ProcessCluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Both joining and returning nodes are refused, even after a restart."""
    releases = [
        unpack(name, RELEASED[name], tmp_path_factory) for name in BEFORE_WIRE_4
    ]
    nodes = processes.cluster(3)
    returning = next(node for node in nodes if node is not leader_among(nodes))
    returning.kill()
    others = [node for node in nodes if node is not returning]
    with Counters(others) as counters:
        counters.until_batched()
    for node in others:
        assert node.ask("POST", "/snapshot").status == 200
        node.kill()
        node.start()
    leader = leader_among(others)
    for wire_version, released in enumerate(releases, 1):
        returning.kill()
        returning.prefix = old_version = [sys.executable, str(released)]
        joining = processes.prepare(
            f"joining{wire_version}", join=[leader.http], prefix=old_version
        )
        joining.launch()
        until_too_old(joining, wire_version, told=[joining])
        assert len(leader.status()["members"]) == 3
        joining.kill()
        returning.launch()
        until_too_old(returning, wire_version, told=[returning, leader])
    upgrade(returning, VOTES_MOVE)
    until(lambda: returning.ask("GET", "/key/count/0").status == 200, "it catches up")


@pytest.mark.parametrize(
    "released", [SINCE_WIRE_4[0], *ROLLBACK_TARGETS], indirect=True
)
def test_released_nodes_can_join_and_return_once_the_log_contains_a_batch(
    processes: ProcessCluster, released: Path
) -> None:
    """One joins from this version's snapshot, and one reopens this version's files."""
    old_version = [sys.executable, str(released)]
    nodes = processes.cluster(3, options=("--snapshot-trailing", "1"))
    with Counters(nodes) as counters:
        counters.until_batched()
    until_caught_up(nodes)
    take_snapshots(nodes)
    leader = leader_among(nodes)
    returning = next(node for node in nodes if node is not leader)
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
@pytest.mark.parametrize("released", SINCE_WIRE_4, indirect=True)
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
        for upgraded, leader in ((first, first), (second, last), (last, second)):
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
        for member in members:
            take_snapshots([member])
            member.kill()
            member.environment = old_version
            member.launch()
            traffic.wait_for_more(members)
    traffic.verify(members)
    for member in members:
        assert member.request("has_shelved", MANY)
        assert "Traceback" not in member.log


@pytest.mark.parametrize("released", EACH_WIRE_VERSION, indirect=True)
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


def test_bump_of_a_restore_is_carried_out_or_refused_but_never_ignored(
    processes: ProcessCluster, released: Path
) -> None:
    """The backup is sent to an old leader, and then to its upgraded follower."""
    old = processes.start("old", prefix=[sys.executable, str(released)])
    new = processes.start("new", join=[old.http], options=["--nonvoter"])
    write([old, new], key="saved")
    backup = old.ask("GET", "/backup").body
    write([old, new], key="changed")
    bump = 9 * 10**13
    with Client(old.http) as client:
        if is_before_0_6(released):
            with pytest.raises(Refused, match="too old to bump"):
                client.restore(BytesIO(backup).read, bump_index=bump)
        else:
            lower = bump // 2
            assert client.restore(BytesIO(backup).read, bump_index=lower).index > lower
            write([old, new], key="changed")
    assert old.get("key") == "changed"
    new.learns("key", "changed")
    with Client(new.http) as client:
        if released.parent.name in ("0.1.0", "0.2.0"):
            with pytest.raises(Refused, match="upgrade them"):
                client.restore(BytesIO(backup).read, bump_index=bump)
            assert old.get("key") == "changed"
            [warning] = client.restore(BytesIO(backup).read).warnings
            assert "cannot raise" in warning
            upgrade(old)

            def is_bumped() -> bool:
                with suppress(Refused):
                    restored = client.restore(BytesIO(backup).read, bump_index=bump)
                    return restored.index > bump
                return False

            until(is_bumped, "the upgraded cluster bumps its index")
        else:
            assert client.restore(BytesIO(backup).read, bump_index=bump).index > bump
            assert write([old, new], later="write").content["index"] > bump
    old.learns("key", "saved")


@pytest.mark.parametrize("released", ["0.2.0"], indirect=True)
def test_old_and_new_versions_form_a_cluster_when_an_http_certificate_is_set(
    processes: ProcessCluster, released: Path, secure_directory: Path
) -> None:
    """The old nodes present ``http.pem`` to every client, including other nodes."""
    own = Authority()
    (secure_directory / "ca.pem").write_bytes(own.pem)
    (secure_directory / "ca.key").unlink()
    for name, pem in ("node", own.issue()), ("http", own.issue(["localhost"])):
        (secure_directory / f"{name}.pem").touch(0o600)
        (secure_directory / f"{name}.pem").write_bytes(pem)
    nodes: list[NodeProcess] = []
    for prefix in (
        [sys.executable, str(released)],
        [],
        [sys.executable, str(released)],
    ):
        node = processes.prepare(
            f"node{len(nodes)}",
            join=[node.http for node in nodes[-1:]],
            options=("--secure", str(secure_directory)),
            prefix=prefix,
        )
        node.launch()
        nodes.append(node)
    with Client(
        [node.http for node in nodes], secure=secure_directory, timeout=DEADLINE
    ) as client:
        until(lambda: len(client.status()["members"]) == 3, "all are members")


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
    processes: ProcessCluster, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """
    A waiting client of each release gets the lock among new ones, and holds the lock
    alone.

    Other writes are batched with theirs meanwhile.
    """
    node = processes.start("node0", options=["--inmem"])
    line = [sys.executable, "-c", TAKES_LOCKS, node.http]
    new = [Program(tmp_path / f"new{n}", line=[*line, "-1"]) for n in range(5)]
    old = []
    for name, commit in RELEASED.items():
        source = {"PYTHONPATH": str(unpack(name, commit, tmp_path_factory).parent)}
        old.append(Program(tmp_path / name, line=[*line, "10"], environment=source))
    try:
        for program in new:
            program.launch()
        with Counters([node]) as counters:
            for program in old:
                program.launch()
                counters.until_batched()
                assert program.ended() == 0, f"{program.directory.name}: {program.log}"
        node.set(stop="now")
        for program in new:
            assert program.ended() == 0, program.log
    finally:
        for program in (*old, *new):
            program.kill()

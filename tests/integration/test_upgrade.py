"""Rolling upgrades from released versions while clients keep working."""

from __future__ import annotations

import json
import sys
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from hraftd.client.errors import Unavailable
from hraftd.client.transactions import Absent, Get, Set
from tests.faults.clients import LEVELS, ONE_ELECTION, Clients
from tests.faults.counters import Counters
from tests.faults.run import judge
from tests.integration.releases import transfer_leadership_to, upgrade
from tests.integration.test_starting import first_answers
from tests.nodes import leader_among, write
from tests.processes import DEADLINE, Program, until
from tests.security.authority import Authority

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.nodes import Node, Processes

#: This version applies a write of this many keys in steps; 0.1.0 applies it at once.
MANY = 5000

#: An option that 0.1.0 does not have.
VOTES_MOVE = ("--dead-after", "2s")


class Writes:
    """Unusual kinds of writes, and the state that they must leave behind."""

    def __init__(self, nodes: Sequence[Node]) -> None:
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

    def write_new_kinds(self) -> None:
        """Make the writes that no released version knows."""
        client = self._client
        assert client.delete_prefix("stage/old/many/").deleted == MANY
        assert client.expire("stage/old/lives", 7200)
        for key, least in (("stage/old/lives", 7000), ("stage/new/updated", 3000)):
            assert client.get(key, level="linearizable").ttl > least
        for number in range(MANY):
            del self._kept[f"stage/old/many/{number:04}"]

    def check_new_kinds_are_refused(self) -> None:
        """They would stop the members that are not upgraded yet."""
        with pytest.raises(Unavailable, match="upgrade or start"):
            self._client.delete_prefix("stage/", timeout=1)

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
    def _read(node: Node) -> dict[str, str]:
        with Client(node.http) as client:
            return {
                item.key: item.value for item in client.items("stage/", level="none")
            }

    def _put_once(self, key: str) -> int:
        """Set a key, with itself as the token; return the index of the write."""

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
                except (OSError, HTTPException):
                    continue
                finally:
                    connection.close()
                if response.status == 200:
                    index: int = content["index"]
                    return index
            return None

        written: int = until(put, f"{key} is written")
        return written


def replace(gone: Node, nodes: Sequence[Node], processes: Processes) -> Node:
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
    processes: Processes, released: Path
) -> None:
    """
    Nodes of both versions lead in turn. No write is applied twice, and no client waits
    longer than for an election. Afterwards the new features work.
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
        Writes([first]).check_new_kinds_are_refused()
        upgrade(second, VOTES_MOVE)
        clients.wait_for_more(50, 60)
        transfer_leadership_to(last, nodes)
        writes.write("old-leads-new")
        assert counters.shared_indexes == 0
        upgrade(last, VOTES_MOVE)
        counters.until_batched()
        writes.write("new")
        writes.write_new_kinds()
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


def test_outdated_nodes_are_refused_once_the_log_contains_a_batch(
    processes: Processes, released: Path
) -> None:
    """Both joining and returning nodes are refused, even after a restart."""
    old_version = [sys.executable, str(released)]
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
    joining = processes.prepare("node3", join=[leader.http], prefix=old_version)
    joining.launch()
    until(lambda: "node3 is too old for this cluster" in joining.log, "it is told why")
    assert len(leader.status()["members"]) == 3
    returning.prefix = old_version
    returning.launch()
    reason = f"{returning.id} is too old for this cluster"
    until(lambda: reason in returning.log and reason in leader.log, "both say why")
    upgrade(returning, VOTES_MOVE)
    until(lambda: returning.ask("GET", "/key/count/0").status == 200, "it catches up")


def test_upgraded_node_serves_requests_when_restarted_with_an_outdated_leader(
    processes: Processes, released: Path
) -> None:
    nodes = processes.cluster(3, prefix=[sys.executable, str(released)])
    write(nodes, old="here")
    new = nodes[2]
    upgrade(new, VOTES_MOVE)
    for _ in range(3):
        for node in nodes:
            node.kill()
        for node in nodes[:2]:
            node.launch()
        new.launch()
        answers = first_answers(new)
        assert all(statuses == {200} for statuses in answers.values()), answers


@pytest.mark.parametrize("released", ["0.2.0"], indirect=True)
def test_old_and_new_versions_form_a_cluster_when_an_http_certificate_is_set(
    processes: Processes, released: Path, secure_directory: Path
) -> None:
    """The old nodes present ``http.pem`` to every client, including other nodes."""
    own = Authority()
    (secure_directory / "ca.pem").write_bytes(own.pem)
    (secure_directory / "ca.key").unlink()
    for name, pem in ("node", own.issue()), ("http", own.issue(["localhost"])):
        (secure_directory / f"{name}.pem").touch(0o600)
        (secure_directory / f"{name}.pem").write_bytes(pem)
    nodes: list[Node] = []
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
    processes: Processes, released: Path, tmp_path: Path
) -> None:
    """
    A waiting old client gets its turns among new ones, and holds the lock alone.

    Other writes are batched with theirs meanwhile.
    """
    node = processes.start("node0", options=["--inmem"])
    old = Program(tmp_path / "old", environment={"PYTHONPATH": str(released.parent)})
    programs = [old, *(Program(tmp_path / f"new{number}") for number in range(5))]
    for program in programs:
        times = "10" if program is old else "-1"
        program.line = [sys.executable, "-c", TAKES_LOCKS, node.http, times]
        program.launch()
    try:
        with Counters([node]) as counters:
            counters.until_batched()
            assert old.ended() == 0, old.log
        node.set(stop="now")
        for program in programs:
            assert program.ended() == 0, program.log
    finally:
        for program in programs:
            program.kill()

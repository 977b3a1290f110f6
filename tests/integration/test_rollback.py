"""An upgrade from the previous release is undone by a rolling restart in place."""

import json
import os
import ssl
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from io import BytesIO
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client.blocking import Client
from hraftd.client.errors import NotAcquired
from hraftd.client.transactions import Absent, Set
from hraftd.node.kv.etcd.layout import PAUSED
from tests.integration.etcd_command import EtcdCommandCluster as EtcdCluster
from tests.integration.etcd_users import Members, log_in, send
from tests.integration.lifecycle import members_file, recover
from tests.integration.programs import Etcdctl, background, needs
from tests.integration.releases import (
    PREVIOUS,
    start_upgraded,
    transfer_leadership_to,
    upgrade,
)
from tests.integration.secure import run, status_of
from tests.replicated.clusters import until_voters
from tests.replicated.processes import (
    RemoteMember,
    assert_no_copy_differs,
    take_snapshots,
    until_checkpointed,
)
from tests.tools.etcd_json import call, decoded, encoded, prefix
from tests.tools.nodes import leader_among, until_caught_up, until_compared, write
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, until
from tests.tools.users import add_certificate

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.etcd_json import Message
    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.slow


#: Enough records for this version to encode their container in several parts.
RECORDS = 3000

#: Beyond the clock until 2054, and within 14 digits.
BUMP = 9 * 10**13


class MixedReleaseCluster:
    """Secure members of a replicated class, each of which runs either version."""

    def __init__(
        self, processes: ProcessCluster, released: Path, secure: Path, directory: Path
    ) -> None:
        self._processes, self._secure, self._directory = processes, secure, directory
        self._released = released
        self._old = {"PYTHONPATH": os.pathsep.join([str(released.parent), str(ROOT)])}
        self._user = run("user", str(secure), "app", "write:app/").strip()
        self._certificate = directory / "app.crt", directory / "app.key"
        add_certificate(secure, "app", *self._certificate)
        self._lease_ids = count(-1, -1)
        self.members: list[RemoteMember] = []

    def add(self, name: str, *, is_old: bool) -> RemoteMember:
        member = RemoteMember(
            self._directory / name,
            name,
            join=[member.http for member in self.members],
            environment=self._old if is_old else {},
            settings={
                "secure": str(self._secure),
                "snapshot_trailing": 1,
                "remote_calls": True,
            },
        )
        self._processes.nodes.append(member)
        self.members.append(member)
        member.launch()
        return member

    def restart(self, *members: RemoteMember, is_old: bool) -> None:
        """Restart members on their own directories, and wait for their objects."""
        for member in members:
            member.kill()
            member.environment = self._old if is_old else {}
            member.launch()
        for member in members:
            version = member.request("version")
            assert version.startswith(self._released.parent.name) == is_old
            member.request("count_tags")

    def client(self) -> Client:
        addresses = [member.http for member in self.members]
        return Client(addresses, secure=self._secure, timeout=DEADLINE)

    def use_everything(self, stage: str) -> None:
        """Make each kind of write, with keys that are named after a stage."""
        with self.client() as client:
            client.set_all({f"{stage}/many/{n}": f"é{n}" for n in range(30)})
            client.delete_prefix(f"{stage}/many/1", literal=True)
            client.delete(f"{stage}/many/2")
            client.set(f"{stage}/ttl", "0", ttl=3600)
            client.update(f"{stage}/ttl", lambda _: "1")
            client.expire(f"{stage}/many/3", 3600)
            client.transact([Absent(f"{stage}/new")], [Set(f"{stage}/new", "ran")])
            with client.lock(f"{stage}/lock", 60):
                client.set(f"{stage}/locked", "yes")
        leader, ca = leader_among(self.members), self._secure / "ca.pem"
        assert status_of(leader, ca, self._user, f"app/{stage}") == 200
        assert status_of(leader, ca, self._user, f"{stage}/forbidden") == 403
        grant = {"ID": next(self._lease_ids), "TTL": 3600}
        lease = call(leader, "lease/grant", grant)["ID"]
        put = {"key": f"leased/{stage}", "value": stage, "lease": lease}
        done = call(leader, "kv/txn", {"success": [{"request_put": put}]})
        call(leader, "kv/compaction", {"revision": done["header"]["revision"]})
        call(leader, "lease/keepalive", {"ID": lease})
        leader.request("append", stage)
        path, body = "/call/append", {"tag": f"remote {stage}"}
        until(lambda: leader.ask("POST", path, body).status == 200, "the call runs")
        assert leader.request("add_moment", "Europe/Berlin")
        for member in self.members:
            assert self._status_with_certificate(member, "/key?prefix=app/") == 200
            assert self._status_with_certificate(member, "/key") == 403
        self._use_services(leader, stage, lease)
        self._add_and_remove_a_member(leader)

    def _use_services(self, leader: RemoteMember, stage: str, lease: int) -> None:
        """Take an etcd lock, win an election, and write with ``Hraftd-Since``."""
        for service in ("lock/lock", "election/campaign"):
            name = encoded(f"leased/{stage}/{service}", "key")
            seen = call(leader, service, {"name": name, "lease": lease})["header"]
        path, unreached = f"/key/app/{stage}/since", 10 * BUMP
        for since, status in (unreached, 409), (seen["revision"], 200):
            headers = {"Idempotency-Key": stage, "Hraftd-Since": str(since)}
            assert self._status_with_certificate(leader, path, "PUT", headers) == status

    def _add_and_remove_a_member(self, leader: RemoteMember) -> None:
        """Leave a record in ``etcd/members``, of a member that never starts."""
        path = "/v3/cluster/member/add"
        body = {"peerURLs": [f"https://localhost:{free_port()}"]}
        # It is refused until all members have announced their versions.
        added = until(
            lambda: leader.ask("POST", path, body).content.get("member"), "it is added"
        )
        call(leader, "cluster/member/remove", {"ID": added["ID"]})

    def _status_with_certificate(
        self,
        member: RemoteMember,
        path: str,
        method: str = "GET",
        headers: dict[str, str] | None = None,
    ) -> int:
        context = ssl.create_default_context(cafile=self._secure / "ca.pem")
        context.load_cert_chain(*self._certificate)
        connection = HTTPSConnection(member.http, timeout=DEADLINE, context=context)
        with closing(connection):
            connection.request(method, path, headers=headers or {})
            return connection.getresponse().status


def contents(member: RemoteMember) -> dict[str, Any]:
    """Return all that a member stores, without the remaining time of any TTL."""
    # This read waits until the member has caught up.
    tags = member.request("tags")
    with Client(member.http, secure=member.settings["secure"]) as client:
        keys = {
            item.key: {"value": item.value, "index": item.index, "ttl": bool(item.ttl)}
            for item in client.items(level="none")
            # Each new leader adds the election's duration to this key.
            if item.key != PAUSED
        }
    return {
        "keys": keys,
        "etcd": call(member, "kv/range", prefix("leased/"))["kvs"],
        "leases": call(member, "lease/leases", {})["leases"],
        "tags": tags,
        "moments": member.request("moments"),
        "shelf": member.request("has_shelved", RECORDS),
        "members": [(m["id"], m["suffrage"]) for m in member.status()["members"]],
    }


def restorable(stored: dict[str, Any]) -> object:
    """Return the :func:`contents` that a restore brings back: no indexes or leases."""
    keys = stored["keys"].items()
    values = {name: key["value"] for name, key in keys if not name.startswith("etcd/")}
    return values, stored["tags"], stored["moments"], stored["shelf"]


@pytest.mark.usefixtures("as_tls_admin")
def test_rollback_in_place_keeps_everything(
    processes: ProcessCluster, released: Path, secure_directory: Path, tmp_path: Path
) -> None:
    """
    Nothing prepares for the rollback: the two upgraded members are killed in turn. The
    first comes back to a snapshot that this version took, and the other to its log.
    """
    cluster = MixedReleaseCluster(processes, released, secure_directory, tmp_path)
    members = [cluster.add(name, is_old=True) for name in "abc"]
    first, last, _ = members
    until_voters(members)
    cluster.use_everything("old")
    with cluster.client() as client:
        backup = BytesIO()
        client.backup(backup.write)
        client.restore(BytesIO(backup.getvalue()).read, bump_index=BUMP)
    cluster.restart(first, last, is_old=False)
    transfer_leadership_to(first, members)
    until_compared([first, last])

    cluster.use_everything("new")
    first.request("shelve", RECORDS)
    until_checkpointed(members)
    backup, saved = BytesIO(), contents(first)
    with cluster.client() as client:
        client.backup(backup.write, endpoint=first.http)
        visitor = cluster.add("d", is_old=False)
        until_voters(cluster.members)
        until_compared([visitor])
        cluster.members.remove(visitor)
        visitor.kill()
        client.remove(visitor.id)
    until_voters(members)
    cluster.use_everything("later")
    expected = contents(first)
    take_snapshots([first])
    assert expected["shelf"]
    assert len(expected["leases"]) == len(("old", "new", "later"))

    cluster.restart(first, is_old=True)
    assert contents(first) == expected
    # The old version also applies what this version sends as the leader.
    transfer_leadership_to(last, members)
    cluster.use_everything("mixed")
    expected = contents(last)
    assert contents(first) == expected
    cluster.restart(last, is_old=True)
    assert contents(last) == expected

    cluster.use_everything("rolled-back")
    with cluster.client() as client:
        assert client.get("rolled-back/new").index > BUMP
        client.restore(BytesIO(backup.getvalue()).read)
    assert restorable(contents(last)) == restorable(saved)
    assert_no_copy_differs(members)
    for member in members:
        assert "Traceback" not in member.log


def test_previous_release_starts_from_a_recovery_by_this_version(
    processes: ProcessCluster, released: Path, tmp_path: Path
) -> None:
    """The recovery has a bump, and one member is first recovered with a wrong file."""
    source, other = nodes = processes.cluster(2, prefix=(sys.executable, str(released)))
    write(nodes, kept="1")
    until_caught_up(nodes)
    for node in nodes:
        node.kill()
    for node, listed, options in (
        (other, [other], ()),
        (other, nodes, ()),
        (source, nodes, ("--bump-index", str(BUMP))),
    ):
        done = recover(node, members_file(tmp_path, listed), *options, typed="yes\n")
        assert done.returncode == 0, done.stderr
    for node in reversed(nodes):
        node.launch()
    until_voters(nodes)
    assert write(nodes, later="2").content["index"] > BUMP
    for node in nodes:
        node.learns("later", "2")
        assert node.get("kept") == "1"
        assert "Traceback" not in node.log
    assert source.status()["log"]["recovered_from"]


def test_semaphore_and_present_key_are_kept_through_a_rollback(
    processes: ProcessCluster, released: Path
) -> None:
    node = start_upgraded(processes, released)
    with (
        Client(node.http, timeout=DEADLINE) as client,
        client.present("workers/a", "here", ttl=3600),
        client.semaphore("gpus", limit=2, ttl=3600) as first,
    ):
        registered = client.get("workers/a")
        node.kill()
        node.prefix = sys.executable, str(released)
        node.start()

        assert client.transact([first.condition], [Set("held", "yes")]).succeeded
        with client.semaphore("gpus", limit=2, ttl=3600, wait=0) as second:
            assert {first.slot, second.slot} == {0, 1}
            assert second.token > first.token
            third = client.semaphore("gpus", limit=2, ttl=3600, wait=0)
            with pytest.raises(NotAcquired), third:
                pass
        assert client.get("workers/a").index == registered.index
    assert node.ask("GET", "/key?prefix=gpus/slots/").content["keys"] == []
    assert node.get("workers/a") is None
    assert "Traceback" not in node.log


def test_previous_release_verifies_the_files_and_resumes_an_etcd_watch(
    processes: ProcessCluster, released: Path
) -> None:
    """Only the snapshot's record of deletions shows that the watch missed nothing."""
    node = start_upgraded(processes, released, ["--snapshot-trailing", "1"])
    start = call(node, "kv/put", {"key": "gone"})["header"]["revision"]
    call(node, "kv/deleterange", {"key": "gone"})
    write([node], later="1")
    take_snapshots([node])
    node.kill()
    node.prefix = sys.executable, str(released)
    node.start()
    write([node], later="2")
    assert "cannot verify" not in node.log

    call(node, "kv/put", {"key": "watched/new"})
    watch = {"create_request": prefix("watched/") | {"start_revision": start}}
    with closing(HTTPConnection(node.http, timeout=DEADLINE)) as connection:
        connection.request("POST", "/v3/watch", json.dumps(encoded(watch)))
        lines = connection.getresponse()
        results = (decoded(json.loads(line))["result"] for line in lines)
        first = next(each for each in results if "events" in each or "canceled" in each)
    assert "canceled" not in first
    assert [event["kv"]["key"] for event in first["events"]] == ["watched/new"]


def test_previous_release_keeps_etcds_users_and_their_tokens(
    released: Path, tmp_path: Path
) -> None:
    """One node comes back to a snapshot, and the others to their logs."""
    with ExitStack() as stack:
        cluster = EtcdCluster(tmp_path, stack)
        nodes = Members(cluster, PYTHONPATH=str(released.parent))
        nodes.enable("app", "app/")
        token = log_in(nodes.port, "app")
        assert send(nodes.port, "/snapshot", {}, nodes.root)[0] == 200
        for program in nodes.programs.values():
            program.kill()
        for name in nodes.programs:
            cluster.start(name, scheme="http", PYTHONPATH=str(released.parent))

        def put(key: str) -> int:
            return send(port, "/v3/kv/put", encoded({"key": key}), token)[0]

        for name in nodes.programs:
            port = nodes.ports[name]
            until(lambda: put("app/key") == 200, f"{name} accepts the token")
            assert put("other/key") == 403
            _, status = send(port, "/status", None, log_in(port, "root"))
            assert status["version"] == PREVIOUS


@needs("etcdctl", "etcd")
def test_cluster_that_has_only_used_grpc_rolls_back(
    processes: ProcessCluster, released: Path, tmp_path: Path
) -> None:
    """The previous release replays all that etcdctl wrote, and then carries on."""
    nodes = processes.cluster(3, prefix=(sys.executable, str(released)))
    for node in nodes[:2]:
        upgrade(node)
    transfer_leadership_to(nodes[0], nodes)
    etcdctl = Etcdctl(nodes[:2])
    first = etcdctl.put("a", "1")
    assert etcdctl.run("put", "a", "2", "--prev-kv") == ["OK", "a", "1"]
    txn = 'value("a") = "2"\n\nput b 3 --prev-kv\nput gone 4\n\n\n'
    assert etcdctl.run("txn", given=txn)[0] == "SUCCESS"
    assert etcdctl.run("del", "gone", "--prev-kv") == ["1", "gone", "4"]
    txn = f"\nget a --rev={first}\nput c 5\n\n\n"
    assert etcdctl.run("txn", given=txn) == ["SUCCESS", "a", "1", "OK"]
    assert etcdctl.run("get", "a", "--rev", first) == ["a", "1"]
    kept, revoked = (etcdctl.run("lease", "grant", "600")[1] for _ in range(2))
    etcdctl.run("put", "leased", "6", "--lease", kept)
    etcdctl.run("put", "revoked", "7", "--lease", revoked)
    etcdctl.run("lease", "keep-alive", "--once", kept)
    etcdctl.run("lease", "revoke", revoked)
    etcdctl.run("compaction", first)
    # The lease outlives the command, and must not expire during the test.
    assert etcdctl.run("lock", "--ttl=600", "released", "echo", "held") == ["held"]
    with background(tmp_path / "holder", etcdctl.line("lock", "lock", "--ttl=600")):
        [lock] = until(lambda: etcdctl.run("get", "lock/", "--prefix"), "it is locked")

    def stored(node: NodeProcess) -> tuple[list[Message], list[Message]]:
        """Return the keys and leases, through JSON, which both versions speak."""
        keys = call(node, "kv/range", {"key": "\0", "range_end": "\0"})
        return keys["kvs"], call(node, "lease/leases", {})["leases"]

    keys, _ = expected = stored(leader_among(nodes))
    values = {each["key"]: each.get("value") for each in keys}
    assert values == {"a": "2", "b": "3", "c": "5", "leased": "6", lock: None}

    for node in nodes:
        node.kill()
        node.prefix = sys.executable, str(released)
    for node in nodes:
        node.launch()
    until_caught_up(nodes)
    for node in nodes:
        assert stored(node) == expected
    assert etcdctl.run("put", "a", "8", "--prev-kv") == ["OK", "a", "2"]
    leader = leader_among(nodes)
    call(leader, "lease/revoke", {"ID": int(kept, 16)})
    assert "kvs" not in call(leader, "kv/range", {"key": "leased"})
    for node in nodes:
        assert "Traceback" not in node.log

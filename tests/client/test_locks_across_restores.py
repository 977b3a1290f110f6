"""A restore leaves every lock with its holder, and ages the other TTLs."""

import json

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import Get
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.kv.commands import MARKS_VERSION
from tests.tools.virtual_cluster import cluster

__all__ = ["cluster"]

pytestmark = pytest.mark.medium

KINDS = {
    "lock": lambda client, ttl: client.lock("job", ttl),
    "semaphore": lambda client, ttl: client.semaphore("job", 1, ttl),
}

HOLDER = "0123456789abcdef" * 2 + " someone"


class Contender:
    """A program that asks for a lock."""

    def __init__(self, cluster, number, make, ttl=60):
        self._cluster = cluster
        self.client, self._reactor = cluster.new_client(number)
        with self._reactor.program.running():
            self.lock = make(self.client, ttl)
        self.entered = self.begin(self.lock.__aenter__)

    def begin(self, call):
        async def run():
            return await call()

        outcomes = []
        with self._reactor.program.running():
            Deferred.fromCoroutine(run()).addBoth(outcomes.append)
        return outcomes

    def do(self, call):
        outcomes = self.begin(call)
        self._cluster.until(lambda: outcomes)
        return outcomes[0]

    def holding(self):
        self._cluster.until(lambda: self.entered)
        assert self.lock.is_held
        return self

    def release(self):
        assert not self.do(lambda: self.lock.__aexit__(None, None, None))


def backup_of(cluster):
    return cluster.succeed("GET /backup?level=linearizable").body


def restore(cluster, backup, name="a"):
    return cluster.succeed("POST /restore?forward", backup, name=name)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("in_backup", ["nobody", "a former holder", "the holder"])
@pytest.mark.parametrize("receiver", "ab")
def test_holder_and_queue_outlast_a_restore(cluster, kind, in_backup, receiver):
    cluster.boot()
    cluster.elect("a")
    backup = backup_of(cluster)
    former = Contender(cluster, 1, KINDS[kind], ttl=3).holding()
    stale = former.lock.condition
    if in_backup == "a former holder":
        backup = backup_of(cluster)
    former.release()
    holder = Contender(cluster, 2, KINDS[kind]).holding()
    if in_backup == "the holder":
        backup = backup_of(cluster)
    waiters = []
    for number in 3, 4:
        waiters.append(Contender(cluster, number, KINDS[kind]))
        cluster.wait(1)
    store = cluster.nodes["a"].gateway.store
    keys = [key for key, _ in store.records("", None)]

    assert restore(cluster, backup, receiver).content["keys"] == len(keys)
    assert [key for key, _ in store.records("", None)] == keys
    assert not former.do(lambda: former.client.transact([stale], [Get("k")])).succeeded
    cluster.wait(25)
    for waiter in waiters:
        assert holder.lock.is_held
        assert not waiter.entered
        token = holder.lock.token
        holder.release()
        holder = waiter.holding()
        assert holder.lock.token > token


@pytest.mark.parametrize(("kind", "keys"), [("lock", "1 key"), ("semaphore", "2 keys")])
def test_lock_that_only_the_backup_has_is_free(cluster, kind, keys):
    cluster.boot()
    former = Contender(cluster, 1, KINDS[kind]).holding()
    backup = backup_of(cluster)
    assert restore(cluster, backup).content["warnings"] == []
    former.release()
    restored = restore(cluster, backup).content
    assert restored["keys"] == 0
    [warning] = restored["warnings"]
    assert warning.startswith(f"left out {keys} of locks and presences")


@pytest.mark.parametrize("kind", KINDS)
def test_renewal_marks_all_keys_from_before_the_upgrade(cluster, kind, monkeypatch):
    def marks():
        keys = cluster.succeed("GET /key?level=linearizable").content["keys"]
        return {it["key"]: it.get("ephemeral") for it in keys}

    cluster.boot()
    backup = backup_of(cluster)
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(VersionGate, "allows", lambda _, it: it < MARKS_VERSION)
        holder = Contender(cluster, 1, KINDS[kind], ttl=6).holding()
        Contender(cluster, 2, KINDS[kind], ttl=6)
        cluster.wait(5)
        keys = marks()
        assert set(keys.values()) == {None}
    cluster.wait(5)
    restore(cluster, backup)
    assert marks() == dict.fromkeys(keys, "lock")
    assert holder.lock.is_held


def test_renewal_leaves_data_that_has_replaced_a_limit_key_unmarked(cluster):
    cluster.boot()
    holder = Contender(cluster, 1, KINDS["semaphore"], ttl=6).holding()
    cluster.succeed("PUT /key/job?forward", b"data")
    cluster.wait(5)
    [data, _] = cluster.succeed("GET /key?level=linearizable").content["keys"]
    assert "ephemeral" not in data
    assert holder.lock.is_held


def test_only_running_programs_are_present_after_a_restore(cluster):
    cluster.boot()

    def server(number):
        program = Contender(
            cluster, number, lambda client, ttl: client.present(f"s/{number}", "", ttl)
        )
        cluster.until(lambda: program.entered)
        return program

    def listed():
        return cluster.succeed("GET /key?level=linearizable").content["keys"]

    dead = server(1)
    backup = backup_of(cluster)
    dead.release()
    live = server(2)
    [before] = listed()
    restore(cluster, backup)
    [after] = listed()
    assert (after["key"], after["index"]) == ("s/2", before["index"])
    live.release()
    assert listed() == []


def without_time(backup):
    """Return a backup as 2.0.0 would have written its header."""
    first, header, chunks = backup.split(b"\n", 2)
    fields = json.loads(header)
    del fields["time"], fields["clock"]
    return b"\n".join([first, json.dumps(fields).encode(), chunks])


@pytest.mark.parametrize(
    ("query", "change", "clock_error", "left", "warning"),
    [
        ("", bytes, 0, {"long": 40}, "1 key whose TTL has ended"),
        ("", bytes, -3600, {"brief": 10, "long": 60}, None),
        ("", without_time, 0, {}, "2 keys with a TTL, because this older backup"),
        ("&resume_ttls", bytes, 0, {"brief": 10, "long": 60}, None),
        ("&resume_ttls", without_time, 0, {"brief": 10, "long": 60}, None),
    ],
)
def test_key_comes_back_with_the_time_that_it_has_left(
    cluster, query, change, clock_error, left, warning
):
    cluster.boot()
    cluster.succeed("PUT /key/brief?ttl=10&forward", b"")
    cluster.succeed("PUT /key/long?ttl=60&forward", b"")
    backup = change(backup_of(cluster))
    cluster.wait(20)
    cluster.clock_error = clock_error
    warnings = cluster.succeed(f"POST /restore?forward{query}", backup).content[
        "warnings"
    ]
    keys = cluster.succeed("GET /key?level=linearizable").content["keys"]
    assert {it["key"]: it["ttl"] for it in keys} == pytest.approx(left, abs=1)
    assert len(warnings) == (warning is not None)
    assert all(it.startswith(f"left out {warning}") for it in warnings)
    assert all(("revives" in it) == (change is without_time) for it in warnings)


def test_session_that_resembles_a_lock_is_restored(cluster):
    cluster.boot()
    cluster.succeed("PUT /key/session?ttl=600", HOLDER.encode())
    backup = backup_of(cluster)
    cluster.succeed("DELETE /key/session")
    assert restore(cluster, backup).content["keys"] == 1
    session = cluster.succeed("GET /key/session?level=linearizable")
    assert session.content == {"session": HOLDER}

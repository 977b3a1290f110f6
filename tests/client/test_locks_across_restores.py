"""A restore leaves every lock with its holder, whatever happens to the leader."""

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import Get
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.commands import BackupChunk, Delete, Set, Timestamped, Transaction
from hraftd.node.kv.conditions import Absent
from hraftd.node.kv.records import versioned
from hraftd.node.kv.staged_backup import encode_restore_name
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.errors import TransferInProgress
from tests.kv.backups import Restored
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


def test_lock_that_only_the_backup_has_is_free(cluster):
    cluster.boot()
    former = Contender(cluster, 1, KINDS["lock"]).holding()
    backup = backup_of(cluster)
    former.release()
    assert restore(cluster, backup).content["keys"] == 0


def test_session_that_resembles_a_lock_is_restored(cluster):
    cluster.boot()
    cluster.succeed("PUT /key/session?ttl=600", HOLDER.encode())
    backup = backup_of(cluster)
    cluster.succeed("DELETE /key/session")
    assert restore(cluster, backup).content["keys"] == 1
    session = cluster.succeed("GET /key/session?level=linearizable")
    assert session.content == {"session": HOLDER}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("moment", ["appended", "applied", "repairing"])
def test_new_leader_repairs_the_locks_before_any_write(cluster, moment, restarts):
    cluster.boot()
    cluster.elect("a")
    backup = backup_of(cluster)
    holders = {f"job{number}": HOLDER for number in range(2000)}
    cluster.succeed("POST /key?ttl=600", holders, name="a")
    leader = cluster.nodes["a"]
    core = leader.server.consensus
    propose = core.propose
    repairs = []

    def propose_only_some(payload):
        if payload in leader.gateway.store.lock_repairs:
            repairs.append(payload)
            if moment != "repairing" or len(repairs) > 1:
                raise TransferInProgress
        return propose(payload)

    core.propose = propose_only_some
    cluster.begin("POST /restore", backup, name="a")
    cluster.until(lambda: repairs, step=0.0002)
    if moment != "appended":
        cluster.wait(0.5)
        assert cluster.nodes["b"].gateway.store.lock_repairs
    cluster.kill("a")
    if restarts:
        for name in "bc":
            cluster.succeed("POST /snapshot", name=name)
        cluster.kill("bc")
        cluster.start("bc")
        cluster.until(lambda: all(map(cluster.is_listening, "bc")))

    cluster.until(lambda: cluster.leader, step=0.0001)
    successor = cluster.nodes[cluster.leader]
    assert not successor.server.is_established_leader
    outcomes = []
    take = Transaction((Absent("job999"),), (Set((("job999", "another"),)),))
    with cluster.program(cluster.leader).running():
        successor.gateway.write(take).addBoth(outcomes.append)
    cluster.wait(1)
    assert not outcomes[0].result.succeeded
    for name in "bc":
        store = cluster.nodes[name].gateway.store
        assert store.was_restored
        assert len(store) == len(holders)


def restored_beside(locks):
    """Return a store that has restored an empty backup, with this many locks held."""
    node = Restored()
    pairs = tuple((f"job{number}", HOLDER) for number in range(locks))
    node.apply(Timestamped(10_000, Set(pairs, ttl=5000)))
    [chunk] = KeyValueStore().snapshot()
    node.put("name", chunk)
    node.apply(Timestamped(11_000, BackupChunk("name", 1, b"")))
    return node


def test_rebuilt_cluster_keeps_the_locks_of_its_first_backup():
    """Their holders may still be running, and the new cluster has not heard of them."""
    lost = KeyValueStore()
    unnamed = HOLDER.removesuffix("someone")
    pairs = ("job", unnamed), ("job0", HOLDER + " else")
    lost.apply(1, encode_command(Timestamped(10_000, Set(pairs, ttl=5000))))
    chunks = [*lost.snapshot(), b""]
    node = Restored()
    node.apply(Timestamped(10_000, Set((("job0", HOLDER),), ttl=5000)))

    def restore_locks(name):
        node.put(encode_restore_name(name, 0, ["lost"]), *chunks)
        for repair in [*node.store.lock_repairs]:
            node.apply(decode_command(repair))
        records = node.store.records("", None)
        return {key: versioned(record).value for key, record in records}

    assert restore_locks("first") == {"job": unnamed, "job0": HOLDER}
    assert node.store.left("job") == 5000
    node.apply(Delete("job"))
    assert restore_locks("second") == {"job0": HOLDER}


def test_repairs_are_small_and_keep_the_deadlines():
    node = restored_beside(20_000)
    assert max(map(len, node.store.lock_repairs)) < 64 << 10
    for index, repair in enumerate([*node.store.lock_repairs], node.index + 1):
        assert node.store.apply_in_steps(index, repair) is None
        node.store.apply(index, repair)
    assert not node.store.lock_repairs
    assert len(node.store) == 20_000
    assert node.store.left("job7") == 4000


@pytest.mark.parametrize("method", ["apply", "apply_in_steps"])
def test_any_other_command_cancels_the_repairs(method):
    """They would overwrite what an older leader has allowed since the restore."""
    node = restored_beside(1)
    assert node.store.lock_repairs
    getattr(node.store, method)(node.index + 1, encode_command(Delete("other")))
    assert not node.store.lock_repairs

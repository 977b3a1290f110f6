"""The store keeps the marks of ephemeral keys, and a restore goes by them alone."""

from random import Random

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv.batches import batched
from hraftd.node.kv.codec import encode_command, weight_of
from hraftd.node.kv.commands import (
    ETCD_VERSION,
    MARKS_VERSION,
    BackupChunk,
    Batch,
    Delete,
    Expire,
    Get,
    Idempotent,
    MarkedTransaction,
    RequireVersion,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import ChangedAt
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import LEASED, LEASES
from hraftd.node.kv.etcd.requests import Grant
from hraftd.node.kv.records import Mark, mark_of
from hraftd.node.kv.restoring import LeftOut
from hraftd.node.kv.store import KeyValueStore
from tests.tools.seeds import SEED

KEYS = [f"key{number}" for number in range(12)]

#: Few keys fill a leaf or a chunk, and make a transaction long.
SMALL = Tuning(leaf_keys=4, chunk_keys=3, many_keys=3, step_keys=2)

#: The values that 2.0.0 took for those of locks.
LOOKALIKES = "0123456789abcdef" * 2 + "  app.tar", "hraftd semaphore (limit 1)"


class Node:
    """A store, and a model of each key as its value, index, deadline and mark."""

    def __init__(self, version=MARKS_VERSION):
        self.store = KeyValueStore(SMALL)
        self.model = {}
        self.index = self.now = 0
        self.apply(RequireVersion(version))

    def apply(self, command):
        self.index += 1
        encoded = encode_command(command)
        if (steps := self.store.apply_in_steps(self.index, encoded)) is not None:
            return run_to_completion(steps)
        return self.store.apply(self.index, encoded)

    def write(self, mark, *operations, in_batch=False):
        write = Transaction((), operations)
        if mark is not None:
            write = MarkedTransaction((), operations, (), mark)
        command = Batch((batched(write, None),), 1000) if in_batch else write
        self.apply(Timestamped(self.now, command))
        for operation in operations:
            self._predict(mark, operation)

    def _predict(self, mark, operation):
        match operation:
            case Set([(key, value)], ttl):
                self.model[key] = value, self.index, ttl and self.now + ttl, mark
            case SetKeepingTTL(key, value):
                *_, deadline, old_mark = self.model.get(key, (None, None))
                self.model[key] = value, self.index, deadline, mark or old_mark
            case Expire(key, ttl) if key in self.model:
                value, index, _, old_mark = self.model[key]
                mark = mark or (old_mark if ttl else None)
                self.model[key] = value, index, ttl and self.now + ttl, mark
            case Delete(key):
                self.model.pop(key, None)

    def write_at_random(self, rng):
        def operation(key):
            value = rng.choice(("plain", *LOOKALIKES))
            ttl = rng.choice((None, 100, 900))
            kinds = Set(((key, value),), ttl), SetKeepingTTL(key, value)
            return rng.choice((*kinds, Expire(key, ttl), Delete(key)))

        operations = map(operation, rng.choices(KEYS, k=rng.randint(1, 6)))
        mark = rng.choice((None, None, *Mark))
        self.write(mark, *operations, in_batch=rng.random() < 0.3)

    def upload(self, source):
        chunks = [*source.store.snapshot()]
        for number, chunk in enumerate(chunks):
            self.apply(Timestamped(self.now, BackupChunk("name", number, chunk)))
        return BackupChunk("name", len(chunks), b"")


def contents(store):
    return {
        key: (
            store.get(key).value,
            store.get(key).index,
            store.etcd_state.deadline(key),
            mark_of(record),
        )
        for key, record in store.records("", None)
    }


def after_random_writes(rng):
    node = Node()
    for _ in range(rng.randrange(25)):
        node.write_at_random(rng)
        assert contents(node.store) == node.model
    return node


@pytest.mark.medium
def test_marks_follow_their_writes_into_snapshots():
    rng = Random(SEED)
    for _ in range(40):
        node = after_random_writes(rng)
        copy = KeyValueStore(SMALL)
        restoration = copy.restore()
        for chunk in node.store.snapshot():
            restoration.add(chunk)
        restoration.finish()
        assert contents(copy) == node.model
        assert sum(copy.checksums()) == sum(node.store.checksums())


@pytest.mark.medium
def test_restore_takes_marked_keys_from_the_cluster_and_live_data_from_the_backup():
    rng = Random(SEED)
    totals = LeftOut()
    for _ in range(60):
        backup, node = after_random_writes(rng), after_random_writes(rng)
        first_chunk = node.index + 1
        last = node.upload(backup)
        # The shorter TTL ends exactly now.
        node.apply(Timestamped(100, Transaction((), (Get("k"),))))
        counts = run_to_completion(node.store.count_left_out())
        node.apply(Timestamped(100, last))

        kept = {key: it for key, it in node.model.items() if it[3]}
        data = {key: it for key, it in backup.model.items() if not it[3]}
        expired = {key for key in data if data[key][2] == 100}
        assert contents(node.store) == kept | {
            key: (value, first_chunk, deadline, None)
            for key, (value, _, deadline, _) in data.items()
            if key not in expired | kept.keys()
        }
        assert counts == LeftOut(
            released=len(backup.model.keys() - data.keys() - kept.keys()),
            expired=len(expired),
            occupied=len(data.keys() & kept.keys() - expired),
        )
        totals.released += counts.released
        totals.expired += counts.expired
        totals.occupied += counts.occupied
    assert min(totals.released, totals.expired, totals.occupied) > 0


def test_etcd_keys_are_counted_only_if_the_cluster_lacks_their_attachment():
    backup, node = Node(), Node()
    attachments = [Set(((f"{LEASED}7/{key}", ""),)) for key in KEYS]
    # A lease that has run out is not a user's key.
    backup.write(None, Set(((f"{LEASES}7", "60"),), 100), *attachments)
    node.write(None, *attachments[:5])
    node.upload(backup)
    node.apply(Timestamped(100, Transaction((), (Get("k"),))))
    counts = run_to_completion(node.store.count_left_out())
    assert counts == LeftOut(leased=len(KEYS) - 5)


@pytest.mark.parametrize(("leaves", "pauses"), [(0, False), (3, True)])
def test_counting_pauses_only_if_there_are_many_keys(leaves, pauses):
    backup, node = Node(), Node()
    keys = KEYS[: leaves * SMALL.leaf_keys + 1]
    backup.write(Mark.PRESENCE, *(Set(((key, "v"),)) for key in keys))
    node.upload(backup)
    assert bool([*node.store.count_left_out()]) == pauses


def test_restore_in_an_older_log_still_brings_back_an_expired_key():
    backup, node = Node(version=7), Node(version=7)
    backup.write(None, Set((("brief", "v"),), 100))
    node.apply(Timestamped(500, node.upload(backup)))
    assert node.store.get("brief")


def test_new_mark_is_no_change_for_watchers_or_conditions():
    node = Node()
    node.write(None, Set((("k", "v"),), 100))
    written, changes = node.index, node.store.history.end
    node.write(Mark.PRESENCE, Expire("k", 100))
    assert mark_of(node.store.record("k")) is Mark.PRESENCE
    assert node.store.history.end == changes
    result = node.apply(Transaction((ChangedAt("k", (written,)),), (Get("k"),)))
    assert result == {"succeeded": True, "results": (["v", written],)}


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("keys", [KEYS[:1], KEYS])
def test_marked_retry_gets_the_outcome_of_its_unmarked_attempt(keys, in_batch):
    """The cluster's version may rise between two attempts."""
    node = Node(version=7)
    then = tuple(Set(((key, "v"),)) for key in keys)
    first = node.apply(Idempotent("token", Transaction((), then)))
    retry = MarkedTransaction((), then)
    if in_batch:
        [again] = node.apply(Batch((batched(retry, "token"),), 1000))
    else:
        again = node.apply(Idempotent("token", retry))
    assert again == first
    other = Idempotent("token", MarkedTransaction((), (Delete("k"),)))
    assert node.apply(other) == {"reused": first["first"]}


def test_marked_transaction_weighs_as_much_as_an_unmarked_one():
    marked = MarkedTransaction((), tuple(map(Delete, KEYS * 10)))
    weight = weight_of(encode_command(marked.unmarked()))
    assert weight_of(encode_command(marked)) == weight > 1


def test_restore_in_an_older_log_keeps_the_clusters_leases():
    node = Node(ETCD_VERSION)
    node.apply(Timestamped(0, EtcdCommand.of(Grant(7, 60))))
    node.apply(Timestamped(0, node.upload(Node(ETCD_VERSION))))
    assert node.store.was_restored
    assert node.store.get(f"{LEASES}7")

"""A batch of etcd's writes, judged by a store that gets an entry for each of them."""

import json
from itertools import product

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    ETCD_BATCH_VERSION,
    RenewLeases,
    RequireVersion,
    Timestamped,
)
from hraftd.node.kv.etcd.batches import (
    MAX_PARTS,
    EtcdBatch,
    batched_parts,
    bytes_read,
    decode_results,
)
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import (
    Compare,
    DeleteRange,
    Grant,
    KeepAlive,
    Operation,
    Put,
    Range,
    Txn,
)
from hraftd.node.kv.growth import Forecast
from hraftd.node.kv.records import index_in
from hraftd.node.kv.results import plain
from hraftd.node.kv.store import KeyValueStore
from tests.etcd_api.watches import load
from tests.kv.commands import Generator, replaced
from tests.tools.seeds import SEED


def batch(*requests, read_bytes=1 << 20):
    commands = tuple(map(EtcdCommand.of, requests))
    return encode_command(Timestamped(0, EtcdBatch(commands, read_bytes)))


def observe(store, after):
    """Return the state, and what watchers learn about the changes after an index."""
    history = store.history
    changes, _ = history.read(history.position_after(after), "", 0, 999, 1 << 20)
    earlier = [replaced(store, index, name) for (index, name, _, _), _ in changes]
    keys = [(key, record, store.left(key)) for key, record in store.records("", "")]
    return keys, changes, earlier, store.clock, history.revisions.last


@pytest.mark.medium
def test_batch_has_the_effect_of_separate_entries_also_across_snapshots():
    rng, now, sizes = Generator(SEED), 0, set()
    shared, separate = KeyValueStore(), KeyValueStore(Tuning(shortcuts=False))
    for store in shared, separate:
        store.apply(1, encode_command(RequireVersion(ETCD_BATCH_VERSION)))
    rng.index = 1
    for log_index in range(2, 700):
        now += rng.rarely(900, usually=rng.choice([0, 9]))
        stamp, before = max(now - rng.rarely(20), 0), rng.index
        commands = [rng.command() for _ in range(rng.choice([1, 1, 4, 9]))]
        fit = [it for it in commands if type(it) is EtcdCommand and batched_parts(it)]
        entry = EtcdBatch(tuple(fit), 1 << 20) if fit else commands[0]
        result = shared.apply(log_index, encode_command(Timestamped(stamp, entry)))
        expected = []
        for command in fit or [entry]:
            rng.index += 1
            encoded = encode_command(Timestamped(stamp, command))
            expected.append(separate.apply(rng.index, encoded))
        assert (plain(decode_results(result)) if fit else [result]) == expected
        assert shared.client_index(log_index) == rng.index
        assert observe(shared, before) == observe(separate, before)
        sizes.add(len(fit))
        if rng.random() < 0.05:
            chunks, shared = list(shared.snapshot()), KeyValueStore()
            load(shared, chunks)
    assert sizes >= {0, 1, 2, 5}


def test_command_that_would_read_too_much_is_skipped_and_the_others_are_not():
    store, swap = KeyValueStore(), Put(b"a", bytes(600), prev_kv=True)
    requests = swap, swap, swap, DeleteRange(b"a", b"z"), Put(b"b")
    results = decode_results(store.apply(1, batch(*requests, read_bytes=1000)))
    assert [it and it.revision for it in results] == [1, 2, None, None, 5]


@pytest.mark.parametrize("outer", [None, "success", "failure"])
def test_every_part_of_a_transaction_counts_towards_the_limits_of_a_batch(outer):
    def is_applied(field, parts, read_bytes=1 << 20):
        txn = Txn(**{field: parts})
        if outer:
            txn = Txn(**{outer: [Operation(request_txn=txn)]})
        entry = batch(Put(b"a", bytes(600)), txn, read_bytes=read_bytes)
        return decode_results(KeyValueStore().apply(1, entry))[1] is not None

    operations = (
        lambda *keys: Operation(request_range=Range(*keys)),
        lambda *keys: Operation(request_delete_range=DeleteRange(*keys)),
    )
    for field, part in (
        ("compare", Compare),
        *product(["success", "failure"], operations),
    ):
        assert is_applied(field, [part(b"a")] * MAX_PARTS)
        assert not is_applied(field, [part(b"a")] * (MAX_PARTS + 1))
        assert not is_applied(field, [part(b"a")], read_bytes=600)
        assert not is_applied(field, [part(b"a", b"z")])


def test_replicas_that_differ_only_in_their_offsets_have_different_checksums():
    stores = KeyValueStore(), KeyValueStore()
    for count, store in enumerate(stores, 2):
        store.apply(1, batch(*[DeleteRange(b"a")] * count))
    assert len({sum(store.checksums()) for store in stores}) == 2


def test_forecast_knows_the_revisions_of_unapplied_batches():
    store, entry = KeyValueStore(), batch(Put(b"a"), Put(b"b"), Put(b"c"))
    forecast = Forecast(store)
    forecast.append(1, entry)
    forecast.append(2, entry)
    store.apply(1, entry)
    forecast.forget_applied(1)
    forecast.append(3, entry)
    assert index_in(forecast.item("etcd/key/b")[0]) == 8


def test_floor_in_the_replayed_log_does_not_satisfy_a_need_from_after_it():
    store, last_log_index = KeyValueStore(), 2
    revisions = store.history.revisions
    revisions.require_minimum(store.client_index(last_log_index))
    store.apply(1, batch(Put(b"a"), Put(b"b")))
    revisions.set_minimum(store.client_index(last_log_index))
    assert revisions.needs_minimum
    revisions.set_minimum(store.client_index(last_log_index + 1))
    assert not revisions.needs_minimum


@pytest.mark.medium
def test_one_command_renews_leases_as_a_command_for_each_would():
    rng, now, ttls = Generator(SEED), 0, set()
    together, separate = KeyValueStore(), KeyValueStore()

    def apply(store, index, command):
        return store.apply(index, encode_command(Timestamped(now, command)))

    def values(store):
        names = [name for name, _ in store.records("", "")]
        return [(name, store.get(name).value, store.left(name)) for name in names]

    for index in range(1, 300):
        # A long step is an outage.
        now += rng.choice([0, 400, 400, 2000])
        leases = rng.choices(range(1, 6), k=3)
        if rng.random() < 0.7:
            grant = EtcdCommand.of(Grant(leases[0], rng.choice([1, 5])))
            command = rng.choice([grant, None])
            assert apply(together, index, command) == apply(separate, index, command)
            continue
        renewals = [EtcdCommand.of(KeepAlive(lease)) for lease in leases]
        texts = [apply(separate, index, each)["text"] for each in renewals]
        found = json.loads(apply(together, index, RenewLeases(tuple(leases)))["text"])
        assert found == [int(json.loads(text).get("TTL", 0)) for text in texts]
        assert values(together) == values(separate)
        ttls.update(found)
    assert ttls == {0, 1, 5}


def test_command_may_read_exactly_the_room_of_its_batch():
    def is_applied(read_bytes):
        entry = batch(Put(b"a", b"v"), swap, read_bytes=read_bytes)
        return decode_results(KeyValueStore().apply(1, entry))[1] is not None

    store, swap = KeyValueStore(), Put(b"a", prev_kv=True)
    store.apply(1, batch(Put(b"a", b"v")))
    size = bytes_read(EtcdCommand.of(swap), store.record)
    assert (is_applied(size), is_applied(size - 1)) == (True, False)

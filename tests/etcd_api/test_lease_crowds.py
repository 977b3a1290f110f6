"""Leases that expire together end in revisions that fit into a message."""

from collections import Counter
from fractions import Fraction
from itertools import count, product
from random import Random

import pytest
from twisted.logger import capturedLogs

from hraftd.common.tuning import Tuning
from hraftd.node.gateway import expiry
from hraftd.node.gateway.etcd import lease_crowds
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Expire, RenewLeases, Set, Timestamped, Transaction
from hraftd.node.kv.etcd import leases
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import KEYS
from hraftd.node.kv.etcd.requests import Grant, KeepAlive, Put
from hraftd.node.kv.store import KeyValueStore
from tests.laws.nodes import etcd, running
from tests.tools.etcd_json import prefix
from tests.tools.seeds import SEED

pytestmark = pytest.mark.medium

TTL, LEASES, VALUE_BYTES, MESSAGE_BYTES = 3, range(11, 31), 1000, 3500


def register(cluster, value):
    """Give each lease a key and the same deadline; return when that was renewed."""
    for lease in LEASES:
        cluster.succeed(*etcd("lease/grant", ID=lease, TTL=TTL))
        cluster.succeed(*etcd("kv/put", key=f"k{lease}", value=value, lease=lease))
    renewed_at = cluster.world.now
    for exchange in [renew(cluster, lease) for lease in LEASES]:
        assert cluster.finish(exchange).content["result"]["TTL"]
    return renewed_at


def renew(cluster, lease):
    return cluster.begin(*etcd("lease/keepalive", ID=lease), name="a")


def holders(cluster):
    pairs = cluster.succeed(*etcd("kv/range", **prefix("k"))).content.get("kvs", ())
    return {int(pair["lease"]) for pair in pairs}


def deletions_by_revision(cluster):
    history = cluster.nodes["a"].gateway.store.history
    changes, _ = history.read(history.first, "etcd/key/", 0, 10**6, 10**9)
    return Counter(index for (index, _, record, _), _ in changes if record is None)


@pytest.mark.parametrize("value_bytes", [10, VALUE_BYTES])
def test_only_large_leases_end_separately(tmp_path, value_bytes):
    with running(tmp_path, "a", Tuning(fragment_bytes=MESSAGE_BYTES)) as cluster:
        renewed_at = register(cluster, "v" * value_bytes)
        cluster.world.run_until(renewed_at + TTL - 0.05)
        assert holders(cluster) == set(LEASES)
        cluster.wait(0.4)
        assert not holders(cluster)
        largest = max(deletions_by_revision(cluster).values())
    assert largest * value_bytes <= MESSAGE_BYTES
    assert value_bytes == VALUE_BYTES or largest > len(LEASES) / 2


def test_crowd_of_leases_does_not_delay_the_expiry_of_a_lock(tmp_path):
    """If each round trip ended one message's worth, the lock would wait for ten."""
    round_trip = 0.1
    with running(tmp_path, "abc", Tuning(fragment_bytes=2 * VALUE_BYTES)) as cluster:
        register(cluster, "v" * VALUE_BYTES)
        cluster.succeed(f"PUT /key/lock?forward&ttl={TTL}", b"holder")
        cluster.network.latency = round_trip / 2
        cluster.wait(TTL + 5 * round_trip)
        store = cluster.nodes["a"].gateway.store
        assert store.get("lock") is None
        assert sum(deletions_by_revision(cluster).values()) == len(LEASES)
        assert max(deletions_by_revision(cluster).values()) == 1


def test_batch_of_revocations_has_a_limited_number_of_keys(tmp_path, monkeypatch):
    batches, leases_to_revoke, keys_per_lease = [], expiry.leases_to_revoke, 4

    def probe(*given):
        batches.append(len(found := leases_to_revoke(*given)))
        return found

    monkeypatch.setattr(expiry, "leases_to_revoke", probe)
    tuning = Tuning(fragment_bytes=1)
    most_keys = 3 * keys_per_lease
    factor = Fraction(most_keys, tuning.shared.expired_at_once)
    monkeypatch.setattr(lease_crowds, "_BATCH_FACTOR", factor)
    with running(tmp_path, "a", tuning) as cluster:
        register(cluster, "v")
        for lease, number in product(LEASES, range(1, keys_per_lease)):
            cluster.succeed(*etcd("kv/put", key=f"k{lease}/{number}", lease=lease))
        cluster.wait(TTL + 0.4)
        assert not holders(cluster)
    assert max(batches) * keys_per_lease == most_keys


def test_lease_survives_exactly_if_its_last_renewal_succeeds(tmp_path, monkeypatch):
    rng, in_log, outcomes = Random(SEED), set(), set()
    renewed_in_log = lease_crowds._renewed_in_log

    def probe(server):
        in_log.update(found := [*renewed_in_log(server)])
        return found

    monkeypatch.setattr(lease_crowds, "_renewed_in_log", probe)
    with running(tmp_path, "abc", Tuning(fragment_bytes=MESSAGE_BYTES)) as cluster:
        for _ in range(3):
            renewed_at = register(cluster, "v" * VALUE_BYTES)
            # Entries now stay unapplied for a while.
            cluster.network.latency = 0.01
            cluster.world.run_until(renewed_at + TTL - 0.04)
            renewals = {}
            for lease in rng.sample(LEASES, len(LEASES) * 2 // 3):
                renewals[lease] = renew(cluster, lease)
                cluster.wait(rng.choice((0, 0, 0.02)))
            has_ttl = {
                lease: "TTL" in cluster.finish(exchange).content["result"]
                for lease, exchange in renewals.items()
            }
            cluster.wait(1)
            assert holders(cluster) == set(filter(has_ttl.get, has_ttl))
            outcomes.update(has_ttl.values())
            cluster.network.latency = 0.0001
            cluster.wait(TTL)
        assert (
            max(deletions_by_revision(cluster).values()) * VALUE_BYTES < MESSAGE_BYTES
        )
    assert in_log
    assert outcomes == {False, True}


def test_outage_extends_a_crowd_of_leases(tmp_path):
    with running(tmp_path, "a", Tuning(fragment_bytes=MESSAGE_BYTES)) as cluster:
        register(cluster, "v" * VALUE_BYTES)
        process = cluster.program("a").process
        cluster.world.pause(process)
        cluster.wait(2 * TTL)
        cluster.world.resume(process)
        cluster.wait(1.5)
        assert holders(cluster) == set(LEASES)
        cluster.wait(TTL)
        assert not holders(cluster)


def test_revocations_that_outlive_their_leader_leave_no_error(tmp_path, monkeypatch):
    leases_to_revoke, batches = expiry.leases_to_revoke, []

    def step_down_soon(server, *more):
        if (found := leases_to_revoke(server, *more)) and not batches:
            batches.append(found)
            server._clock.callLater(0, server.consensus.step_down)
        return found

    monkeypatch.setattr(expiry, "leases_to_revoke", step_down_soon)
    with (
        running(tmp_path, "ab", Tuning(fragment_bytes=1)) as cluster,
        capturedLogs() as events,
    ):
        register(cluster, "v")
        cluster.wait(TTL + 0.5)
    assert len(batches[0]) > 1
    assert not [it for it in events if "log_failure" in it]


def test_only_leases_of_etcd_are_revoked_and_not_before_their_deadline():
    store, ids, ttl = KeyValueStore(), [7, -7, 2**63 - 1], 100
    names = [f"etcd/lease/{it}" for it in (*ids, "name", "07", 0, 2**63, -(2**63))]
    command = Set(tuple((name, "") for name in names), ttl)
    store.apply(1, encode_command(Timestamped(0, command)))
    assert [*leases.expired_ids(store.etcd_state, names, ttl - 1)] == []
    assert [*leases.expired_ids(store.etcd_state, names, ttl)] == ids


def test_expired_leases_are_those_that_a_clock_entry_then_ends():
    """Some of the gaps between entries are outages, which extend the leases."""
    rng, store, indexes, now, ended = Random(SEED), KeyValueStore(), count(1), 0, []

    def apply(command=None):
        store.apply(next(indexes), encode_command(Timestamped(now, command)))

    for lease in range(1, 200):
        apply(EtcdCommand.of(Grant(lease, rng.randint(2, TTL))))
        now += rng.choice((100, 100, 250, leases.MAX_STEP, 3 * leases.MAX_STEP))
        due = store.peek_due(now)
        expected = [*leases.expired_ids(store.etcd_state, due, now)]
        apply()
        gone = [name for name in due if store.get(name) is None]
        assert gone == [f"etcd/lease/{it}" for it in expected]
        ended += gone
    assert len(ended) > 100


def test_size_of_events_counts_each_key_twice_and_its_value_once():
    store, key, value = KeyValueStore(), b"k" * 100, bytes(1000)
    for index, request in enumerate((Grant(7, TTL), Put(key, value, 7)), 1):
        store.apply(index, encode_command(Timestamped(0, EtcdCommand.of(request))))
    name = KEYS + key.decode()
    size = 2 * len(name) + len(store.get(name).value.encode()) + leases._EVENT_BYTES
    assert leases.events_exceed(store.etcd_state, [7], size - 1)
    assert not leases.events_exceed(store.etcd_state, [7], size)


@pytest.mark.parametrize("lease", [7, -7, 2**63 - 1])
def test_every_form_of_renewal_is_recognised(lease):
    renewal = EtcdCommand.of(KeepAlive(lease))
    # This TTL may be encoded as the digit 0.
    expire = Expire(f"etcd/lease/{lease}", ord("0"))
    for command in (
        renewal,
        EtcdCommand.of(Grant(lease, TTL)),
        EtcdBatch((EtcdCommand.of(Put(b"k")), renewal), 0),
        RenewLeases((1, lease)),
        Transaction((), (expire,), ()),
    ):
        assert lease in lease_crowds._leases_in(encode_command(Timestamped(0, command)))

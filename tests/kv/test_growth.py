"""The estimate of a command's growth, compared with what applying it does."""

from collections import deque
from contextlib import suppress
from random import Random

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Expire,
    Idempotent,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, Exists
from hraftd.node.kv.declarations import needs_time
from hraftd.node.kv.etcd import requests as etcd
from hraftd.node.kv.etcd.checks import check_no_duplicates
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.growth import (
    MAX_EXPANSION,
    MAX_LOCK_ITEM_BYTES,
    Forecast,
    Growth,
    Purpose,
)
from hraftd.node.kv.store import KeyValueStore
from tests.tools.seeds import SEED

MINUTE, HOUR = 60_000, 3_600_000
LARGE = "x" * (MAX_LOCK_ITEM_BYTES + 1)

#: The numbers before the etcd values of one command may gain or lose digits.
ETCD_SLACK = 20


class Store(KeyValueStore):
    index = 0

    def run(self, command):
        self.index += 1
        self.apply(self.index, encoded(command))

    def growth(self, command):
        return Forecast(self).growth_of(self.index + 1, encoded(command))


def encoded(command):
    return encode_command(Timestamped(0, command) if needs_time(command) else command)


def clock_entry(now):
    """Return the entry that removes the keys which have expired by a time."""
    return encode_command(Timestamped(now))


def put(key, value="v", ttl=None):
    return Set(((key, value),), ttl)


def etcd_put(key, value=b"v", *, lease=0, compare=()):
    request = etcd.Put(key, value, lease)
    if compare:
        request = etcd.Txn([*compare], [etcd.Operation(request_put=request)])
    return EtcdCommand.of(request)


def random_operation(rng):
    key, ttl = f"{rng.choice('kkké€😀')}{rng.randrange(20)}", rng.choice([None, HOUR])
    value = rng.choice("aé€") * rng.choice([0, 1, 50, 3000])
    return rng.choice(
        [put(key, value, ttl), SetKeepingTTL(key, value), Expire(key, ttl), Delete(key)]
    )


def random_etcd_operation(rng):
    key = b"k%d" % rng.randrange(20)
    if rng.random() < 0.3:
        ends = [b"", key + b"5"]
        return etcd.Operation(
            request_delete_range=etcd.DeleteRange(key, rng.choice(ends))
        )
    value = rng.choice([b"a", b"\xff"]) * rng.choice([0, 50, 3000])
    return etcd.Operation(request_put=etcd.Put(key, value, rng.randrange(3)))


def random_command(rng):
    def branches(operation):
        return [[operation(rng) for _ in range(rng.randint(1, 3))] for _ in range(2)]

    match rng.randrange(5):
        case 0:
            value = rng.choice([b"a", b"\xff"]) * rng.choice([0, 50, 3000])
            return etcd_put(b"k%d" % rng.randrange(20), value, lease=rng.randrange(3))
        case 1:
            keys = rng.sample(range(40), rng.randint(1, 5))
            pairs = tuple((f"k{key}", "v" * rng.randrange(99)) for key in keys)
            return Set(pairs, rng.choice([None, HOUR]))
        case 2:
            is_absent = etcd.Compare(b"k%d" % rng.randrange(20))
            return EtcdCommand.of(
                etcd.Txn([is_absent], *branches(random_etcd_operation))
            )
        case _:
            exists = Exists(f"k{rng.randrange(20)}")
            return Transaction((exists,), *map(tuple, branches(random_operation)))


def store_with_leases():
    store = Store()
    for lease in 1, 2:
        store.run(EtcdCommand.of(etcd.Grant(lease, 3600)))
    store.run(etcd_put(b"the first key creates etcd/created"))
    return store


@pytest.mark.medium
def test_forecast_is_what_applying_adds_however_many_entries_are_in_flight() -> None:
    rng, store = Random(SEED), store_with_leases()
    forecast, in_flight, freed = Forecast(store), deque(), 0
    for index in range(store.index + 1, 3000):
        command = random_command(rng)
        size = forecast.growth_of(index, encoded(command)).size
        assert size <= MAX_EXPANSION * len(encoded(command))
        forecast.append(index, encoded(command))
        in_flight.append((command, size))
        while len(in_flight) > rng.randrange(8):
            (command, size), before = in_flight.popleft(), store.data_bytes
            store.run(command)
            forecast.forget_applied(store.index)
            added = store.data_bytes - before
            if not isinstance(command, EtcdCommand):
                assert added == size, command
            else:
                assert abs(added - size) <= ETCD_SLACK, command
            freed += size < 0
        assert forecast.size == sum(size for _, size in in_flight)
    assert freed > 100


def test_overwrite_of_the_same_size_adds_nothing() -> None:
    rng, store = Random(SEED), store_with_leases()
    for _ in range(300):
        command = random_command(rng)
        if isinstance(command, Set) or getattr(command, "put", None):
            store.run(command)
            assert store.growth(command).size == 0, command


@pytest.mark.medium
@pytest.mark.parametrize(
    ("command", "purpose"),
    [
        (Delete("old"), Purpose.DELETE),
        (put("held", ttl=HOUR), Purpose.LOCK),
        (Transaction((Absent("new"),), (put("new", ttl=MINUTE),)), Purpose.LOCK),
        (Transaction((Absent("held"),), (put("held", ttl=HOUR),)), Purpose.LOCK),
        # Keys that suppress duplicates must not use up the room for locks.
        (Transaction((Absent("new"),), (put("new", ttl=HOUR),)), Purpose.OVERWRITE),
        (EtcdCommand.of(etcd.Grant(2, 3600)), Purpose.OVERWRITE),
        (Transaction((), (Expire("large", MINUTE),)), Purpose.LOCK),
        (Transaction((), (Expire("large", HOUR),)), Purpose.OVERWRITE),
        (etcd_put(b"new", lease=1, compare=[etcd.Compare(b"new")]), Purpose.LOCK),
        (EtcdCommand.of(etcd.Grant(2, 60)), Purpose.LOCK),
        (EtcdCommand.of(etcd.KeepAlive(1)), Purpose.LOCK),
        (Idempotent("used", put("new", LARGE)), Purpose.LOCK),
        (put("etcd/compacted", "7"), Purpose.LOCK),
        (put("old", "longer"), Purpose.OVERWRITE),
        (put("large", LARGE), Purpose.OVERWRITE),
        (put("old", LARGE), Purpose.INSERT),
        (put("new"), Purpose.INSERT),
        # A cache must not use up the room for locks.
        (put("new", ttl=HOUR), Purpose.INSERT),
        (etcd_put(b"new", lease=1), Purpose.INSERT),
        (Transaction((Absent("new"),), (put("new", LARGE, HOUR),)), Purpose.INSERT),
        (
            Transaction((Absent("old"),), (Delete("old"),), (put("new"),)),
            Purpose.INSERT,
        ),
    ],
)
def test_purpose_of_a_write(command, purpose) -> None:
    store = Store()
    store.run(Idempotent("used", Set((("old", "v"), ("large", LARGE)))))
    store.run(put("held", ttl=HOUR))
    store.run(EtcdCommand.of(etcd.Grant(1, 60)))
    assert store.growth(command).purpose is purpose


@pytest.mark.parametrize(("extra", "purpose"), [(0, Purpose.LOCK), (1, Purpose.INSERT)])
def test_size_of_a_lock_is_limited_in_both_apis(extra, purpose) -> None:
    store, size = Store(), MAX_LOCK_ITEM_BYTES + extra
    store.run(EtcdCommand.of(etcd.Grant(1, 60)))
    native = Transaction((Absent("a"),), (put("a", "x" * (size - len("a")), MINUTE),))
    value = b"x" * (size - len("etcd/key/a\n"))
    for command in native, etcd_put(b"a", value, lease=1, compare=[etcd.Compare(b"a")]):
        assert store.growth(command).purpose is purpose


def test_waiter_that_takes_a_lock_adds_nothing() -> None:
    store, entry = Store(), "lock/waiting/0000000000000007-0123456789abcdef"
    store.run(put(entry, "host", HOUR))
    taking = Transaction(
        (Absent("lock"),),
        (put("lock", "host " + "0" * 32, HOUR), Delete(entry)),
        (put(entry, "host", HOUR),),
    )
    assert store.growth(taking).size <= 0


@pytest.mark.medium
@pytest.mark.parametrize("ttl", [None, HOUR])
@pytest.mark.parametrize("prefix", ["", "😀" + "k" * 50], ids=["ASCII", "emoji"])
def test_very_many_keys_count_as_new(ttl, prefix) -> None:
    pairs = tuple((f"{prefix}{n:05}", "") for n in range(10_001))
    store, command = Store(), Set(pairs, ttl)
    estimate = store.growth(command)
    store.run(command)
    assert store.data_bytes <= estimate.size <= 2 * store.data_bytes
    assert store.growth(command) == estimate


@pytest.mark.parametrize("compare", [[], [etcd.Compare(b"lock/", b"lock0")]])
def test_large_delete_pays_for_an_insert_without_being_examined_in_full(
    compare,
) -> None:
    store = Store(Tuning(forecast_keys=10))
    for number in range(100):
        store.run(etcd_put(b"old/%d" % number))
    delete = etcd.Operation(request_delete_range=etcd.DeleteRange(b"old/", b"old0"))
    insert = etcd.Operation(request_put=etcd.Put(b"new", b"v"))
    size = store.growth(EtcdCommand.of(etcd.Txn(compare, [delete, insert]))).size
    assert -store.data_bytes / 5 < size < 0


@pytest.mark.parametrize("cause", ["expiry", "prefix delete", "none"])
def test_other_branch_counts_if_the_key_in_a_condition_is_being_removed(cause) -> None:
    store = Store()
    store.run(put("flag", ttl=1 if cause == "expiry" else HOUR))
    forecast = Forecast(store)
    if cause == "prefix delete":
        forecast.append(2, encoded(DeletePrefix("fl")))
    else:
        forecast.append(2, clock_entry(1))
    command = Transaction((Exists("flag"),), (Delete("flag"),), (put("new", LARGE),))
    size = forecast.growth_of(3, encoded(command)).size
    assert size < 0 if cause == "none" else size > len(LARGE)


def test_other_branch_counts_if_a_lease_is_about_to_expire() -> None:
    store = Store()
    store.run(EtcdCommand.of(etcd.Grant(1, 1)))
    store.run(etcd_put(b"leased", lease=1))
    if_absent = etcd_put(b"new", LARGE.encode(), compare=[etcd.Compare(b"leased")])
    forecast = Forecast(store)
    forecast.append(3, clock_entry(999))
    assert forecast.growth_of(4, encoded(if_absent)).size == 0
    forecast.append(4, clock_entry(1000))
    assert forecast.growth_of(5, encoded(if_absent)).size > len(LARGE)
    forecast.append(5, encoded(EtcdCommand.of(etcd.Grant(1, 1))))
    assert forecast.growth_of(6, encoded(if_absent)).size > len(LARGE)


def test_overwrite_of_a_key_that_is_about_to_expire_adds_nothing() -> None:
    store = Store()
    store.run(put("cached", LARGE, 1))
    refresh = Transaction((Exists("cached"),), (), (put("cached", LARGE, HOUR),))
    forecast = Forecast(store)
    forecast.append(2, clock_entry(1))
    assert forecast.growth_of(3, encoded(refresh)).size == 0


def random_dependent_command(rng, api):
    """Return a command on a few keys, whose effect depends on some of them."""

    def key():
        return f"k{rng.randrange(5)}"

    def operation(name, depth):
        value = LARGE * rng.randrange(3)
        if api == "native":
            return rng.choice(
                [
                    put(name, value, rng.choice([None, 300])),
                    SetKeepingTTL(name, value),
                    Expire(name, 300),
                    Delete(name),
                ]
            )
        if depth and rng.random() < 0.15:
            return etcd.Operation(request_txn=transaction(depth - 1))
        if rng.random() < 0.4:
            delete = etcd.DeleteRange(name.encode(), rng.choice([b"", b"k3"]))
            return etcd.Operation(request_delete_range=delete)
        fields = rng.choice([{}, {}, {}, {"lease": 1}, {"ignore_lease": True}])
        request = etcd.Put(name.encode(), value.encode(), **fields)
        return etcd.Operation(request_put=request)

    def transaction(depth):
        names = [key() for _ in range(rng.randrange(3))]
        branches = [
            [operation(key(), depth) for _ in range(rng.randrange(3))] for _ in range(2)
        ]
        if api == "native":
            conditions = tuple(rng.choice([Exists, Absent])(name) for name in names)
            return Transaction(conditions, *map(tuple, branches))
        return etcd.Txn([etcd.Compare(name.encode()) for name in names], *branches)

    if api == "native":
        return DeletePrefix(key()) if rng.random() < 0.1 else transaction(0)
    if rng.random() < 0.1:
        requests = etcd.Revoke(1), etcd.KeepAlive(1), etcd.Grant(1, 1)
        return EtcdCommand.of(rng.choice(requests))
    while True:
        # The API refuses conflicting writes before they reach the log.
        with suppress(EtcdError):
            run_to_completion(check_no_duplicates(txn := transaction(1), step=100))
            return EtcdCommand.of(txn)


@pytest.mark.medium
@pytest.mark.parametrize("api", ["native", "etcd"])
def test_entries_add_no_more_than_forecast_whenever_keys_expire(api) -> None:
    rng, expired = Random(SEED), 0
    for _ in range(600):
        store = Store()
        for number in 1, 2:
            store.run(put(f"k{number}", ttl=400 * number))
            store.run(EtcdCommand.of(etcd.Grant(number, 1)))
            store.run(etcd_put(b"k%d" % number, lease=number))
        store.run(put("k3", LARGE))
        store.run(etcd_put(b"k3", LARGE.encode()))
        forecast, before, in_flight = Forecast(store), store.data_bytes, []
        now = 0
        for index in range(store.index + 1, store.index + 11):
            if rng.random() < 0.4:
                entry = clock_entry(now := now + 400)
            else:
                command = random_dependent_command(rng, api)
                entry = encode_command(Timestamped(now, command))
            forecast.append(index, entry)
            in_flight.append((index, entry, forecast.size))
        for index, entry, most in in_flight:
            store.apply(index, entry)
            assert store.data_bytes - before <= most + 6 * ETCD_SLACK, in_flight
        expired += store.expired
    assert expired > 600


def test_concurrent_renewals_of_a_lock_that_is_about_to_expire_add_nothing() -> None:
    store = Store()
    store.run(put("lock", ttl=500))
    store.run(EtcdCommand.of(etcd.Grant(1, 1)))
    commands = [
        Transaction((Exists("lock"),), (Expire("lock", 500),)),
        Transaction((Absent("lock"),), (put("lock", ttl=500),)),
        EtcdCommand.of(etcd.KeepAlive(1)),
    ]
    forecast = Forecast(store)
    for index, command in enumerate(commands * 20, store.index + 1):
        assert forecast.growth_of(index, encoded(command)) == Growth(0, Purpose.LOCK)
        forecast.append(index, encoded(command))


def test_contenders_for_a_released_lock_are_charged_only_once() -> None:
    store = Store()
    store.run(put("lock", ttl=500))
    forecast = Forecast(store)
    forecast.append(2, encoded(Transaction((Exists("lock"),), (Delete("lock"),))))
    acquire = Transaction((Absent("lock"),), (put("lock", ttl=500),))
    for index in range(3, 30):
        forecast.append(index, encoded(acquire))
    assert forecast.size == 0


@pytest.mark.parametrize("keys", [4, 10])
def test_puts_count_as_new_only_if_too_many_keys_are_compared(keys) -> None:
    store = Store(Tuning(forecast_keys=10))
    for number in range(keys):
        store.run(etcd_put(b"k%d" % number))
    all_exist = [etcd.Compare(b"k", b"l", result="GREATER")] * 2
    insert = etcd_put(b"new", LARGE.encode(), compare=all_exist)
    assert store.growth(insert).size > len(LARGE)
    overwrite = etcd_put(b"k0", compare=all_exist)
    assert (store.growth(overwrite).size == 0) == (keys == 4)

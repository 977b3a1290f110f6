"""The estimate of a command's growth, compared with what applying it does."""

from __future__ import annotations

from random import Random

import pytest

from hraftd.kv.codec import encode_command
from hraftd.kv.commands import (
    Delete,
    Expire,
    Idempotent,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
)
from hraftd.kv.conditions import Absent, Exists
from hraftd.kv.declarations import needs_time
from hraftd.kv.etcd import requests as etcd
from hraftd.kv.etcd.commands import EtcdCommand
from hraftd.kv.growth import (
    MAX_EXPANSION,
    SMALL_BYTES,
    Purpose,
    growth_of,
)
from hraftd.kv.store import KeyValueStore
from tests.seeds import SEED

HOUR = 3_600_000
LARGE = "x" * (SMALL_BYTES + 1)

#: The numbers before an etcd value may gain digits, and ``etcd/created`` may appear.
ETCD_SLACK = 200


class Store(KeyValueStore):
    index = 0

    def run(self, command):
        self.index += 1
        self.apply(self.index, encoded(command))

    def growth(self, command):
        return growth_of(self, encoded(command))


def encoded(command):
    return encode_command(Timestamped(0, command) if needs_time(command) else command)


def put(key, value="v", ttl=None):
    return Set(((key, value),), ttl)


def etcd_put(key, value=b"v", *, lease=0, compare=()):
    request = etcd.Put(key, value, lease)
    if compare:
        request = etcd.Txn([*compare], [etcd.Operation(request_put=request)])
    return EtcdCommand.of(request)


def random_operation(rng):
    key, ttl = f"k{rng.randrange(20)}", rng.choice([None, HOUR])
    value = rng.choice("aé€") * rng.choice([0, 1, 50, 3000])
    return rng.choice(
        [put(key, value, ttl), SetKeepingTTL(key, value), Expire(key, ttl), Delete(key)]
    )


def random_command(rng):
    match rng.randrange(4):
        case 0:
            value = rng.choice([b"a", b"\xff"]) * rng.choice([0, 50, 3000])
            return etcd_put(b"k%d" % rng.randrange(20), value, lease=rng.randrange(3))
        case 1:
            keys = rng.sample(range(40), rng.randint(1, 5))
            pairs = tuple((f"k{key}", "v" * rng.randrange(99)) for key in keys)
            return Set(pairs, rng.choice([None, HOUR]))
        case _:
            branches = [(random_operation(rng),) for _ in range(2)]
            return Transaction((Exists(f"k{rng.randrange(20)}"),), *branches)


def test_no_command_adds_more_than_its_estimate() -> None:
    rng, store = Random(SEED), Store()
    for lease in 1, 2:
        store.run(EtcdCommand.of(etcd.Grant(lease, 3600)))
    for _ in range(2000):
        command = random_command(rng)
        estimate, before = store.growth(command).size, store.data_bytes
        store.run(command)
        added = store.data_bytes - before
        assert estimate <= MAX_EXPANSION * len(encoded(command))
        if isinstance(command, EtcdCommand):
            assert added <= estimate + ETCD_SLACK, command
        else:
            assert added <= estimate, command


def test_overwrite_of_the_same_size_adds_nothing() -> None:
    rng, store = Random(SEED), Store()
    store.run(EtcdCommand.of(etcd.Grant(1, 3600)))
    for _ in range(300):
        command = random_command(rng)
        if isinstance(command, EtcdCommand) and command.put.lease == 2:
            continue
        if not isinstance(command, Transaction):
            store.run(command)
            assert store.growth(command).size == 0, command


@pytest.mark.parametrize(
    ("command", "purpose"),
    [
        (Delete("old"), Purpose.DELETE),
        (put("held", ttl=HOUR), Purpose.LOCK),
        (Transaction((Absent("new"),), (put("new", ttl=HOUR),)), Purpose.LOCK),
        (etcd_put(b"new", lease=1, compare=[etcd.Compare(b"new")]), Purpose.LOCK),
        (EtcdCommand.of(etcd.Grant(2, 60)), Purpose.LOCK),
        (EtcdCommand.of(etcd.KeepAlive(1)), Purpose.LOCK),
        (Idempotent("used", put("new", LARGE)), Purpose.LOCK),
        (put("old", "longer"), Purpose.OVERWRITE),
        (put("large", LARGE), Purpose.OVERWRITE),
        (put("old", LARGE), Purpose.INSERT),
        (put("new"), Purpose.INSERT),
        # A cache must not use up the room for locks.
        (put("new", ttl=HOUR), Purpose.INSERT),
        (etcd_put(b"new", lease=1), Purpose.INSERT),
        (Transaction((Absent("new"),), (put("new", LARGE, HOUR),)), Purpose.INSERT),
        (
            Transaction((Exists("old"),), (Delete("old"),), (put("new"),)),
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


def test_waiter_that_takes_a_lock_adds_nothing() -> None:
    store, entry = Store(), "lock/waiting/0000000000000007-0123456789abcdef"
    store.run(put(entry, "host", HOUR))
    taking = Transaction(
        (Absent("lock"),),
        (put("lock", "host " + "0" * 32, HOUR), Delete(entry)),
        (put(entry, "host", HOUR),),
    )
    assert store.growth(taking) == (0, Purpose.LOCK)


@pytest.mark.parametrize("ttl", [None, HOUR])
def test_very_many_keys_count_as_new(ttl) -> None:
    store, command = Store(), Set(tuple((f"{n}", "") for n in range(10_001)), ttl)
    estimate = store.growth(command)
    store.run(command)
    assert store.data_bytes <= estimate.size <= 2 * store.data_bytes
    assert store.growth(command) == estimate

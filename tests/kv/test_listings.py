"""The pages at an index show the state at that index, whatever happens between them."""

from collections import Counter
from random import Random

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv import listings
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, DeletePrefix, Set, Timestamped, Transaction
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import DeleteRange, Grant, Put, Revoke
from hraftd.node.kv.listings import Listings
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.undo import Forgotten

NAMES = [f"{folder}/{number:02}" for folder in "abc" for number in range(12)]


class ListedStore:
    """A store that applies long commands in steps, and its listings."""

    def __init__(self, **limits):
        self.store = KeyValueStore(Tuning(**limits))
        self.applied = self.now = 0
        self.listings = Listings(self.store, lambda: self.applied)

    def applying(self, command):
        encoded = encode_command(Timestamped(self.now, command))
        if steps := self.store.apply_in_steps(self.applied + 1, encoded):
            yield from steps
        else:
            self.store.apply(self.applied + 1, encoded)
        self.applied += 1

    def apply(self, command):
        run_to_completion(self.applying(command))

    def install_snapshot(self):
        pieces = [*self.store.snapshot()]
        restoration = self.store.restore()
        for piece in pieces:
            restoration.add(piece)
        restoration.finish()

    def copy(self, prefix):
        """Copy the present state, which involves no undo log."""
        return [
            (key, record, self.store.ttl(key) is not None)
            for key, record in self.store.records(prefix, "")
        ]

    def page(self, *arguments):
        return run_to_completion(self.listings.page(*arguments))[0]


def random_write(rng):
    ttl = rng.choice([None, None, 30, 200])
    names = rng.choices(NAMES, k=rng.choice([1, 3, 25]))
    pairs = tuple((name, "v" * rng.randrange(9)) for name in names)
    return rng.choice([Set(pairs, ttl), Set(pairs, ttl), Delete(names[0])])


def random_command(rng):
    key = rng.choice(NAMES).encode()
    put = Put(key, b"v", rng.choice([0, 0, 7]))
    etcd = put, put, DeleteRange(key, b"c"), Grant(7, 1), Revoke(7)
    operations = tuple(random_write(rng) for _ in range(4))
    return rng.choice(
        [
            random_write(rng),
            random_write(rng),
            Transaction((), operations, ()),
            DeletePrefix(rng.choice(["a/", "b/0", "c/11"])),
            EtcdCommand.of(rng.choice(etcd)),
            None,
        ]
    )


def write_forever(node, rng):
    while True:
        node.now += rng.randrange(20)
        yield from node.applying(random_command(rng))
        if rng.random() < 0.005:
            node.install_snapshot()
        yield


def list_forever(node, rng, outcomes):
    while True:
        prefix = rng.choice(["", "a/", "b/0", "etcd/"])
        index, epoch = node.applied, node.store.history.epoch
        expected, found, more = node.copy(prefix), [], True
        node.store.history.complete_after(index)
        try:
            while more:
                yield
                after = found[-1][0] if found else ""
                # A page may be requested twice, or from another node.
                if rng.random() < 0.1:
                    yield from node.listings.page(index, prefix, after, 3)
                if rng.random() < 0.1:
                    node.listings._pins.clear()
                limit = rng.choice([1, 4, 100])
                page, ttls = yield from node.listings.page(index, prefix, after, limit)
                found += (
                    (*item, ttl is not None)
                    for item, ttl in zip(page.records, ttls, strict=True)
                )
                more = page.more
        except Forgotten:
            is_small = node.store.tuning.undo_bytes < Tuning().undo_bytes
            assert is_small or node.store.history.epoch != epoch
            outcomes["refused"] += 1
        else:
            assert found == expected
            outcomes["overtaken" if found != node.copy(prefix) else "current"] += 1


@pytest.mark.medium
@pytest.mark.parametrize("undo_bytes", [10_000, Tuning().undo_bytes])
@pytest.mark.parametrize("many_keys", [3, 5000])
def test_listings_show_one_state_however_they_interleave(undo_bytes, many_keys):
    node = ListedStore(
        undo_bytes=undo_bytes,
        many_keys=many_keys,
        leaf_keys=8,
        step_keys=4,
        keys_at_once=2,
        pinned_listings=2,
    )
    rng, outcomes = Random(undo_bytes + many_keys), Counter()
    readers = [list_forever(node, rng, outcomes) for _ in range(3)]
    tasks = [*readers, *[write_forever(node, rng)] * 3]
    for _ in range(15_000):
        next(rng.choice(tasks))
    assert outcomes["overtaken"] > 20
    assert outcomes["refused"] > 0


def filled(count, **limits):
    node = ListedStore(**limits)
    names = [f"p/{number:04}" for number in range(count)]
    node.apply(Set(tuple((name, "old") for name in names)))
    return node, names


def test_undo_log_only_has_to_cover_the_time_between_two_pages():
    node, names = filled(100, undo_bytes=2000)
    index = node.applied
    for after, name in zip(["", *names], names, strict=False):
        node.apply(Set(((names[-1], "new"), ("elsewhere", "x" * 1000))))
        [(key, found)] = node.page(index, "p/", after, 1).items
        assert (key, found.value) == (name, "old")
    with pytest.raises(Forgotten):
        node.page(index, "p/", "", 1)


def test_listing_examines_each_change_once(monkeypatch):
    node, names = filled(100)
    index, examined, add = node.applied, [], listings._Pin.add
    monkeypatch.setattr(
        listings._Pin,
        "add",
        lambda pin, some, deadlines: examined.extend(some) or add(pin, some, deadlines),
    )
    for after in names[:-1]:
        node.apply(Set(((names[-1], "new"),)))
        node.page(index, "p/", after, 1)
    assert len(examined) == len(names) - 1


def test_program_that_rewrites_each_listed_key_needs_no_room():
    node, names = filled(100, undo_bytes=1000, backlog_bytes=0)
    index = node.applied
    for after, name in zip(["", *names], names, strict=False):
        assert node.page(index, "p/", after, 1).keys == [name]
        node.apply(Set(((name, "new"),)))


@pytest.mark.parametrize("limits", [{"pinned_listings": 3}, {"backlog_bytes": 600}])
def test_abandoned_listings_are_bounded(limits):
    node, names = filled(5, **limits)
    for _ in range(20):
        node.apply(Set(((names[-1], "new"),)))
        node.page(node.applied - 1, "p/", "", 1)
    assert len(node.listings._pins) == 3


def test_replaced_key_keeps_its_deadline():
    node = ListedStore()
    node.apply(Set((("a", ""),), 5000))
    node.apply(Set((("b", ""),)))
    node.now = 2000
    node.apply(Delete("a"))
    node.apply(Set((("b", ""),), 9000))
    _, ttls = run_to_completion(node.listings.page(2, "", "", 9))
    assert ttls == [3.0, None]

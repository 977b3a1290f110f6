"""The pages at an index show the state at that index, whatever happens between them."""

from collections import Counter
from contextlib import nullcontext
from random import Random

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv import earlier_records
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    MarkedTransaction,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import DeleteRange, Grant, Put, Revoke
from hraftd.node.kv.listings import Listings
from hraftd.node.kv.records import Mark
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.undo import Forgotten
from tests.kv.stores import restore

NAMES = [f"{folder}/{number:02}" for folder in "abc" for number in range(12)]


class ListedStore:
    """A store that applies long commands in steps, and its listings."""

    def __init__(self, **limits):
        self.store = KeyValueStore(Tuning(**limits))
        self.applied = self.now = 0
        self.listings = Listings(self.store, lambda: self.applied)
        #: Every key that a command has set or removed, in order.
        self.changes = []

    def applying(self, command):
        encoded = encode_command(Timestamped(self.now, command))
        before = {*self.store.records("", "")}
        # The state does not show a key that a transaction sets and then deletes.
        if isinstance(command, Transaction):
            self.changes += (it.key for it in command.then if isinstance(it, Delete))
        if steps := self.store.apply_in_steps(self.applied + 1, encoded):
            yield from steps
        else:
            self.store.apply(self.applied + 1, encoded)
        self.changes += (key for key, _ in before ^ {*self.store.records("", "")})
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
            MarkedTransaction((), operations, (), rng.choice([*Mark])),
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
        moment = len(node.changes)
        try:
            while more:
                yield
                after = found[-1][0] if found else ""
                # A page may be requested twice, or from another node.
                if rng.random() < 0.1:
                    yield from node.listings.page(index, prefix, after, 3)
                if rng.random() < 0.1:
                    node.listings = Listings(node.store, lambda: node.applied)
                limit = rng.choice([1, 4, 100])
                page, ttls = yield from node.listings.page(index, prefix, after, limit)
                found += (
                    (*item, ttl is not None)
                    for item, ttl in zip(page.records, ttls, strict=True)
                )
                more = page.more
        except Forgotten:
            is_small = node.store.tuning.undo_bytes < Tuning().undo_bytes
            # A long command may have caused this before its changes became visible.
            refused_at = node.applied
            while node.applied == refused_at:
                yield
            has_changed = any(
                key.startswith(prefix) and key > after for key in node.changes[moment:]
            )
            assert (is_small and has_changed) or node.store.history.epoch != epoch
            outcomes["refused"] += 1
        else:
            assert found == expected
            outcomes["overtaken" if found != node.copy(prefix) else "current"] += 1


@pytest.mark.medium
@pytest.mark.parametrize(
    ("undo_bytes", "backlog_bytes"),
    [(4000, 1 << 20), (10_000, 1500), (Tuning().undo_bytes, 0)],
)
@pytest.mark.parametrize("many_keys", [3, 5000])
def test_listings_show_one_state_however_they_interleave(
    undo_bytes, backlog_bytes, many_keys
):
    node = ListedStore(
        undo_bytes=undo_bytes,
        backlog_bytes=backlog_bytes,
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
    node.listings = Listings(node.store, lambda: node.applied)
    with pytest.raises(Forgotten):
        node.page(index, "p/", "", 1000)


def rewrite(node, names, value="new"):
    node.apply(Set(tuple((name, value) for name in names)))


def overflow_undo_log(node):
    for _ in range(4):
        rewrite(node, ["elsewhere"], "x" * node.store.tuning.undo_bytes)


def values(node, index, prefix, after, limit=1000):
    return [found.value for _, found in node.page(index, prefix, after, limit).items]


def churn(node, folder):
    """Set and remove more keys than a node with ``SMALL`` limits can remember."""
    for number in range(20):
        rewrite(node, [f"{folder}{number}/{each}" for each in range(10)])
        node.apply(DeletePrefix(f"{folder}{number}/"))


SMALL = {"undo_bytes": 2000, "deletion_bytes": 500, "deletion_prefixes": 4}


@pytest.mark.parametrize(
    "write",
    [
        lambda node: rewrite(node, ["p", "p0", "p/0000", "p/0004"]),
        lambda node: node.apply(Delete("p/0004")),
        lambda node: rewrite(node, ["p/0003a"]),
        lambda node: churn(node, "other/"),
        lambda node: churn(node, "p/0001/"),
    ],
)
def test_unchanged_keys_are_listed_whatever_is_written_elsewhere(write):
    node, names = filled(10, **SMALL)
    index = node.applied
    write(node)
    overflow_undo_log(node)
    # Changes that the node still knows do no harm either.
    node.apply(Delete(names[5]))
    rewrite(node, [names[6], "p/new"])
    assert values(node, index, "p/", names[4]) == ["old"] * 5


@pytest.mark.parametrize(
    "writes",
    [
        [Set((("p/0005", "new"),))],
        [Delete("p/0005")],
        [Delete("p/0005"), Set((("p/0005", "new"),))],
        [DeletePrefix("p/")],
    ],
)
@pytest.mark.parametrize("later", [Delete("p/0005"), Set((("p/0005", ""),)), None])
@pytest.mark.parametrize("is_summarised", [False, True])
def test_forgotten_change_to_a_remaining_key_is_refused(writes, later, is_summarised):
    node, names = filled(10, **SMALL)
    index = node.applied
    for write in writes:
        node.apply(write)
    if is_summarised:
        churn(node, "other/")
    overflow_undo_log(node)
    node.apply(later)
    with pytest.raises(Forgotten):
        node.page(index, "p/", names[4], 1000)


def held(node):
    """Return how many earlier records a node holds for its listings."""
    earlier = node.listings._earlier
    return sum(len(it.versions) for it in (*earlier._recent, *earlier._pinned))


@pytest.mark.parametrize("order", [sorted, reversed])
def test_any_number_of_listings_examine_and_hold_each_change_once(monkeypatch, order):
    node, names = filled(100, many_keys=10, backlog_bytes=0, pinned_listings=2)
    indexes = []
    for name in names[:50]:
        indexes.append(node.applied)
        rewrite(node, [name])
    rewrite(node, names[50:])
    examined, size_of = [], earlier_records._size_of
    monkeypatch.setattr(
        earlier_records, "_size_of", lambda some: examined.extend(some) or size_of(some)
    )
    for after in names[49:99:10]:
        pages = [node.listings.page(it, "p/", after, 10) for it in order(indexes)]
        for page in pages:
            next(page, None)
            assert held(node) <= len(names)
        for page in pages:
            run_to_completion(page)
    # An older listing makes the node go back to the start of its undo log, once.
    assert len(names) <= len(examined) <= 2 * len(names)


def test_listing_that_needs_too_much_does_not_harm_a_modest_one():
    node, names = filled(100, undo_bytes=3000, backlog_bytes=3000)
    rewrite(node, ["q/1", "q/2"], "old")
    index = node.applied
    rewrite(node, ["q/2"])
    node.page(index, "q/", "", 1)
    for name in names[2:]:
        rewrite(node, [name])
        node.page(index, "p/", "", 1)
    with pytest.raises(Forgotten):
        node.page(index, "p/", "", 1000)
    assert values(node, index, "q/", "q/1") == ["old"]


def test_program_that_rewrites_each_listed_key_needs_no_room():
    node, names = filled(100, undo_bytes=1000, backlog_bytes=0)
    index = node.applied
    for after, name in zip(["", *names], names, strict=False):
        assert node.page(index, "p/", after, 1).keys == [name]
        node.apply(Set(((name, "new"),)))


@pytest.mark.parametrize("limits", [{"pinned_listings": 3}, {"backlog_bytes": 600}])
def test_abandoned_listings_are_bounded(limits):
    node, names = filled(5, undo_bytes=700, **limits)
    for _ in range(200):
        rewrite(node, names[-1:])
        node.page(node.applied - 1, "p/", "", 1)
    assert len(node.listings._earlier.pins) < 10
    assert held(node) < 10 or "pinned_listings" in limits


@pytest.mark.parametrize(("now", "left"), [(2000, 3.0), (6000, 0.0)])
def test_replaced_key_keeps_its_deadline(now, left):
    node = ListedStore()
    node.apply(Set((("a", ""),), 5000))
    node.apply(Set((("b", ""),)))
    node.now = now
    node.apply(Delete("a"))
    node.apply(Set((("b", ""),), 9000))
    _, ttls = run_to_completion(node.listings.page(2, "", "", 9))
    assert ttls == [left, None]


def test_first_listing_after_a_snapshot_knows_that_state_but_no_earlier_one():
    node = ListedStore()
    for name in "ab":
        node.apply(Set(((name, "v"),)))
    node.install_snapshot()
    assert [key for key, _ in node.page(node.applied, "", "", 9).items] == ["a", "b"]
    with pytest.raises(Forgotten):
        node.page(node.applied - 1, "", "", 9)


def push_out_slowly(node):
    """Overflow the undo log while other listings keep the node's records current."""
    for _ in range(5):
        rewrite(node, ["elsewhere"], "x" * (node.store.tuning.undo_bytes // 3))
        node.page(node.applied, "q/", "", 1)


@pytest.mark.parametrize("other", [None, "older", "long"])
def test_pin_serves_its_own_page_again_but_no_earlier_one(other):
    node, names = filled(10, undo_bytes=2000, pinned_listings=2)
    node.apply(None)
    index = node.applied
    node.page(index, "p/", names[4], 1)
    if other == "older":
        node.page(index - 1, "q/", "", 1)
    elif other == "long":
        for after in names[:5]:
            node.page(index, "p", after, 1)
    for name in names[2], names[7]:
        node.apply(Delete(name))
    rewrite(node, ["p/new"])
    push_out_slowly(node)
    with pytest.raises(Forgotten):
        node.page(index, "p/", "", 1000)
    assert values(node, index, "p/", names[4]) == ["old"] * 5


@pytest.mark.parametrize("undo_bytes", [2000, Tuning().undo_bytes])
@pytest.mark.parametrize("many_keys", [3, 5000])
def test_long_delete_ends_a_listing_only_if_it_is_forgotten(undo_bytes, many_keys):
    node, names = filled(100, many_keys=many_keys, **SMALL | {"undo_bytes": undo_bytes})
    node.apply(DeletePrefix("p/"))
    with pytest.raises(Forgotten) if undo_bytes == 2000 else nullcontext():
        assert node.page(node.applied - 1, "p/", "", 1000).keys == names


def pauses(node, index, prefix):
    return len([*node.listings.page(index, prefix, "", 1000)])


def test_page_pauses_for_many_changes_since_its_index_but_not_for_earlier_ones():
    node, names = filled(9, many_keys=3)
    rewrite(node, names)
    index = node.applied
    assert [pauses(node, index, "p/") for _ in range(2)] == [0, 0]
    rewrite(node, names)
    assert pauses(node, index, "q/") == 2
    rewrite(node, [f"q/{name}" for name in names])
    assert pauses(node, index, "q/") == 3


def test_page_leaves_out_skipped_keys_and_ends_if_the_state_is_replaced_meanwhile():
    node, names = filled(6)
    arguments = node.applied, "p/", "", 1000, {names[1]: names[3]}.get
    assert node.page(*arguments).keys == [names[0], *names[4:]]
    steps = node.listings.page(*arguments)
    next(steps)
    node.install_snapshot()
    with pytest.raises(Forgotten):
        next(steps)


def test_listing_after_a_snapshot_does_not_see_the_records_of_the_former_state():
    node, names = filled(2)
    pieces = [*node.store.snapshot()]
    rewrite(node, names[:1], "lost")
    rewrite(node, names[:1], "lost too")
    node.page(1, "p/", "", 9)
    restore(node.store, pieces)
    node.applied = 1
    node.apply(None)
    node.apply(Delete(names[1]))
    assert values(node, 2, "p/", "") == ["old", "old"]


@pytest.mark.parametrize(
    "write",
    [Set((("p/0000", "new"),)), Transaction((), (Delete("p/0000"), Delete("p/0001")))],
)
def test_listing_survives_any_write_that_it_remembers(write):
    node, _ = filled(2)
    node.apply(write)
    assert values(node, 1, "p/", "") == ["old"] * 2

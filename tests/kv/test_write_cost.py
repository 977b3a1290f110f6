"""The work that a write does depends on its own size, not on the size of the store."""

from typing import TYPE_CHECKING

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Expire,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Operation, Put, Txn
from hraftd.node.kv.store import KeyValueStore

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hraftd.node.kv.commands import Command
    from hraftd.node.kv.records import Leaf

STORED = [f"{number:04}" for number in range(2000)]

#: Keys from every part of the store.
SCATTERED = STORED[::40]


def pairs(keys: Iterable[str]) -> tuple[tuple[str, str], ...]:
    return tuple((key, "v") for key in keys)


def etcd_puts(keys: Iterable[str]) -> Command:
    puts = [Operation(request_put=Put(key.encode(), b"v")) for key in keys]
    return Timestamped(1, EtcdCommand.of(Txn(success=puts)))


WRITES: dict[str, Command] = {
    "set": Set(pairs(SCATTERED)),
    "set with a TTL": Timestamped(1, Set(pairs(SCATTERED), 5000)),
    "transaction": Transaction((), tuple(Set(pairs([key])) for key in SCATTERED)),
    "deletes": Transaction((), tuple(Delete(key) for key in SCATTERED)),
    "new TTLs": Timestamped(
        1, Transaction((), tuple(Expire(key, 5000) for key in SCATTERED))
    ),
    "prefix delete": DeletePrefix("100"),
    "etcd transaction": etcd_puts(SCATTERED),
}

READERS: dict[str, Callable[[KeyValueStore], object]] = {
    "alone": lambda _: None,
    "during a snapshot": KeyValueStore.snapshot,
    "during a long read": lambda store: store.etcd_state.freeze(),
}


def apply(store: KeyValueStore, index: int, command: Command) -> None:
    encoded = encode_command(command)
    if (steps := store.apply_in_steps(index, encoded)) is None:
        store.apply(index, encoded)
    else:
        run_to_completion(steps)


def leaves_of(store: KeyValueStore) -> dict[int, Leaf]:
    contents = store._contents
    ttl_table = contents.ttl_table
    maps = contents.records, ttl_table.deadlines, ttl_table._queue
    return {id(leaf): leaf for each in maps for leaf in each._leaves}


@pytest.mark.medium
@pytest.mark.parametrize("many_keys", [5, 5000], ids=["in steps", "at once"])
@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("write", WRITES)
def test_write_copies_and_frees_only_a_few_records_for_each_key(
    write: str, reader: str, many_keys: int
) -> None:
    store = KeyValueStore(Tuning(leaf_keys=50, many_keys=many_keys))
    apply(store, 1, Timestamped(1, Set(pairs(STORED), 1000)))
    for index, start in enumerate(range(0, len(STORED), 100), 2):
        apply(store, index, etcd_puts(STORED[start : start + 100]))
    while store.free_garbage():
        pass
    before, _reading = leaves_of(store), READERS[reader](store)

    apply(store, 100, WRITES[write])

    after = leaves_of(store)
    copied = sum(len(after[leaf_id]) for leaf_id in after.keys() - before.keys())
    # A key with a TTL has three records, and a leaf may be split.
    assert copied <= 4 * len(SCATTERED)
    # This allows two discarded items for each of those three records.
    assert sum(map(len, store._discarded)) <= 6 * len(SCATTERED)

"""The checksums that replicas compare."""

from random import Random
from zlib import crc32

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set, Timestamped
from hraftd.node.kv.records import OrderedRecords
from hraftd.node.kv.store import KeyValueStore


def change(records: OrderedRecords, rng: Random, times: int) -> None:
    for _ in range(times):
        key = f"é{rng.randrange(30)}"
        if rng.random() < 0.4:
            records.remove(key)
        else:
            records.put_all([key], [rng.randbytes(rng.randrange(12))])


@pytest.mark.parametrize("seed", range(20))
def test_sum_depends_only_on_the_items_when_the_copy_was_frozen(seed: int) -> None:
    rng = Random(seed)
    records = OrderedRecords(Tuning(leaf_keys=rng.choice((1, 3, 100))))
    change(records, rng, 40)
    items = records.items("", None)
    expected = sum(crc32(key.encode() + record) for key, record in items)
    changing = records.draft() if seed % 2 else records
    change(changing, rng, 5 * (seed % 2))
    total = 0
    for checksum in records.freeze().checksums():
        total += checksum
        change(changing, rng, 5)
    assert total == expected


def test_sum_is_the_one_that_other_releases_compute() -> None:
    store = KeyValueStore()
    store.apply(7, encode_command(Timestamped(5, Set((("a", "1"),), 1000))))
    record, deadline = (7).to_bytes(8) + b"1", (1005).to_bytes(8)
    assert sum(store.checksums()) == crc32(b"a" + record) + crc32(b"a" + deadline)

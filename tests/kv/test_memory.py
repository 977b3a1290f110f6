"""The store's memory follows the keys that it has now, whatever it had before."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.common.tuning import Tuning
from hraftd.kv.records import OrderedRecords
from tests.memory import reachable_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

TUNING = Tuning(leaf_keys=64, leaf_bytes=4096, sorted_leaves=2)
KEYS = 640


def delete(records: OrderedRecords, key: str) -> None:
    records.remove(key)


def delete_as_prefix(records: OrderedRecords, key: str) -> None:
    records.remove_batch(key)


def shorten(records: OrderedRecords, key: str) -> None:
    records.put_all([key], [b"done"])


@pytest.mark.parametrize("way", ["directly", "in a draft", "while frozen"])
@pytest.mark.parametrize("order", ["rising", "falling", "random"])
@pytest.mark.parametrize(
    ("finish", "record_bytes"),
    [(delete, 2), (delete, 1500), (delete_as_prefix, 2), (shorten, 3000)],
)
def test_map_is_about_as_large_as_a_new_one_with_the_same_keys(
    finish: Callable[[OrderedRecords, str], None],
    record_bytes: int,
    order: str,
    way: str,
) -> None:
    """Jobs are stored and then finished, but a few stay, with a short record."""
    keys = [f"{number:04}" for number in range(KEYS)]
    records = OrderedRecords(TUNING)
    records.put_all(keys, [bytes(record_bytes) for _ in keys])
    before = [*records.items("", None)]
    if order == "falling":
        keys.reverse()
    elif order == "random":
        Random(1).shuffle(keys)
    frozen = records.freeze() if way == "while frozen" else None
    changed = records.draft() if way == "in a draft" else records

    for key in keys:
        (finish if int(key) % 32 else shorten)(changed, key)

    if frozen is not None:
        assert [*frozen.drain()] == before
    if changed is not records:
        assert [*records.items("", None)] == before
        records.adopt(changed)
    left = [key for key, _ in before if finish is shorten or not int(key) % 32]
    new = OrderedRecords(TUNING)
    new.put_all(left, [b"done"] * len(left))
    assert [*records.items("", None)] == [*new.items("", None)]
    assert records.size == new.size
    assert reachable_bytes(records) < 1.5 * reachable_bytes(new)


def test_only_leaf_gives_up_its_table() -> None:
    records = OrderedRecords()
    keys = [str(number) for number in range(2000)]
    records.put_all(keys, [b""] * len(keys))
    for key in keys:
        records.remove(key)
    assert reachable_bytes(records) < 1.1 * reachable_bytes(OrderedRecords())


@pytest.mark.parametrize(
    "backlog", [*range(12), 16, 17, 21, 22, 32, 42, 43, 64, 65, 99]
)
def test_queue_of_a_steady_length_is_not_rebuilt_on_every_write(backlog: int) -> None:
    records, rounds = OrderedRecords(TUNING), 500
    replaced = 0
    for number in range(backlog + rounds):
        leaves = [*records._leaves]
        records.put_all([f"{number:04}"], [b""])
        records.remove(f"{number - backlog:04}")
        kept = {id(leaf) for leaf in leaves}
        replaced += sum(len(leaf) for leaf in records._leaves if id(leaf) not in kept)
    assert replaced <= 4 * (backlog + rounds)

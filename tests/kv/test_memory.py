"""The store's memory follows the keys that it has now, whatever it had before."""

import sys
from random import Random
from typing import TYPE_CHECKING

import msgspec
import pytest

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.records import OrderedRecords, extra_bytes_of
from hraftd.node.kv.state import ITEM_BYTES
from tests.tools.memory import reachable_bytes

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


@pytest.mark.medium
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


@pytest.mark.medium
def test_listed_map_stays_within_the_memory_that_the_quota_counts() -> None:
    """Leaves that have just been split have the largest tables for their keys."""
    records = OrderedRecords()
    keys = [f"key{number:09}" for number in range(DEFAULT_TUNING.leaf_keys + 101)]
    for some in (keys[:-100], keys[-100:]):
        records.put_all(some, [key.encode() for key in some])
        listed = sum(1 for _ in records.keys("", ""))
        assert reachable_bytes(records) <= records.size + listed * ITEM_BYTES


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


@pytest.mark.parametrize("prefix", ["", "etcd/key/"])
@pytest.mark.parametrize("text", ["k", "é", "я" * 99, "é€", "\U0001f600"])
@pytest.mark.parametrize("length", [0, 900])
def test_extra_bytes_are_what_python_needs(prefix: str, text: str, length: int) -> None:
    key = "".join([prefix, text, "k" * length, "/"])
    if not prefix:
        # As a listing does.
        msgspec.json.encode(key)
    measured = sys.getsizeof(key) - sys.getsizeof("k" * len(key))
    # The header's size depends on the version of Python.
    assert abs(extra_bytes_of([key]) - measured) <= 8


def test_extra_bytes_follow_every_kind_of_change() -> None:
    rng, records = Random(1), OrderedRecords(Tuning(leaf_keys=16, keys_at_once=4))
    names = sorted(f"{first}{n}" for first in "ké€\U0001f600" for n in range(50))
    assert records.append_all(names, [b"v"] * len(names))
    for _ in range(300):
        changed = records.draft() if rng.random() < 0.3 else records
        keys = rng.sample(names, rng.choice([1, 40]))
        match rng.randrange(4):
            case 0:
                changed.put_all(keys, [b"v"] * len(keys))
            case 1:
                changed.update(dict.fromkeys(keys, b"v"))
            case 2:
                changed.remove_all(keys)
            case 3:
                changed.remove_batch(keys[0][:2])
        if changed is not records and rng.random() < 0.5:
            records.adopt(changed)
        assert records.extra_bytes == extra_bytes_of(records.keys("", ""))
    records.release()
    assert records.extra_bytes == 0

"""Replaced records are held in small segments, and old ones only while pinned."""

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import Tuning
from hraftd.node.kv.earlier_records import EarlierRecords, Pin
from hraftd.node.kv.records import record_of
from hraftd.node.kv.state import ITEM_BYTES
from hraftd.node.kv.undo import Replaced

RECORD = record_of(1, "old")

#: The size of a record with a key of two letters.
SIZE = ITEM_BYTES + 2 + len(RECORD)


def replaced(keys, **limits):
    """Return the records of keys that were set at index 1 and replaced in turn."""
    earlier = EarlierRecords(Tuning(**limits), 1)
    for index, key in enumerate(keys, 2):
        entry = Replaced(index, {key: RECORD}, {}, 0)
        run_to_completion(earlier.update([entry], index, 0))
    return earlier


def release(earlier, *prefixes):
    """Pin some prefixes, and let the undo log drop everything; return the pauses."""
    earlier.pins = [Pin(1, prefix, "", 1) for prefix in prefixes]
    return len([*earlier.update([], earlier.end, earlier.end)])


@pytest.mark.parametrize("limit", [{"many_keys": 2}, {"undo_bytes": 16 * 2 * SIZE}])
@pytest.mark.parametrize(("index", "lengths"), [(1, [2, 2, 1]), (3, [2, 1])])
def test_listing_reads_only_the_small_segments_after_its_index(limit, index, lengths):
    earlier = replaced(["a1", "a2", "a3", "a4", "a5"], **limit)
    runs = earlier.versions(Pin(index, "", "", index))
    assert [len([*run]) for run in runs] == lengths


@pytest.mark.parametrize(("count", "pauses"), [(2, 0), (3, 1), (6, 2)])
def test_sifting_for_a_pin_pauses_after_many_keys(count, pauses):
    earlier = replaced([f"a{number}" for number in range(count)], many_keys=3)
    assert release(earlier, "a") == pauses
    assert earlier.start == earlier.end


@pytest.mark.parametrize(
    ("backlog_bytes", "kept"), [(6 * SIZE, "ab"), (6 * SIZE - 1, "b"), (SIZE, "")]
)
def test_pins_that_need_most_are_dropped_until_the_rest_fit(backlog_bytes, kept):
    keys = "a1", "a2", "a3", "a4", "b1", "b2"
    earlier = replaced(keys, backlog_bytes=backlog_bytes)
    release(earlier, "a", "b")
    assert "".join(pin.prefix for pin in earlier.pins) == kept

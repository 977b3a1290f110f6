"""Removals are remembered exactly while they fit, and by their prefixes afterwards."""

from sys import getsizeof

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.removals import Removals

KEYS = ["m/1", "m/3"]

#: Exactly these keys fit, and one prefix stands for all earlier keys.
SMALL = Tuning(deletion_bytes=sum(map(getsizeof, KEYS)), deletion_prefixes=1)


@pytest.mark.parametrize(
    ("prefix", "after", "first_index", "expected"),
    [
        ("m", "", 6, True),
        ("m/2", "", 6, True),
        ("m", "m/9", 6, True),
        ("m", "", 7, False),
        ("a", "", 6, False),
        ("", "n", 6, False),
    ],
)
def test_summary_casts_doubt_on_all_keys_with_its_prefix(
    prefix, after, first_index, expected
):
    removals = Removals(SMALL)
    removals.add(KEYS, 5)
    removals.add(["m/4"], 6)
    assert removals.may_include(prefix, after, range(first_index, 9)) == expected


@pytest.mark.parametrize("earlier", [["m/2"], ["m/2", *KEYS]])
def test_reset_forgets_all_removals_and_frees_their_room(earlier):
    removals = Removals(SMALL)
    removals.add(earlier, 5)
    removals.forget()
    removals.add(KEYS, 6)
    assert not removals.may_include("m/2", "", range(9))


def test_summarised_keys_are_not_kept():
    removals = Removals(SMALL)
    for index in range(100):
        removals.add([f"m/{index}"], index)
    assert len(removals._recent) <= len(KEYS)

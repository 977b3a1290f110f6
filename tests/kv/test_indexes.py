"""The index from which a cluster continues after a recovery or a restore."""

import re
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hraftd.node.kv.indexes import (
    MAY_BE_LOST,
    BumpTooLarge,
    continue_index,
    index_warnings,
    seconds_ahead,
    timed_bump,
)
from tests.kv.backups import NOW

#: An index that 0.4.0 assigned in a recovery a day ago.
SIXTEEN_DIGITS = int((NOW - 86_400) * 10**6)


@pytest.mark.medium
@given(
    first=st.sampled_from([1, 5 * 10**9, SIXTEEN_DIGITS]),
    lives=st.lists(
        # The rate stays below the clock's 100,000 counts a second.
        st.tuples(st.integers(1, 10**7), st.integers(0, 99_000), st.integers(0, 99)),
        max_size=20,
    ),
)
def test_no_index_is_repeated_whichever_copy_replaces_a_lost_cluster(
    first: int, lives: list[tuple[int, int, int]]
) -> None:
    """Each cluster lives for some seconds at some rate, and a copy of it is kept."""
    now, index, copies = NOW, continue_index(first, NOW), [first]
    for seconds, entries_per_second, choice in lives:
        now += seconds
        seen = index + seconds * entries_per_second
        copies.append((index + seen) // 2)
        index = continue_index(copies[choice % len(copies)], now)
        assert index > seen
        assert index < 2**53, "JavaScript and jq can still read it exactly"


@pytest.mark.medium
@given(now=st.floats(NOW, 2 * NOW))
def test_second_recovery_within_one_count_of_the_clock_warns(now: float) -> None:
    first = continue_index(1, now)
    assert continue_index(first, now) == first + MAY_BE_LOST
    assert "the clock is behind" in index_warnings(first, now)[0]


def test_indexes_have_at_most_14_digits_for_decades() -> None:
    assert continue_index(1, datetime(2057, 1, 1, tzinfo=UTC).timestamp()) < 10**14


@pytest.mark.medium
@given(known=st.integers(0, 10**17), now=st.floats(0, 2 * NOW))
def test_index_rises_whatever_the_clock_says(known: int, now: float) -> None:
    index = continue_index(known, now)
    assert index > known
    # The margin allows for rounding errors.
    if seconds_ahead(known, now) > 0.001:
        assert index == known + MAY_BE_LOST


@pytest.mark.medium
@given(
    known=st.integers(0, 2 * 10**15),
    now=st.floats(0, 2 * NOW),
    bump=st.integers(0, 2 * 10**15),
)
def test_bump_only_ever_raises_the_index(known: int, now: float, bump: int) -> None:
    index = continue_index(known, now, bump)
    assert index >= known + bump
    assert index >= continue_index(known, now)


@pytest.mark.parametrize("known", [1, SIXTEEN_DIGITS])
def test_bump_leaves_room_for_indexes_that_javascript_can_read(known: int) -> None:
    # JavaScript reads integers exactly up to 2**53, and half of them must remain.
    assert continue_index(known, NOW, 2**52 - known) == 2**52
    with pytest.raises(BumpTooLarge):
        continue_index(known, NOW, 2**52 - known + 1)


# At NOW, the clock stands for an index of about 3 * 10**12. If it is behind, the index
# rises by 10**9 even without a bump. Lua rounds indexes from 10**14 on.
@pytest.mark.parametrize(
    ("known", "bump", "expected"),
    [
        (1, 0, []),
        (1, 10**9, []),
        (SIXTEEN_DIGITS, 0, []),
        (10**13, 0, ["clock is behind"]),
        (10**13, 5, ["clock is behind"]),
        (10**13, 10**10, ["clock is behind", "ahead of the clock"]),
        (1, 10**13, ["ahead of the clock"]),
        (1, 10**14, ["ahead of the clock", "Lua"]),
        (SIXTEEN_DIGITS, 10**14, ["ahead of the clock"]),
    ],
)
def test_warnings(known: int, bump: int, expected: list[str]) -> None:
    warnings = index_warnings(known, NOW, bump)
    assert all(part in text for part, text in zip(expected, warnings, strict=True))


def test_advised_bump_puts_an_older_backup_above_the_bumped_cluster() -> None:
    bumped, older = continue_index(500, NOW, 10**13), 100
    [warning] = index_warnings(500, NOW, 10**13)
    [minuend] = re.findall(r"N is (\d+) minus its index", warning)
    assert continue_index(older, NOW, int(minuend) - older) >= bumped + MAY_BE_LOST


# At NOW, the two clocks read 3,153,600,000,000 and 1,798,761,600,000,000.
@pytest.mark.parametrize(
    ("known", "bump", "now", "start"),
    [
        (6, 10**9, NOW, 3_153_600_000_000),
        (6, 10**13, NOW, 11_576_800_000_003),
        (6, 5, 1000.001, 1_000_000_006),
        (10**13, 10**10, NOW, 10_010_000_000_000),
        (SIXTEEN_DIGITS, 10**9, NOW, 1_798_761_600_000_000),
        (6, 2**52 - 6, NOW, 2**52),
    ],
)
def test_jump_after_an_import_is_the_same_in_every_release(
    known: int, bump: int, now: float, start: int
) -> None:
    """Each member computes it, so a change would make replicas differ."""
    assert continue_index(known, now, timed_bump(known, now, bump)) == start

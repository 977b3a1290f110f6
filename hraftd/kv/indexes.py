"""
Where the indexes that clients see continue after a recovery or a restore.

Clients use indexes as fencing tokens, so an index must never decrease or be used twice.
But the data that survives a disaster does not show how far the lost cluster had got.
Adding a fixed number is not enough, because the same copy may have been used before,
with the same addition. Only the wall clock is sure to have advanced since then, so
indexes continue from the time of day.

The clock counts tens of microseconds since 2026. No cluster appends 100,000 entries a
second, so its index never catches up with the clock. The count stays below 10**14 until
2057, which matters because Lua's JSON library keeps only 14 digits.

Recoveries by hraftd 0.4.0 counted microseconds since 1970, which gives 16 digits. A
cluster with such indexes cannot go back, so it stays on that clock.
"""

from __future__ import annotations

from typing import NamedTuple

#: An upper bound on the entries that clients may have seen but that no backup or node
#: has: half a day's worth under full load. It is used only if the clock is behind.
MAY_BE_LOST = 1_000_000_000


class _IndexClock(NamedTuple):
    #: When the count was 0, in seconds since the Unix epoch.
    epoch: int
    per_second: int


_SINCE_2026 = _IndexClock(epoch=1_767_225_600, per_second=100_000)
_SINCE_1970 = _IndexClock(epoch=0, per_second=1_000_000)


def _clock_for(index: int) -> _IndexClock:
    return _SINCE_1970 if index >= 10**15 else _SINCE_2026


def seconds_ahead(index: int, now: float) -> float:
    """
    Return how long the clock needs to reach an index; negative if it has passed it.

    :param now: the time of day, in seconds since the Unix epoch.
    """
    clock = _clock_for(index)
    return index / clock.per_second - (now - clock.epoch)


def continue_index(known: int, now: float) -> int:
    """
    Return an index that is higher than any that clients may have seen.

    :param known: the highest index in the surviving data.
    :param now: the time of day, in seconds since the Unix epoch.
    """
    clock = _clock_for(known)
    by_clock = int((now - clock.epoch) * clock.per_second)
    return by_clock if by_clock > known else known + MAY_BE_LOST

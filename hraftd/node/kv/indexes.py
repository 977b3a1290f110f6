"""
How clients' indexes relate to the log, and continue after a recovery or a restore.

Clients use indexes as fencing tokens, so an index must never decrease or be used twice.
But the data that survives a disaster does not show how far the lost cluster had got.
Adding a fixed number is not enough, because the same copy may have been used before,
with the same addition. Only the wall clock is sure to have advanced since then, so
indexes continue from the time of day.

The clock counts tens of microseconds since 2026. No cluster uses up 100,000 indexes a
second, so its index never catches up with the clock. The count stays below 10**14 until
2057, which matters because Lua's JSON library keeps only 14 digits.

Recoveries by hraftd 0.4.0 counted microseconds since 1970, which gives 16 digits. A
cluster with such indexes cannot go back, so it stays on that clock.

If indexes have got ahead of the clock, only the operator can know how far. The operator
then states a *bump*: the least that the index must rise by.

After an import, every member computes the jump by itself. So the results of
:func:`continue_index` and :func:`timed_bump` must never change.
"""

from __future__ import annotations

from typing import NamedTuple

#: An upper bound on the entries that clients may have seen but that no backup or node
#: has: half a day's worth under full load. It is used only if the clock is behind.
MAY_BE_LOST = 1_000_000_000

#: The highest index that a bump may lead to. JavaScript and jq read integers exactly up
#: to 2**53, so this leaves the cluster as many indexes again.
MAX_BUMPED_INDEX = 2**52

#: The lowest index that Lua's JSON library rounds.
_TOO_LONG_FOR_LUA = 10**14

_OWN_OPTION = "--bump-index"
_SNAPSHOT_REVISION = "revision in etcdutl snapshot status"


class IndexConverter:
    """
    Converts between log indexes and the indexes that clients see.

    Restores (:mod:`hraftd.node.kv.staged_backup`) and batches of etcd's writes
    (:mod:`hraftd.node.kv.etcd.batches`) put the latter ever further ahead. So a result
    is exact only for the last applied entry and the start of the next. A copy keeps
    converting as of the moment when it was made.
    """

    def __init__(self) -> None:
        self._offset = 0

    def set_offsets(self, by_restores: int, by_batches: int) -> None:
        self._offset = by_restores + by_batches

    def client_index(self, log_index: int) -> int:
        """Convert a log index; too high for earlier entries, and too low for later."""
        return log_index + self._offset

    def log_index(self, client_index: int) -> int:
        """Do the reverse of :meth:`client_index`."""
        return client_index - self._offset


class BumpTooLarge(ValueError):
    """A bump would raise the index beyond what clients can hold."""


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


def _count(known: int, now: float) -> int:
    """Convert the time of day to an index, on the clock that ``known`` belongs to."""
    clock = _clock_for(known)
    return int((now - clock.epoch) * clock.per_second)


def continue_index(known: int, now: float, bump: int = 0) -> int:
    """
    Return an index that is higher than any that clients may have seen.

    :param known: the highest index in the surviving data.
    :param now: the time of day, in seconds since the Unix epoch.
    :param bump: the least that the index must rise by.
    :raises BumpTooLarge: if the bump leads beyond :data:`MAX_BUMPED_INDEX`.
    """
    if bump and known + bump > MAX_BUMPED_INDEX:
        raise BumpTooLarge(
            f"cannot raise the index {known} by {bump}: clients such as JavaScript "
            f"programs need it to stay at or below {MAX_BUMPED_INDEX}; nothing was "
            "changed"
        )
    by_clock = _count(known, now)
    return max(by_clock if by_clock > known else known + MAY_BE_LOST, known + bump)


def timed_bump(known: int, now: float, bump: int) -> int:
    """
    Enlarge a bump, so that a later use of the same data and bump ends higher.

    The addition grows at half of the clock's speed. That still outruns a cluster, and
    lets the clock take over once it has passed the data by twice the bump.
    """
    addition = max(_count(known, now) - known, 0) // 2
    return max(bump, min(bump + addition, MAX_BUMPED_INDEX - known))


def index_warnings(
    known: int, now: float, bump: int = 0, option: str = _OWN_OPTION
) -> list[str]:
    """
    Return what the operator must know about the result of :func:`continue_index`.

    :param option: how the operator asks for a bump.
    """
    index = continue_index(known, now, bump)
    unbumped = continue_index(known, now)
    warnings = []
    in_api = " (bump_index in the API)" if option == _OWN_OPTION else ""
    if _count(known, now) <= known:
        warnings.append(
            "the clock is behind the indexes in this data, so they rise by only "
            f"{index - known}, from {known} to {index}. If this data is an old copy, "
            "or was restored or recovered before, fencing tokens may repeat. If "
            f"clients may have seen a higher index, do this with {option} N{in_api}, "
            f"where {known} + N is above any that they have seen"
        )
    if index > unbumped:
        own_index = "index" if option == _OWN_OPTION else _SNAPSHOT_REVISION
        warnings.append(
            f"the bump puts the indexes ahead of the clock, at {index}. Older backups "
            "and copies do not show this, so take a new backup. To restore or recover "
            f"an older one, use {option} N, where N is {index + MAY_BE_LOST} minus its "
            f"{own_index}; that allows for a billion more writes"
        )
    if unbumped < _TOO_LONG_FOR_LUA <= index:
        warnings.append(
            "the bump gives the indexes more than 14 digits, which Lua programs such "
            "as APISIX cannot read exactly"
        )
    return warnings

"""
Divides a semaphore's free slots among its waiters, in the order of the queue.

Each waiter in turn gets a free slot below its limit, if one remains. So a waiter that
takes its slot at once leaves one for everyone ahead of it who can use one.

Every client works this out for itself. A waiter's key determines which slot it prefers,
so clients agree on most slots even if they have read them at different times.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING
from zlib import crc32

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


def allot(free: Iterable[int], limits: Mapping[str, int]) -> dict[str, int]:
    """
    Return the slot of each waiter that gets one.

    :param free: the numbers of the free slots.
    :param limits: the limit of each waiter, by the key of its queue entry.
    """
    remaining = sorted(free)
    allotted = {}
    for key, limit in sorted(limits.items()):
        if usable := bisect_left(remaining, limit):
            preferred = crc32(key.encode()) % limit
            allotted[key] = remaining.pop(bisect_left(remaining, preferred) % usable)
    return allotted

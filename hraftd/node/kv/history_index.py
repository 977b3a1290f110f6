"""
Finds the changes to a prefix in the history, without examining the others.

After a failover, hundreds of watchers resume far back in the history, and most have
missed little or nothing. So the first reader of a long stretch of the history sorts its
keys, and all later readers search them. Writes pay nothing for this.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from operator import attrgetter

from attrs import define, field, frozen

_START = attrgetter("start")
_END = attrgetter("end")


@frozen
class Segment:
    """The keys of consecutive changes, sorted."""

    #: The position of the first change, and that which follows the last.
    start: int
    end: int
    _keys: tuple[str, ...]
    #: For each key, how far its change is from :attr:`start`.
    _offsets: array[int]

    def find(self, prefix: str, first: int) -> list[int] | None:
        """
        Return the positions of the changes to a prefix, from ``first`` on, in order.

        :return: ``None`` if there are so many that a scan is quicker.
        """
        keys = self._keys
        length = len(prefix)
        low = bisect_left(keys, prefix)
        if low == len(keys) or not keys[low].startswith(prefix):
            return []
        high = bisect_right(keys, prefix, low, key=lambda key: key[:length])
        if high - low > len(keys) // 4:
            return None
        positions = sorted(self.start + offset for offset in self._offsets[low:high])
        return positions[bisect_left(positions, first) :]


@define(eq=False)
class HistoryIndex:
    """The segments of a history that have been sorted. They never overlap."""

    _segments: list[Segment] = field(factory=list)

    def next_segment(self, position: int) -> Segment | None:
        """Return the segment that contains a position, or else the next one."""
        number = bisect_right(self._segments, position, key=_END)
        return self._segments[number] if number < len(self._segments) else None

    def add(self, start: int, keys: list[str]) -> Segment:
        """Add a segment, given the keys of its changes in order."""
        offsets = array("L", sorted(range(len(keys)), key=keys.__getitem__))
        in_order = tuple(map(keys.__getitem__, offsets))
        segment = Segment(start, start + len(keys), in_order, offsets)
        self._segments.insert(bisect_left(self._segments, start, key=_START), segment)
        return segment

    def drop_before(self, position: int) -> None:
        """Discard the segments that end before a position."""
        del self._segments[: bisect_right(self._segments, position, key=_END)]

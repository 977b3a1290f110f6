"""
The records of the :mod:`~hraftd.node.kv.undo` log, sorted by key for listings.

All listings on a node share one index, so each change is examined and held once,
however many listings there are. It is built when a page needs it: writes pay nothing.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import batched
from operator import itemgetter
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.node.kv.records import index_in
from hraftd.node.kv.state import ITEM_BYTES

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.undo import Replaced

#: A key, the index at which a record of it was replaced, that record, and its deadline.
type Version = tuple[str, int, bytes, bytes | None]

_KEY = itemgetter(0)


@frozen
class Pin:
    """Where an unfinished listing has got to, and which records it still needs."""

    index: int
    prefix: str
    after: str
    #: The index after which the listing knows every change to its remaining keys. It is
    #: later than ``index`` if the node has forgotten some changes since then.
    known: int


def _size_of(versions: Sequence[Version]) -> int:
    return sum(ITEM_BYTES + len(key) + len(record) for key, _, record, _ in versions)


@define(eq=False)
class _Segment:
    """Sorted versions, few enough to examine in one step."""

    versions: list[Version] = field(factory=list)
    size: int = 0
    #: The latest index at which any of them was replaced.
    last: int = 0

    def positions(self, pin: Pin) -> range:
        """Return the positions of a listing's remaining keys."""
        length = len(pin.prefix)
        start = bisect_left(self.versions, max(pin.prefix, pin.after + "\0"), key=_KEY)
        end = bisect_right(self.versions, pin.prefix, key=lambda it: it[0][:length])
        return range(start, end)

    def needed_by(self, pin: Pin) -> list[Version]:
        remaining = map(self.versions.__getitem__, self.positions(pin))
        return [it for it in remaining if index_in(it[2]) <= pin.known < it[1]]


class EarlierRecords:
    """
    The records that were replaced between two indexes, and older ones that are pinned.

    Nothing else may use them until an :meth:`update` has finished.

    :ivar start: the index after which no replaced record is missing.
    :ivar end: the index up to which none is missing.
    :ivar pins: the unfinished listings, the least recently used first.
    """

    def __init__(self, tuning: Tuning, start: int) -> None:
        self._tuning = tuning
        self.start = self.end = start
        self.pins: list[Pin] = []
        #: What the undo log still has, in its order, and what is left for the pins.
        self._recent: list[_Segment] = []
        self._pinned: list[_Segment] = []

    def versions(self, pin: Pin) -> list[Iterator[Version]]:
        """Return sorted runs that include all versions that a listing needs."""
        return [
            map(segment.versions.__getitem__, segment.positions(pin))
            for segment in (*self._pinned, *self._recent)
            if segment.last > pin.index
        ]

    def update(
        self, entries: Iterable[Replaced], end: int, dropped: int
    ) -> Generator[None]:
        """
        Add the undo log's entries after :attr:`end`, up to a new end.

        :param dropped: the index up to which the undo log has dropped its entries.
        """
        yield from self._release(dropped)
        versions = (
            (key, entry.index, record, entry.deadlines.get(key))
            for entry in entries
            for key, record in entry.records.items()
        )
        step = self._tuning.many_keys
        for number, some in enumerate(batched(versions, step, strict=False)):
            if number:
                yield
            self._append(self._recent, some)
        self.end = end

    def _append(self, segments: list[_Segment], versions: Sequence[Version]) -> None:
        """Add versions to the last segment, or to a new one if that is full."""
        tuning = self._tuning
        # A segment is released as a whole, so it may hold only a part of the undo log.
        if (
            not segments
            or len(segments[-1].versions) >= tuning.many_keys
            or segments[-1].size >= tuning.undo_bytes // 16
        ):
            segments.append(_Segment())
        segment = segments[-1]
        segment.versions += versions
        segment.versions.sort()
        segment.size += _size_of(versions)
        segment.last = max(segment.last, *(it[1] for it in versions))

    def _release(self, dropped: int) -> Generator[None]:
        """
        Of what the undo log has dropped up to an index, keep only what is pinned.

        If that is too much, the listings that need the most lose their pins.
        """
        released = [it for it in self._recent if it.last <= dropped]
        del self._recent[: len(released)]
        if released:
            self.start = max(self.start, released[-1].last)
            yield from self._keep_pinned(released)
        # With a margin, so that the next page does not have to sift everything again.
        limit = self._tuning.backlog_bytes
        while sum(it.size for it in self._pinned) > limit:
            segments, self._pinned = self._pinned, []
            needs = yield from self._keep_pinned(segments)
            limit = self._tuning.backlog_bytes * 7 // 8
            if sum(it.size for it in self._pinned) > limit:
                most = max(needs.values())
                self.pins = [pin for pin in self.pins if needs[pin] <= most // 2]

    def _keep_pinned(
        self, segments: list[_Segment]
    ) -> Generator[None, None, dict[Pin, int]]:
        """Keep what the pins need of some segments; return the bytes for each pin."""
        needs = dict.fromkeys(self.pins, 0)
        work = 0
        while segments:
            segment = segments.pop()
            kept: set[Version] = set()
            for pin in needs:
                needed = segment.needed_by(pin)
                needs[pin] += _size_of(needed)
                kept.update(needed)
                work += 1 + len(segment.positions(pin))
                if work > self._tuning.many_keys:
                    work = 0
                    yield
            if kept:
                self._append(self._pinned, [*kept])
        return needs

"""
Pages of keys as they were at an earlier index, so that a listing shows one state.

Each record carries the index at which it was set. The state at an index therefore
consists of the records that are no newer than that: those that are still in the store,
and those that have been replaced since (:mod:`hraftd.node.kv.earlier_records`).

The undo log is bounded, and writes to any key push the oldest changes out of it. A page
is refused only if one of those changes concerns the listing's remaining keys, which
shows as a record from that time, or as a removal (:mod:`hraftd.node.kv.removals`). So
any node can list unchanged keys, whatever is written elsewhere.

A listing whose keys do change leaves a *pin* from one page to the next, which keeps the
records that it needs. The undo log then only has to cover the time between two pages.
"""

from __future__ import annotations

from contextlib import suppress
from heapq import merge
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING

from hraftd.node.kv.earlier_records import EarlierRecords, Pin
from hraftd.node.kv.records import Listing, index_in
from hraftd.node.kv.undo import Forgotten

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hraftd.node.kv.earlier_records import Version
    from hraftd.node.kv.store import KeyValueStore

#: Stands for the index at which a record that is still in the store was replaced.
_NEVER = 1 << 64

#: For a key that a page must leave out, returns the key after which to continue.
type Skip = Callable[[str], str | None] | None


class Listings:
    """Reads the later pages of listings."""

    def __init__(self, store: KeyValueStore, applied: Callable[[], int]) -> None:
        """:param applied: returns the index of the store's state."""
        self._store = store
        self._applied = applied
        self._earlier = EarlierRecords(store.tuning, 0)
        #: The history's epoch that those belong to. A snapshot or a restore ends it.
        self._epoch: int | None = None
        #: Their unfinished update. Each waiting page takes its turn at a step.
        self._update: Generator[None] | None = None

    def page(
        self, index: int, prefix: str, after: str, limit: int, skip: Skip = None
    ) -> Generator[None, None, tuple[Listing, list[float | None]]]:
        """
        Read a page as ``KeyValueStore.page`` did at an index that has been applied.

        The store may change between the steps.

        :return: the page, and the seconds that each key has left, if it has a TTL. A
            key that has since changed keeps the deadline that it had until then.
        :raises Forgotten: if this node no longer knows that state.
        """
        epoch = self._store.history.epoch
        found: list[Version] = []
        ttls: list[float | None] = []
        position: str | None = after
        while position is not None:
            yield from self._catch_up(index, epoch)
            pin = self._pin(index, prefix, position)
            position = self._find(pin, found, limit + 1, skip)
            ttls += self._ttls(found[len(ttls) :])
            if position is not None:
                yield
        records = [(key, record) for key, _, record, _ in found]
        listing = Listing.of(records, limit, self._store.tuning.listing_bytes)
        self._move_pin(index, prefix, after, keep=listing.more)
        return listing, ttls[: len(listing.records)]

    def _catch_up(self, index: int, epoch: int) -> Generator[None]:
        """Index what the store has replaced, up to its state after the last step."""
        history = self._store.history
        while True:
            # After a reset, this establishes from which index the changes are known.
            history.complete_after(self._applied())
            if epoch != history.epoch or index < history.start:
                raise Forgotten
            self._update = self._update or self._begin_update(index)
            if self._update is None:
                return
            try:
                next(self._update)
            except StopIteration:
                self._update = None
            else:
                yield

    def _begin_update(self, index: int) -> Generator[None] | None:
        """Return the work that a page at an index has to wait for, if there is any."""
        store = self._store
        dropped = store.undo.complete_after()
        if self._epoch != store.history.epoch or self._earlier.end < dropped:
            self._epoch = store.history.epoch
            self._earlier = EarlierRecords(store.tuning, max(index, dropped))
        elif self._earlier.start > max(index, dropped):
            # Go back all the way, so that a still older listing does not repeat this.
            pins = self._earlier.pins
            self._earlier = EarlierRecords(store.tuning, dropped)
            self._earlier.pins = pins
        applied = self._applied()
        if self._earlier.end >= applied:
            return None
        # A long command saves its records before it has been applied.
        entries = store.undo.entries_between(self._earlier.end, applied)
        return self._earlier.update(entries, applied, dropped)

    def _closest_pin(self, index: int, prefix: str, after: str) -> Pin | None:
        """Return the pin of a listing that has got closest to a key."""
        usable = (
            pin
            for pin in self._earlier.pins
            if (pin.index, pin.prefix) == (index, prefix) and pin.after <= after
        )
        return max(usable, key=attrgetter("after"), default=None)

    def _pin(self, index: int, prefix: str, after: str) -> Pin:
        """
        Return a new pin for the keys after a key.

        :raises Forgotten: if one of them may have been removed by a forgotten change.
        """
        known = max(index, self._earlier.start)
        closest = self._closest_pin(index, prefix, after)
        if closest is not None:
            return Pin(index, prefix, after, min(closest.known, known))
        forgotten = range(index + 1, known + 1)
        removals = self._store.history.removals
        if forgotten and removals.may_include(prefix, after, forgotten):
            raise Forgotten
        return Pin(index, prefix, after, known)

    def _move_pin(self, index: int, prefix: str, after: str, *, keep: bool) -> None:
        """Move a listing's pin to the start of its latest page, or remove it."""
        pins = self._earlier.pins
        closest = self._closest_pin(index, prefix, after)
        if keep:
            # A page that took several steps has only been verified piece by piece.
            with suppress(Forgotten):
                pins.append(self._pin(index, prefix, after))
        if closest is not None:
            pins.remove(closest)
        if len(pins) > self._store.tuning.pinned_listings:
            del pins[0]

    def _find(
        self, pin: Pin, found: list[Version], count: int, skip: Skip
    ) -> str | None:
        """
        Add the remaining keys to ``found``, until it has ``count`` of them.

        :return: the key after which to continue, if one step was not enough.
        :raises Forgotten: if a forgotten change has set one of the keys.
        """
        records = self._store.records(pin.prefix, pin.after)
        current: Iterator[Version] = (
            (key, _NEVER, record, None) for key, record in records
        )
        by_key = groupby(merge(current, *self._earlier.versions(pin)), lambda it: it[0])
        key: str
        for examined, (key, versions) in enumerate(by_key, 1):
            if skip is not None and (position := skip(key)) is not None:
                return position
            # Of a key's versions, the oldest comes first.
            version = next((it for it in versions if it[1] > pin.index), None)
            if version is not None and index_in(version[2]) <= pin.index:
                found.append(version)
                if len(found) == count:
                    return None
            elif version is not None and index_in(version[2]) <= pin.known:
                raise Forgotten
            # Any number of keys may have been created since, and have to be skipped.
            elif examined >= self._store.tuning.many_keys:
                return key
        return None

    def _ttls(self, versions: list[Version]) -> list[float | None]:
        ttls = self._store.ttls([it[0] for it in versions])
        now = self._store.estimate_clock()
        for place, (_, replaced_at, _, deadline) in enumerate(versions):
            if replaced_at != _NEVER:
                left = max(int.from_bytes(deadline or b"") - now, 0) / 1000
                ttls[place] = left if deadline else None
        return ttls

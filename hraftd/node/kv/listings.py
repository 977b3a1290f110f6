"""
Pages of keys as they were at an earlier index, so that a listing shows one state.

Each record carries the index at which it was set. The state at an index therefore
consists of the records that are no newer than that: those that are still in the store,
and those that the :mod:`~hraftd.node.kv.undo` log has received since.

A node gathers the latter in a *pin*, sorted by key, from one page to the next. So a
listing examines each change once, and the undo log only has to cover the time between
two pages. A pin is only a cache: any node can rebuild it, provided that its undo log
reaches back to the listing's index.
"""

from __future__ import annotations

from heapq import merge
from itertools import islice, takewhile
from operator import attrgetter
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.kv.records import Listing, OrderedRecords, encode_index, index_in
from hraftd.node.kv.state import ITEM_BYTES
from hraftd.node.kv.undo import Forgotten

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from hraftd.node.kv.records import Leaf
    from hraftd.node.kv.store import KeyValueStore


@define(eq=False)
class _Pin:
    """The records of a listing's remaining keys that have been replaced."""

    index: int
    prefix: str
    #: The history's epoch. A snapshot or a restore ends it.
    epoch: int
    records: OrderedRecords
    #: The log entries up to this index have been examined.
    until: int
    #: The listing has passed the keys up to this one.
    after: str = ""
    deadlines: Leaf = field(factory=dict)

    @property
    def size(self) -> int:
        items = len(self.records) + len(self.deadlines)
        return self.records.size + ITEM_BYTES * items

    def add(self, replaced: list[tuple[str, bytes]], deadlines: Leaf) -> None:
        """Keep those of an entry's replaced records that the listing still needs."""
        for key, record in replaced:
            is_ahead = key > self.after and key.startswith(self.prefix)
            if is_ahead and index_in(record) <= self.index:
                self.records.put_all((key,), (record,))
                if key in deadlines:
                    self.deadlines[key] = deadlines[key]

    def advance(self, after: str) -> None:
        """Drop the records up to a key."""
        self.after = after
        passed = [*takewhile(after.__ge__, self.records.keys("", ""))]
        for key in self.records.remove_all(passed):
            self.deadlines.pop(key, None)


class Listings:
    """Reads the later pages of listings, and keeps a bounded number of their pins."""

    def __init__(self, store: KeyValueStore, applied: Callable[[], int]) -> None:
        """:param applied: returns the index of the store's state."""
        self._store = store
        self._applied = applied
        #: The pins that no page is using, the least recently used first.
        self._pins: list[_Pin] = []

    def page(
        self, index: int, prefix: str, after: str, limit: int
    ) -> Generator[None, None, tuple[Listing, list[float | None]]]:
        """
        Read a page as ``KeyValueStore.page`` did at an index that has been applied.

        The store may change between the steps.

        :return: the page, and the seconds that each key has left, if it has a TTL. A
            key that has since changed keeps the deadline that it had until then.
        :raises Forgotten: if this node no longer knows that state.
        """
        pin = self._take_pin(index, prefix, after)
        pin.advance(after)
        found = yield from self._find(pin, limit + 1)
        listing = Listing.of(found, limit, self._store.tuning.listing_bytes)
        if listing.more:
            self._keep(pin)
        return listing, self._ttls(pin, listing.keys)

    def _take_pin(self, index: int, prefix: str, after: str) -> _Pin:
        """Return the pin that has got closest to a key, or else a new one."""
        wanted = index, prefix, self._store.history.epoch
        usable = [
            pin
            for pin in self._pins
            if (pin.index, pin.prefix, pin.epoch) == wanted and pin.after <= after
        ]
        if not usable:
            return _Pin(*wanted, OrderedRecords(self._store.tuning), until=index)
        closest = max(usable, key=attrgetter("after"))
        self._pins.remove(closest)
        return closest

    def _find(
        self, pin: _Pin, count: int
    ) -> Generator[None, None, list[tuple[str, bytes]]]:
        """Return the first ``count`` remaining keys, and their records."""
        found: list[tuple[str, bytes]] = []
        after = pin.after
        # A record begins with its index, so comparing bytes is enough.
        too_new = encode_index(pin.index + 1)
        while True:
            yield from self._catch_up(pin)
            # Of a key's two records, the pinned one is older, so it comes first.
            both = merge(
                pin.records.items(pin.prefix, after),
                self._store.records(pin.prefix, after),
            )
            # Any number of keys may have been created since, and have to be skipped.
            for examined, item in enumerate(both, 1):
                if item[1] < too_new:
                    found.append(item)
                    if len(found) == count:
                        return found
                elif examined >= self._store.tuning.many_keys:
                    after = item[0]
                    break
            else:
                return found
            yield

    def _catch_up(self, pin: _Pin) -> Generator[None]:
        """Add what the store has replaced, up to its state after the last step."""
        store = self._store
        step = store.tuning.many_keys
        work = 0
        while True:
            applied = self._applied()
            # After a reset, this establishes from which index the changes are known.
            store.history.complete_after(applied)
            if pin.epoch != store.history.epoch:
                raise Forgotten
            # A long command saves its records before it has been applied.
            entries = store.undo.entries_between(pin.until, applied, step)
            if not entries:
                return
            for entry in entries:
                items = iter(entry.records.items())
                while some := [*islice(items, step)]:
                    pin.add(some, entry.deadlines)
                    work += len(some)
                    if work >= step:
                        work = 0
                        yield
                pin.until = entry.index

    def _ttls(self, pin: _Pin, keys: list[str]) -> list[float | None]:
        ttls = self._store.ttls(keys)
        now = self._store.estimate_clock()
        for place, record in enumerate(pin.records.get_all(keys)):
            if record is not None:
                deadline = pin.deadlines.get(keys[place], b"")
                left = max(int.from_bytes(deadline) - now, 0) / 1000
                ttls[place] = left if deadline else None
        return ttls

    def _keep(self, pin: _Pin) -> None:
        """Keep a pin for the next page, and drop the oldest ones that do not fit."""
        pins = self._pins
        tuning = self._store.tuning
        pins.append(pin)
        size = sum(each.size for each in pins)
        while size > tuning.backlog_bytes or len(pins) > tuning.pinned_listings:
            size -= pins.pop(0).size

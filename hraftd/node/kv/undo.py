"""
The values that keys had before their recent changes, kept in memory only.

An earlier state is the current one with the later changes undone. That is how the pages
of a listing (:mod:`hraftd.node.kv.listings`) and etcd's ranges
(:mod:`hraftd.node.kv.etcd.past`) read at one index. Every node saves what every command
replaces, so a reader can continue on any node.

Nodes remember different amounts, so no command in the log may depend on this module.
"""

from __future__ import annotations

from collections import deque
from itertools import repeat, takewhile
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.etcd.layout import CREATED
from hraftd.node.kv.records import index_in

if TYPE_CHECKING:
    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.history import History
    from hraftd.node.kv.records import Leaf

#: Approximate bytes of memory for an entry, and for each key and record in it.
_ENTRY_OVERHEAD = 200
_KEY_OVERHEAD = 100


class Forgotten(LookupError):
    """The undo log does not know what a key held before a change."""


class Replaced(msgspec.Struct, gc=False):
    """What one log entry has overwritten or removed."""

    index: int
    #: The first record that the entry replaced, by key. If the entry changed a key that
    #: it had itself created, that record has the entry's own index.
    records: Leaf
    #: The deadlines that those records had, if any.
    deadlines: Leaf
    size: int


class UndoLog:
    """
    A bounded log of the records that recent changes have replaced.

    :ivar etcd_complete_after: no change to etcd's data after this index was dropped.
    """

    def __init__(self, history: History, tuning: Tuning) -> None:
        self._max_bytes = tuning.undo_bytes
        self._max_backlog_bytes = tuning.backlog_bytes
        self._history = history
        history.on_replace = self.save
        history.on_release = self._trim_backlog
        history.on_forget = self._drop_unfinished
        #: The history's epoch as of the latest :meth:`_follow_reset`.
        self._epoch = history.epoch
        self._clear()

    def _clear(self) -> None:
        self._recent: deque[Replaced] = deque()
        #: Older entries with etcd's data, which its watchers may still need.
        self._backlog: deque[Replaced] = deque()
        self._bytes = self._backlog_bytes = 0
        #: The entries of both queues, by index.
        self._entries: dict[int, Replaced] = {}
        #: The latest entry that has left ``_recent``.
        self._dropped = self.etcd_complete_after = 0

    def _drop_unfinished(self) -> None:
        """Drop what a long command has saved, if a snapshot interrupts it."""
        history = self._history
        last = next(reversed(self._recent or self._backlog), None)
        if last is not None and last.index > history.index_at(history.end - 1):
            self._clear()

    def _follow_reset(self, index: float) -> None:
        """Keep the entries from before a reset only if they precede the new state."""
        self._epoch = self._history.epoch
        if index < (self._recent[-1].index if self._recent else self._dropped):
            self._clear()

    def save(self, index: int, records: Leaf, deadlines: Leaf) -> None:
        """Take over some of the records that an entry replaces, and their deadlines."""
        if self._epoch != self._history.epoch:
            self._follow_reset(min(self._history.start, index - 1))
        entry = self._entries.get(index)
        if entry is not None:
            for name in records.keys() & entry.records.keys():
                del records[name]
                deadlines.pop(name, None)
        size = _KEY_OVERHEAD * (len(records) + len(deadlines)) + len("".join(records))
        # For the few keys of most entries, a loop is faster than sum().
        for record in records.values():
            size += len(record)
        if entry is not None:
            entry.records |= records
            entry.deadlines |= deadlines
            entry.size += size
        elif index > self._dropped:
            size += _ENTRY_OVERHEAD
            entry = self._entries[index] = Replaced(index, records, deadlines, size)
            self._recent.append(entry)
        else:
            # The entry is too large, and its first part has already been dropped.
            self.etcd_complete_after = index
            return
        if index > self._dropped:
            self._bytes += size
            while self._bytes > self._max_bytes:
                self._drop_oldest()
        else:
            self._backlog_bytes += size
            self._trim_backlog()

    def _drop_oldest(self) -> None:
        history = self._history
        entry = self._recent.popleft()
        self._bytes -= entry.size
        self._dropped = entry.index
        names = entry.records
        # Searching all names at once quickly rules out most entries of hraftd's API.
        is_etcd = CREATED in names or not names
        if not is_etcd and "etcd/" in "".join(names):
            is_etcd = any(map(str.startswith, names, repeat("etcd/")))
        if is_etcd:
            self.etcd_complete_after = entry.index
        if is_etcd and entry.index > history.needed_after:
            self._backlog.append(entry)
            self._backlog_bytes += entry.size
            history.overdue = max(history.overdue, entry.index)
            self._trim_backlog()
        else:
            del self._entries[entry.index]

    def _trim_backlog(self) -> None:
        while self._backlog:
            fits = self._backlog_bytes <= self._max_backlog_bytes
            if fits and self._backlog[0].index > self._history.needed_after:
                return
            self._backlog_bytes -= self._entries.pop(self._backlog.popleft().index).size

    def complete_after(self) -> int:
        """Return the index after which no entry is missing, once the history knows."""
        if self._epoch != self._history.epoch:
            self._follow_reset(self._history.start)
        return int(max(self._dropped, self._history.start))

    def entries_between(self, after: int, last: int) -> list[Replaced]:
        """
        Return the entries after one index, and up to another.

        :raises Forgotten: if any entry after the first index is missing.
        """
        if after < self.complete_after():
            raise Forgotten
        later = takewhile(lambda it: it.index > after, reversed(self._recent))
        return [entry for entry in later if entry.index <= last][::-1]

    def record_before(self, index: int, name: str) -> bytes | None:
        """
        Return an etcd key's record before its change at an index, if it had one.

        :raises Forgotten: if that is not known.
        """
        if (entry := self._entries.get(index)) is not None:
            record = entry.records.get(name)
            return record if record and index_in(record) < index else None
        if index > max(self.etcd_complete_after, self._history.start):
            return None
        raise Forgotten

    def size_before(self, index: int, name: str) -> int:
        """Return a record's size before a change; 0 if it was absent or is unknown."""
        entry = self._entries.get(index)
        return 0 if entry is None else len(entry.records.get(name, b""))

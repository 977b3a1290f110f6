"""
The history of recent key changes, and the prefix watchers that read it.

The store adds every key change to its :class:`History`, in log order. The history keeps
only the latest changes, up to a maximum count and size. It is held only in memory, so
it is reset after a restart, and when a snapshot replaces the state. The history tracks
the index after which it is *complete*, so a watcher that asks for earlier changes gets
an error instead of silently missing some.

*Most changes are never read.* So the changes of a ``Set`` are kept as the encoded
command, which is one string of bytes for many keys. It is decoded when the first
watcher reads it.

*A long command* is applied a few keys at a time, and its changes must stay invisible
until it finishes. Its changes, and the watched prefixes that they match, are therefore
first recorded in a temporary history. They are then merged into the main history all at
once.

*Slow watchers share one backlog.* Each watcher keeps its own *position*, the number of
the next change to read; the history has no per-watcher buffer. Changes beyond the usual
limits stay in a bounded *backlog* while any watcher needs them. A watcher that falls
even further behind finds that the change at its position has been dropped. Watchers
that are far behind share an index of the keys (:mod:`hraftd.node.kv.history_index`).

*The cost of a write does not grow with the number of watchers*, of which there may be
ten thousand. For each changed key, :class:`Prefixes` does one lookup per distinct
length of watched prefix. A write does not notify watchers itself: it only flags the
matching prefixes as changed, and setting the first flag calls :attr:`Prefixes.wake`. By
the time the watchers are notified, all of the command's changes have been recorded.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections import Counter
from itertools import chain, islice
from math import inf
from operator import itemgetter
from typing import TYPE_CHECKING, Protocol

from attrs import define, field

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.codec import decode_pairs
from hraftd.node.kv.etcd.deletions import Deletions
from hraftd.node.kv.etcd.layout import CREATED, KEYS, LEASED
from hraftd.node.kv.etcd.revisions import Revisions
from hraftd.node.kv.history_index import HistoryIndex
from hraftd.node.kv.indexes import IndexConverter
from hraftd.node.kv.records import encode_index
from hraftd.node.kv.removals import Removals

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.node.kv.records import Leaf


#: Approximate bytes of memory for a change besides its key and its record.
_OVERHEAD = 150

#: How much longer than the shortest a segment of the index may be.
_GROWTH_FACTOR = 8

#: The index of the entry, the key, its new record (``None`` if it was removed), and
#: whether it has expired.
type Change = tuple[int, str, bytes | None, bool]

#: The keys that were changed, and the new record of each.
type _Changes = tuple[tuple[str, ...], tuple[bytes | None, ...]]

#: The changes of one entry: the position of the first, the index, the changes (or the
#: encoded command that made them), whether the keys expired, the bytes and the changes
#: that count towards the limits, and the last change to an etcd key so far. Plain
#: tuples, and few of them, are cheap for the garbage collector: it visits each only
#: once, and finds that it contains only text, numbers and other such tuples.
type _Part = tuple[int, int, _Changes | bytes, bool, int, int, int]


class Watched(Protocol):
    """A watcher of a prefix."""

    def changed_at(self, position: int) -> None:
        """Handle new changes, which start at ``position`` in the history."""


class History:
    """
    A bounded history of the store's recent changes.

    Changes are numbered consecutively, and a change's number is called its *position*.
    Positions are never reused, even after a reset.

    :ivar indexes: converts log indexes. All indexes here are those that clients see.
    :ivar first: the position of the oldest change that is kept.
    :ivar prefixes: the watched prefixes and their watchers.
    :ivar deletions: the deletions of etcd keys, even from before the oldest change.
    :ivar removals: where any keys were removed, likewise.
    :ivar revisions: when etcd's keys last changed.
    :ivar epoch: how many times the history has been reset.
    :ivar start: the index at which this epoch began; infinite until
        :meth:`complete_after` has established it.
    :ivar needed_after: the index after which a watcher may still need the changes.
    :ivar overdue: the index up to which changes, or the records that they replaced,
        are at best in a backlog.
    """

    def __init__(
        self,
        max_changes: int = DEFAULT_TUNING.history_changes,
        max_bytes: int = DEFAULT_TUNING.history_bytes,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        self._max_changes = max_changes
        self._max_bytes = max_bytes
        self._parts: list[_Part] = []
        self._index = HistoryIndex()
        self._segment_changes = tuning.segment_changes
        #: The position of the oldest change, and that of the next one to come.
        self.first = self.end = 0
        #: The bytes and the changes that count towards the limits.
        self._bytes = self._count = 0
        #: How many of the oldest parts form the backlog instead, and their bytes.
        self._backlog = self._backlog_bytes = 0
        self._max_backlog_bytes = tuning.backlog_bytes
        self.needed_after: float = inf
        self.overdue = 0
        #: These let the undo log save records, drop its backlog, and follow a reset.
        self.on_replace: Callable[[int, Leaf, Leaf], object] = lambda *_: None
        self.on_release: Callable[[], object] = lambda: None
        self.on_forget: Callable[[], object] = lambda: None
        self.indexes = IndexConverter()
        self.client_index = self.indexes.client_index
        #: All changes after this index are kept; ``None`` if the index is not known
        #: yet.
        self._complete_after: int | None = 0
        self.prefixes = Prefixes()
        self.deletions = Deletions(tuning)
        self.removals = Removals(tuning)
        self.revisions = Revisions()
        self.epoch = 0
        self.start: float = 0

    def record(
        self,
        index: int,
        keys: Sequence[str],
        records: Sequence[bytes | None],
        command: bytes | None = None,
        *,
        is_expiry: bool = False,
    ) -> None:
        """
        Record changes to keys, and flag the watched prefixes that they match.

        :param index: the entry's index; never smaller than in the previous call.
        :param records: one for each key; ``None`` if the key was removed.
        :param command: as for :meth:`hraftd.node.kv.state.StoreState.put`.
        :param is_expiry: whether the keys were removed because they expired.
        """
        if not keys:
            return
        if self.deletions.start is None:
            self.deletions.start = index - 1
        revisions = self.revisions
        count = len(keys)
        if not revisions.last:
            revisions.resume(index - 1)
        for key in keys:
            if key.startswith("etcd/"):
                if key.startswith(KEYS):
                    revisions.last = index
                elif key == CREATED or key.startswith(LEASED):
                    # These accompany the change of an etcd key, which counts once.
                    count -= 1
        start = self.end
        self.end += len(keys)
        if self.prefixes.lengths:
            for position, key in enumerate(keys, start):
                self.prefixes.mark(key, position)
        size = len(keys) * _OVERHEAD
        if command is None:
            size += sum(map(len, keys)) + sum(map(len, filter(None, records)))
            kept: _Changes | bytes = tuple(keys), tuple(records)
            if None in records:
                removed = [
                    key
                    for key, record in zip(keys, records, strict=True)
                    if record is None
                ]
                self.removals.add(removed, index)
                deleted = [key for key in removed if key.startswith(KEYS)]
                self.deletions.add(deleted, index)
        else:
            size = size + len(command)
            kept = command
        self._parts.append((start, index, kept, is_expiry, size, count, revisions.last))
        self._bytes += size
        self._count += count
        if self._count > self._max_changes or self._bytes > self._max_bytes:
            self._drop_oldest()

    def record_etcd_puts(
        self, index: int, keys: tuple[str, ...], records: tuple[bytes, ...]
    ) -> None:
        """Do as :meth:`record` does, but faster, for etcd keys and ``CREATED``."""
        if self.deletions.start is None or not self.revisions.last:
            self.record(index, keys, records)
            return
        self.revisions.last = index
        if self.prefixes.lengths:
            for position, key in enumerate(keys, self.end):
                self.prefixes.mark(key, position)
        size = len(keys) * _OVERHEAD + len("".join(keys))
        for record in records:
            size += len(record)
        count = len(keys) - 1
        kept = keys, records
        self._parts.append((self.end, index, kept, False, size, count, index))
        self.end += len(keys)
        self._bytes += size
        self._count += count
        if self._count > self._max_changes or self._bytes > self._max_bytes:
            self._drop_oldest()

    def draft(self, index: int) -> History:
        """Return a history that collects an entry's changes until :meth:`adopt`."""
        self.complete_after(index - 1)
        draft = History(sys.maxsize, sys.maxsize)
        draft.first = draft.end = self.end
        draft.prefixes = self.prefixes.draft()
        draft.on_replace = self.on_replace
        # A deletion that is known too early cannot make a watcher miss anything.
        draft.deletions = self.deletions
        draft.removals = self.removals
        draft.revisions.last = self.revisions.last
        return draft

    def adopt(self, draft: History) -> None:
        """Append the changes collected in a :meth:`draft`, and flag their prefixes."""
        self.end = draft.end
        self._parts += draft._parts
        self._bytes += draft._bytes
        self._count += draft._count
        self.revisions.last = draft.revisions.last
        self.prefixes.adopt(draft.prefixes, draft.first)
        if self._count > self._max_changes or self._bytes > self._max_bytes:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        """Drop the oldest sixteenth of the changes at once, to amortise the cost."""
        most = self._max_changes - self._max_changes // 16
        most_bytes = self._max_bytes - self._max_bytes // 16
        while self._count > most or self._bytes > most_bytes:
            _, index, _, _, size, count, _ = self._parts[self._backlog]
            self._bytes -= size
            self._count -= count
            self._backlog += 1
            self._backlog_bytes += size
            self.overdue = max(self.overdue, index)
        self._trim_backlog()

    def keep_after(self, index: float) -> None:
        """Set :attr:`needed_after`, and drop what is no longer needed."""
        self.needed_after = index
        self._trim_backlog()
        self.on_release()

    def _trim_backlog(self) -> None:
        dropped = 0
        for _, index, _, _, size, _, revision in islice(self._parts, self._backlog):
            fits = self._backlog_bytes <= self._max_backlog_bytes
            if fits and index > self.needed_after:
                break
            dropped += 1
            self._backlog_bytes -= size
            self._complete_after = index
            self.revisions.complete_after = revision
        if dropped:
            del self._parts[:dropped]
            self._backlog -= dropped
            self.first = self._parts[0][0] if self._parts else self.end
            self._index.drop_before(self.first)

    def forget(self) -> None:
        """Drop all changes, because the state was replaced."""
        self.on_forget()
        self.first = self.end
        self._parts = []
        self._bytes = 0
        self._count = 0
        self._backlog = self._backlog_bytes = 0
        self._index.drop_before(self.first)
        self._complete_after = None
        self.deletions.forget()
        self.removals.forget()
        self.revisions.forget()
        self.epoch += 1
        self.start = inf
        self.prefixes.unmark_all()

    def complete_after(self, applied: int) -> int:
        """
        Return the index after which no change is missing from the history.

        :param applied: the index of the last applied log entry. It is needed after the
            history has been reset by loading a snapshot: the result is then this index,
            or the index just before the first recorded change if that is lower.
        """
        if self._complete_after is None:
            self._complete_after = (
                min(applied, self._parts[0][1] - 1) if self._parts else applied
            )
        self.start = min(self.start, self._complete_after)
        if self.deletions.start is None:
            self.deletions.start = self._complete_after
        if not self.revisions.last:
            self.revisions.resume(self._complete_after)
        return self._complete_after

    def etcd_revision(self, applied: int) -> int:
        """Return the revision for etcd's headers, given the applied index."""
        if not self.revisions.last:
            self.complete_after(applied)
        return self.revisions.current(applied)

    def is_unchanged(self, prefix: str, after: int, until: int) -> bool:
        """
        Return whether it is certain that no key with a prefix changed in a period.

        :param after: the index before the period; call :meth:`complete_after` first.
        """
        if after >= until:
            return True
        is_etcd = prefix.startswith(KEYS)
        start = self.revisions.complete_after if is_etcd else self._complete_after
        if start is None or after < start:
            return False
        position = self.position_after(after)
        length = self.position_after(until) - position
        found, _ = self.read(position, prefix, after, length, 1)
        return all(change[0] > until for change, _ in found)

    def position_after(self, index: int) -> int:
        """Return the history position of the first change after an index."""
        later = bisect_right(self._parts, index, key=itemgetter(1))
        return self._parts[later][0] if later < len(self._parts) else self.end

    def index_at(self, position: int) -> int:
        """Return the index of the change at a position; 0 if there is none."""
        if not self.first <= position < self.end:
            return 0
        later = bisect_right(self._parts, position, key=itemgetter(0))
        return self._parts[later - 1][1]

    def read(
        self,
        position: int,
        prefix: str,
        after: int,
        scan_limit: int,
        take_bytes: int,
        until: float = inf,
    ) -> tuple[list[tuple[Change, bool]], int | None]:
        """
        Return the changes to keys with the given prefix, oldest first.

        :param position: the position to start from; at least :attr:`first`.
        :param after: skip changes made at or before this index.
        :param scan_limit: stop after examining this many changes. The scan may go
            further, to find out whether the same log entry has another matching change.
        :param take_bytes: stop once the matching changes total this many bytes.
        :param until: stop at the end of an entry from this position on, unless nothing
            has been found.
        :return: a list of changes, and the position to continue from (``None`` at the
            end of the history). Each change is paired with a flag that is true for the
            last matching change of a log entry.
        """
        found: list[tuple[Change, bool]] = []
        held: Change | None = None
        size = 0
        for examined, (at, change) in enumerate(self._candidates(position, prefix)):
            if held is not None and change[0] != held[0]:
                found.append((held, True))
                held = None
                if at >= until:
                    return found, at
            if held is None and (examined >= scan_limit or size >= take_bytes):
                return found, at
            if change[1].startswith(prefix) and change[0] > after:
                if held is not None:
                    found.append((held, False))
                    if size >= take_bytes:
                        return found, at
                held = change
                size += len(change[1]) + len(change[2] or b"") + _OVERHEAD
        if held is not None:
            found.append((held, True))
        return found, None

    def _candidates(self, position: int, prefix: str) -> Iterator[tuple[int, Change]]:
        """Like :meth:`_changes`, but skip other keys where the index allows that."""
        if self.end - position < self._segment_changes:
            return self._changes(position)
        return chain.from_iterable(self._search(max(position, self.first), prefix))

    def _search(
        self, position: int, prefix: str
    ) -> Iterator[Iterator[tuple[int, Change]]]:
        """Yield the candidates in each segment of the index, and in each gap."""
        # Sorting takes a while, so each read adds at most one segment.
        may_add = True
        least = self._segment_changes
        while position < self.end:
            segment = self._index.next_segment(position)
            gap = (self.end if segment is None else segment.start) - position
            if may_add and gap >= least:
                length = min(gap, _GROWTH_FACTOR * least)
                changes = islice(self._changes(position), length)
                segment = self._index.add(position, [it[1] for _, it in changes])
                may_add = False
                gap = 0
            if segment is None or gap > 0:
                found = None
                stop = position + gap
            else:
                found = segment.find(prefix, position)
                stop = segment.end
            if found is None:
                yield islice(self._changes(position), stop - position)
            elif found:
                yield map(self._change_at, found)
            position = stop

    def _change_at(self, position: int) -> tuple[int, Change]:
        """Return a position in the index, with its change."""
        number = bisect_right(self._parts, position, key=itemgetter(0)) - 1
        start, index, changes, is_expiry = self._parts[number][:4]
        assert not isinstance(changes, bytes), "it was decoded for the index"
        keys, records = changes
        offset = position - start
        return position, (index, keys[offset], records[offset], is_expiry)

    def _changes(self, position: int) -> Iterator[tuple[int, Change]]:
        """Yield the change at a position and all later ones, each with its position."""
        first = bisect_right(self._parts, position, key=itemgetter(0)) - 1
        for number in range(max(first, 0), len(self._parts)):
            start, index, changes, is_expiry = self._parts[number][:4]
            if isinstance(changes, bytes):
                keys, records = decode_pairs(changes, encode_index(index)) or ((), ())
                changes = tuple(keys), tuple(records)
                # Other watchers will read the same changes soon.
                self._parts[number] = start, index, changes, *self._parts[number][3:]
            skipped = max(position - start, 0)
            for at, (key, record) in enumerate(
                islice(zip(*changes, strict=True), skipped, None), start + skipped
            ):
                yield at, (index, key, record, is_expiry)


@define(eq=False)
class _Group:
    watchers: dict[Watched, None] = field(factory=dict)
    #: The position of the first change since the watchers were last notified.
    changed_at: int | None = None


class Prefixes:
    """The watched prefixes, and which of them have changed."""

    def __init__(self) -> None:
        #: Called on the first mark since the last :meth:`notify`. It runs while a
        #: command is being applied, so it may only schedule the notification.
        self.wake: Callable[[], object] = lambda: None
        self._groups: dict[str, _Group] = {}
        #: How many prefixes there are of each length, in characters.
        self._counts: Counter[int] = Counter()
        #: These lengths, sorted; empty if there is no watcher.
        self.lengths: list[int] = []
        self._changed: list[_Group] = []

    def add(self, prefix: str, watcher: Watched) -> None:
        group = self._groups.get(prefix)
        if group is None:
            group = self._groups[prefix] = _Group()
            self._counts[len(prefix)] += 1
            if self._counts[len(prefix)] == 1:
                self.lengths = sorted(self._counts)
        group.watchers[watcher] = None

    def remove(self, prefix: str, watcher: Watched) -> None:
        group = self._groups[prefix]
        del group.watchers[watcher]
        if not group.watchers:
            del self._groups[prefix]
            self._counts[len(prefix)] -= 1
            if not self._counts[len(prefix)]:
                del self._counts[len(prefix)]
                self.lengths = sorted(self._counts)

    def mark(self, key: str, position: int) -> None:
        """Flag each watched prefix that matches ``key`` as changed at ``position``."""
        for length in self.lengths:
            if length > len(key):
                return
            group = self._groups.get(key[:length])
            if group is not None:
                self._mark(group, position)

    def _mark(self, group: _Group, position: int) -> None:
        if group.changed_at is None:
            group.changed_at = position
            self._changed.append(group)
            if len(self._changed) == 1:
                self.wake()

    def draft(self) -> Prefixes:
        """
        Return a temporary copy that collects change flags for :meth:`adopt`.

        The copy has the same prefixes, but no watchers.
        """
        draft = Prefixes()
        draft.lengths = self.lengths
        draft._groups = {prefix: _Group() for prefix in self._groups}
        return draft

    def adopt(self, draft: Prefixes, first: int) -> None:
        """
        Mark the prefixes whose keys were changed by an incrementally applied command.

        The command recorded its changes in ``draft``, a temporary copy of this object.

        :param first: the position in the history of the command's first change. A
            prefix that gained its first watcher while the command ran is missing from
            the copy, so it is always marked as changed at this position.
        """
        for prefix, group in self._groups.items():
            marked = draft._groups.get(prefix)
            position = first if marked is None else marked.changed_at
            if position is not None:
                self._mark(group, position)

    def unmark_all(self) -> None:
        """Handle a history reset: clear all change flags, and wake the watchers."""
        for group in self._changed:
            group.changed_at = None
        self._changed.clear()
        if self._groups:
            self.wake()

    def notify(self) -> None:
        """Notify the watchers of every changed prefix, and clear the change flags."""
        changed, self._changed = self._changed, []
        for group in changed:
            position, group.changed_at = group.changed_at, None
            assert position is not None
            for watcher in list(group.watchers):
                watcher.changed_at(position)

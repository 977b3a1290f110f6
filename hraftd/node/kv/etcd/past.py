"""
Reads etcd's keys at an earlier revision.

The :class:`~hraftd.node.kv.history.History` knows *which* keys have changed since a
revision, and the :class:`~hraftd.node.kv.undo.UndoLog` knows what each of them held
before. If either part has forgotten something that is needed, the revision counts as
compacted.

A read does not search the history again and again. It uses an index of the changed
keys, which readers build and share, so that writes pay nothing for it. A single key
usually needs no index, because its record leads back through the undo log.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from heapq import merge
from itertools import filterfalse
from typing import TYPE_CHECKING, cast

from attrs import define, field, frozen

from hraftd.node.kv.etcd.errors import revision_compacted
from hraftd.node.kv.etcd.layout import KEYS
from hraftd.node.kv.etcd.state import stored_in
from hraftd.node.kv.etcd.view import CHANGE_WORK
from hraftd.node.kv.records import index_in, is_wide_etcd_name
from hraftd.node.kv.undo import Forgotten

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.etcd.layout import Span, Stored
    from hraftd.node.kv.etcd.view import BulkState, Steps, View
    from hraftd.node.kv.history import History
    from hraftd.node.kv.undo import UndoLog


class PastReaders:
    """Creates the readers of earlier states, and holds the index that they share."""

    def __init__(self, history: History, undo: UndoLog, tuning: Tuning) -> None:
        self._step = tuning.etcd_step_keys
        self._step_bytes = tuning.etcd_step_bytes
        self._history = history
        self._undo = undo
        self._changed = _ChangedKeys(0, 0)

    def reader(self, revision: int) -> Past:
        """Return a reader of earlier states; ``revision`` is the current revision."""
        history = self._history
        # After a reset, the history counts as complete from the first time it is asked.
        history.complete_after(revision)
        last = history.revisions.last
        return Past(
            history,
            self._undo,
            self,
            history.epoch,
            last,
            history.end,
            self._step_bytes,
        )

    def changed_keys(self, position: int) -> _ChangedKeys:
        """Return the shared index, or a new one, for the changes from a position on."""
        if self._history.end - position <= self._step // 2:
            # The shared index may list far more keys than these few changes concern.
            return _ChangedKeys(position, position)
        changed = self._changed
        # An index is no larger than the history, as it goes when its start does.
        if changed.start < self._history.first or not changed.reaches(position):
            changed = self._changed = _ChangedKeys(position, position)
        return changed


@define(eq=False)
class _ChangedKeys:
    """The changes to etcd's keys between two positions of the history, by name."""

    start: int
    end: int
    #: The indexes of each key's changes, in order.
    indexes: dict[str, list[int]] = field(factory=dict)
    #: The same names, sorted.
    _names: list[str] = field(factory=list)

    def reaches(self, position: int) -> bool:
        return self.start <= position <= self.end

    def add(self, index: int, name: str) -> None:
        if name not in self.indexes:
            insort(self._names, name)
        self.indexes.setdefault(name, []).append(index)

    def names_in(self, span: Span) -> list[str]:
        names = self._names
        return names[bisect_left(names, span.first) : bisect_left(names, span.stop)]


@frozen
class Past:
    """The earlier states of a view, as a :class:`hraftd.node.kv.etcd.view.Past`."""

    _history: History
    _undo: UndoLog
    _readers: PastReaders
    #: The history's epoch for the view. A snapshot may arrive during a long read.
    _epoch: int
    #: The last change to an etcd key in the view, and the history's end at that time.
    _last: int
    _end: int
    _step_bytes: int

    def rewind(self, view: View, revision: int, span: Span) -> Steps[BulkState]:
        """See :meth:`hraftd.node.kv.etcd.view.Past.rewind`."""
        state = cast("BulkState", view.state)
        if revision >= self._last:
            return state
        past = _Overlay(state)
        try:
            self._check_history(revision)
            if not (span.is_one_key and self._follow(view, revision, span, past)):
                yield from self._undo_changes(view, revision, span, past)
        except Forgotten:
            raise revision_compacted() from None
        return past

    def _check_history(self, revision: int) -> None:
        history = self._history
        is_reset = history.epoch != self._epoch
        if is_reset or revision < history.revisions.complete_after:
            raise Forgotten

    def _follow(self, view: View, revision: int, span: Span, past: _Overlay) -> bool:
        """Follow one key back to a revision; return false if its trail is unclear."""
        name = span.first
        deletions = self._history.deletions
        [record] = past.get_all([name])
        links = 0
        try:
            while record and index_in(record) > revision and links < view.step:
                record = self._undo.record_before(index_in(record), name)
                links += 1
        except Forgotten:
            return False
        view.count(links)
        if record is None:
            # The key may have existed before a deletion.
            is_complete = deletions.is_complete(span, revision)
            is_found = is_complete and not deletions.since(span, revision)
        else:
            is_found = index_in(record) <= revision
        if is_found:
            past.put(name, record)
        return is_found

    def _undo_changes(
        self, view: View, revision: int, span: Span, past: _Overlay
    ) -> Steps[None]:
        """Give each key that has changed since a revision the record it had then."""
        changed = yield from self._index_changes(view, revision)
        names = changed.names_in(span)
        indexes = changed.indexes
        for start in range(0, len(names), view.step):
            run = names[start : start + view.step]
            later = [name for name in run if indexes[name][-1] > revision]
            for name in later:
                index = indexes[name][bisect_right(indexes[name], revision)]
                if index <= view.revision:
                    past.put(name, self._undo.record_before(index, name))
            view.count_bulk(len(run) + CHANGE_WORK * len(later))
            if view.should_yield():
                yield
                self._check_history(revision)

    def _index_changes(self, view: View, revision: int) -> Steps[_ChangedKeys]:
        """Return an index that has all changes between a revision and the view."""
        history = self._history
        changed = self._readers.changed_keys(history.position_after(revision))
        while changed.end < self._end:
            # Only changes to other keys can have been dropped.
            position = max(changed.end, history.first)
            changes, rest = history.read(position, KEYS, 0, view.step, self._step_bytes)
            for (index, name, _, _), _ in changes:
                if not is_wide_etcd_name(name):
                    changed.add(index, name)
            changed.end = history.end if rest is None else rest
            view.count(changed.end - position)
            if rest is not None:
                yield
                self._check_history(revision)
        return changed


@define(eq=False)
class _Overlay:
    """One span of a state, in which some keys have earlier records, or are absent."""

    _state: BulkState
    _earlier: dict[str, bytes | None] = field(factory=dict)
    #: The keys that have been created since, and those that have been deleted, sorted.
    _created: set[str] = field(factory=set)
    _deleted: list[str] = field(factory=list)

    def put(self, name: str, record: bytes | None) -> None:
        """Set a key's earlier record. Keys must be set in ascending order."""
        self._earlier[name] = record
        [current] = self._state.get_all([name])
        if current and not record:
            self._created.add(name)
        elif record and not current:
            self._deleted.append(name)

    def get(self, name: str) -> Stored | None:
        return stored_in(self.get_all([name])[0])

    def get_all(self, names: list[str]) -> list[bytes | None]:
        return [
            *map(self._earlier.get, names, self._state.get_all(names), strict=False)
        ]

    def count(self, span: Span) -> int:
        return self._state.count(span) - len(self._created) + len(self._deleted)

    def names(self, prefix: str, first: str) -> Iterator[str]:
        kept = filterfalse(self._created.__contains__, self._state.names(prefix, first))
        return merge(kept, self._deleted) if self._deleted else kept

    def names_before(self, end: str) -> Iterator[str]:
        kept = filterfalse(self._created.__contains__, self._state.names_before(end))
        return merge(kept, reversed(self._deleted), reverse=True)

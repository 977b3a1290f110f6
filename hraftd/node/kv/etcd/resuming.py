"""
Lets an etcd watch start before the history does, if it has missed nothing in between.

Every change to a key lies on a chain that ends at the current key or at a deletion
(:mod:`hraftd.node.kv.etcd.deletions`), and the undo log leads from each change to the
one before. Following all chains of a range gives its changes since a revision. If a
link or a deletion has been forgotten, the watch may have missed an event.

The last link of a chain needs no undo log, so the events of a watch's first revision
can often be rebuilt. Go's client asks for that revision again when it resumes a watch
that has had no event, and Patroni starts every watch at the revision that it has read.

That walk visits every key in the range. So its result serves all of a watch's
revisions, and other watches of the same range too.

A watch is cancelled if one of these has happened since its revision:

- A key has changed, and the node has forgotten one of its new values. This cancels the
  watches on that key.
- A key was deleted so long ago that the node remembers only its prefix. This cancels
  the watches on ranges and absent keys under that prefix.
- The node has loaded a snapshot from before the cluster's first etcd key. This cancels
  the watches on ranges and absent keys.
- A restore cancels at least the watches on ranges, absent keys and restored keys.
- A recovery cancels all watches.

A change at exactly the watch's start revision does not cancel the watch. The events of
that revision arrive in key order, without any ``prev_kv`` that has been forgotten.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from itertools import islice, takewhile
from math import inf
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from hraftd.node.kv.records import index_in
from hraftd.node.kv.undo import Forgotten

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.kv.etcd.layout import Span
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.kv.history import Change
    from hraftd.node.kv.store import KeyValueStore


class MissedChanges:
    """
    The changes to a span since a revision, as far as they can be found.

    Keys may change between the steps of the walk. That hides no earlier change, because
    each key is followed back from whatever it holds when it is examined. But the result
    is void if the whole state is replaced.
    """

    def __init__(
        self, store: KeyValueStore, span: Span, after: int, until: int
    ) -> None:
        """Prepare to find the changes after one revision, and up to the current one."""
        self._store = store
        self._span = span
        self._after = after
        self._until = until
        self._epoch = store.history.epoch
        #: The latest change up to ``after``. Nothing happened between the two.
        self._previous = 0
        #: The latest change whose predecessor is unknown.
        self._forgotten = 0
        #: The revision after which all deletions are known.
        self._deletions_after = inf
        #: By revision, the changed keys. Each has its record if that ends its chain,
        #: or else the revision of its next change, under which the undo log has it.
        self._changes: dict[int, dict[str, bytes | int | None]] = {}
        self._revisions: list[int] = []
        #: For a single key: from when until when it has certainly existed.
        self._lifetimes: list[tuple[int, float]] = []
        self._walk = self._follow_chains()

    def complete(self) -> Steps[None]:
        """Finish the walk, which any number of callers may take turns to advance."""
        # With ``yield from``, a caller that is closed would close the walk too.
        for _ in self._walk:
            yield

    def covers(self, after: int) -> bool:
        """Return whether a new walk would know no more about what follows ``after``."""
        is_within = self._previous <= after < self._until
        is_hopeless = after < self._forgotten - 1
        return self._epoch == self._store.history.epoch and (is_within or is_hopeless)

    def unchanged_until(self, after: int) -> int:
        """Return the revision up to which the span has certainly had no change."""
        # A single key that existed at the revision has been followed without a gap.
        has_existed = any(first <= after < end for first, end in self._lifetimes)
        is_complete = has_existed or after >= self._deletions_after
        if after < self._forgotten or not is_complete:
            return after
        later = bisect_right(self._revisions, after)
        if later == len(self._revisions):
            return self._until
        return min(self._revisions[later] - 1, self._until)

    def rebuild(self, revision: int) -> list[Change]:
        """
        Return the changes that one revision has made, in the order of the keys.

        :raises Forgotten: if any of them may be missing.
        """
        found = self._changes.get(revision, {})
        # A revision changes a key only once. But a restore gives all keys one revision.
        start = self._store.history.deletions.start
        is_since_restore = start is not None and start < revision
        is_only_key = self._span.is_one_key and bool(found) and is_since_restore
        is_complete = is_only_key or revision > self._deletions_after
        if revision < self._forgotten or not is_complete:
            raise Forgotten
        undo = self._store.undo
        changes: list[Change] = []
        for name, link in sorted(found.items()):
            record = undo.record_before(link, name) if isinstance(link, int) else link
            changes.append((revision, name, record, False))
        return changes

    def rebuild_range(self, revision: int, last: int) -> Iterator[list[Change]]:
        """
        Yield the changes of each revision up to the last, as far as the walk covers.

        :raises Forgotten: at the first revision that may be incomplete or follow a gap.
        """
        while revision <= min(last, self._until):
            yield self.rebuild(revision)
            revision = self.unchanged_until(revision) + 1

    def _follow_chains(self) -> Steps[None]:
        step = self._store.tuning.etcd_step_keys
        for count, _ in enumerate(self._visit_links(), 1):
            if count % step == 0:
                yield
        self._deletions_after = self._store.history.deletions.complete_after(self._span)
        self._revisions = sorted(self._changes)

    def _visit_links(self) -> Iterator[None]:
        """Record each chain back to its creation or ``after``; yield at each link."""
        undo = self._store.undo
        link: bytes | int | None
        for name, last, record in _chain_ends(self._store, self._span):
            revision = last
            link = record
            while revision > self._after and revision >= self._forgotten:
                self._changes.setdefault(revision, {})[name] = link
                try:
                    earlier = undo.record_before(revision, name)
                except Forgotten:
                    self._forgotten = revision
                    earlier = None
                if earlier is None:
                    break
                revision, link = index_in(earlier), revision
                yield
            if self._previous < revision <= self._after:
                self._previous = revision
            if self._span.is_one_key:
                self._lifetimes.append((revision, inf if record else last))
            yield


class SharedWalks:
    """Lets the watches of one range share their :class:`MissedChanges`."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        #: The latest walk of each span, for as long as it is in use or recent.
        self._latest: WeakValueDictionary[Span, MissedChanges] = WeakValueDictionary()
        self._recent: deque[MissedChanges] = deque(maxlen=store.tuning.recent_walks)

    def find(self, span: Span, after: int, applied: int) -> Steps[MissedChanges]:
        """
        Return a complete walk that covers the changes after a revision.

        :param after: a revision since the last recovery, and before the current one.
        :raises Forgotten: if no walk can help, because a deletion may be unknown.
        """
        deletions = self._store.history.deletions
        if not (span.is_one_key or deletions.is_complete(span, after)):
            raise Forgotten
        while (walk := self._latest.get(span)) is not None:
            yield from walk.complete()
            if walk.covers(after):
                return walk
            if self._latest.get(span) is walk:
                break
        walk = self._latest[span] = MissedChanges(self._store, span, after, applied)
        self._recent.append(walk)
        yield from walk.complete()
        return walk


def _chain_ends(
    store: KeyValueStore, span: Span
) -> Iterator[tuple[str, int, bytes | None]]:
    """Yield each key in a span with its index and record, then the known deletions."""
    first = span.first
    while True:
        state = store.etcd_state.for_reads()
        names = takewhile(span.__contains__, state.names(span.prefix, first))
        page = [*islice(names, store.tuning.etcd_step_keys)]
        if not page:
            break
        for name in page:
            if record := store.record(name):
                yield name, index_in(record), record
        first = page[-1] + "\0"
    # These come last, so that they include the keys that were deleted meanwhile.
    for name, index in store.history.deletions.since(span, 0):
        yield name, index, None

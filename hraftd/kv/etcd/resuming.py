"""
Lets an etcd watch start before the history does, if it has missed nothing in between.

Every change to a key lies on a chain that ends at the current key or at a deletion
(:mod:`hraftd.kv.etcd.deletions`), and the undo log leads from each change to the one
before. Following all chains of a range gives its first change since a revision. If a
link or a deletion has been forgotten, the watch may have missed an event.

The last link of a chain needs no undo log, so the events of a watch's first revision
can often be rebuilt. Go's client asks for that revision again when it resumes a watch
that has had no event, and Patroni starts every watch at the revision that it has read.
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import TYPE_CHECKING

from hraftd.kv.etcd.undo import Forgotten
from hraftd.kv.records import encode_index, index_in

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.kv.etcd.layout import Span
    from hraftd.kv.etcd.view import Steps
    from hraftd.kv.history import Change
    from hraftd.kv.store import KeyValueStore


def unchanged_until(
    store: KeyValueStore, span: Span, after: int, applied: int, *, wants_puts: bool
) -> Steps[int]:
    """
    Return the revision up to which a span has certainly had no change since ``after``.

    Keys may change between the steps. That hides no earlier change, because each key is
    followed back from whatever it holds when it is examined. But the search has to
    begin again if the whole state is replaced.

    :param after: a revision since the cluster's last recovery.
    :param applied: the current revision, which the result does not exceed.
    :param wants_puts: false if only deletions matter.
    """
    deletions = store.history.deletions
    if not wants_puts and deletions.is_complete(span, after):
        return min([applied, *(index - 1 for _, index in deletions.since(span, after))])
    until, has_existed = applied, False
    try:
        for count, index in enumerate(_changes(store, span, after), 1):
            if index > after:
                until = min(until, index - 1)
            else:
                has_existed = True
            if count % store.tuning.etcd_step_keys == 0:
                yield
    except Forgotten:
        return after
    # A single key that existed at the revision has been followed without a gap.
    is_whole_chain = has_existed and span.end == span.first + "\0"
    return until if is_whole_chain or deletions.is_complete(span, after) else after


def changes_at(store: KeyValueStore, span: Span, index: int) -> Steps[list[Change]]:
    """
    Rebuild the changes that one revision has made to a span, in the order of the keys.

    :raises Forgotten: if any of them may be missing.
    """
    deletions, records = store.history.deletions, {}
    for count, (name, at, record) in enumerate(_chain_ends(store, span, index - 1), 1):
        while at > index and (earlier := store.undo.before(at, name)):
            at, record = earlier[0], encode_index(earlier[0]) + earlier[1]
        if at == index:
            records[name] = record
        if count % store.tuning.etcd_step_keys == 0:
            yield
    # One revision changes a key only once. But a restore gives all keys one revision.
    is_only_key = bool(records) and span.end == span.first + "\0"
    is_since_restore = deletions.start is not None and deletions.start < index
    if not (
        (is_only_key and is_since_restore) or deletions.is_complete(span, index - 1)
    ):
        raise Forgotten
    return [(index, name, records[name], False) for name in sorted(records)]


def _changes(store: KeyValueStore, span: Span, after: int) -> Iterator[int]:
    """Yield the indexes on each chain, back to its creation or to a revision."""
    for name, index, _ in _chain_ends(store, span, after):
        yield index
        while index > after and (earlier := store.undo.before(index, name)):
            index, _ = earlier
            yield index


def _chain_ends(
    store: KeyValueStore, span: Span, after: int
) -> Iterator[tuple[str, int, bytes | None]]:
    """Yield each key in a span with its index and record, then the later deletions."""
    first = span.first
    while True:
        names = takewhile(span.__contains__, store.etcd_state.names(span.prefix, first))
        page = [*islice(names, store.tuning.etcd_step_keys)]
        if not page:
            break
        for name in page:
            if record := store.record(name):
                yield name, index_in(record), record
        first = page[-1] + "\0"
    # These come last, so that they include the keys that were deleted meanwhile.
    for name, index in store.history.deletions.since(span, after):
        yield name, index, None

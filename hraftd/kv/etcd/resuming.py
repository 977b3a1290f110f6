"""
Lets an etcd watch start before the history does, if it has missed nothing in between.

Every change to a key lies on a chain that ends at the current key or at a deletion
(:mod:`hraftd.kv.etcd.deletions`), and the undo log leads from each change to the one
before. Following all chains of a range gives its first change since a revision. If a
link or a deletion has been forgotten, the watch may have missed an event.
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import TYPE_CHECKING

from hraftd.kv.etcd.undo import Forgotten

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.kv.etcd.layout import Span
    from hraftd.kv.etcd.view import Steps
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


def _changes(store: KeyValueStore, span: Span, after: int) -> Iterator[int]:
    """Yield the indexes on each chain, back to its creation or to a revision."""
    for name, index in _chain_ends(store, span, after):
        yield index
        while index > after and (earlier := store.undo.before(index, name)):
            index, _ = earlier
            yield index


def _chain_ends(
    store: KeyValueStore, span: Span, after: int
) -> Iterator[tuple[str, int]]:
    """Yield each key in a span with its index, and then the later deletions."""
    first = span.first
    while True:
        names = takewhile(span.__contains__, store.etcd_state.names(span.prefix, first))
        page = [*islice(names, store.tuning.etcd_step_keys)]
        if not page:
            break
        for name in page:
            if stored := store.stored(name):
                yield name, stored[0]
        first = page[-1] + "\0"
    # These come last, so that they include the keys that were deleted meanwhile.
    yield from store.history.deletions.since(span, after)

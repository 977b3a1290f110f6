"""Reads the lasting history: its changes, earlier values, and single writes."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import merge
from itertools import groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING

from hraftd.node.kv.records import INDEX_BYTES, index_in, mark_of
from hraftd.node.kv.scopes import Scope

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.kv.lasting.table import Change
    from hraftd.node.kv.store import KeyValueStore

_INDEX = attrgetter("index")


def write_id(change: Change) -> str:
    """Return the name of a change's write: ``318``, or ``318.2`` in a shared entry."""
    return f"{change.index}.{change.number}" if change.number else str(change.index)


def page_of_changes(
    store: KeyValueStore, scopes: Sequence[Scope], after: int, since: float
) -> tuple[list[Change], bool]:
    """
    Return the changes after an index, and whether more follow. No index is split.

    :param since: leave out the changes that are known to precede this time.
    """
    changes = store.lasting.few_changes(scopes, store.tuning.lasting_page_items)
    if changes is None:
        changes = store.lasting.changes()
    prefixes = tuple(it.text for it in scopes if it.is_prefix)
    keys = {it.text for it in scopes}
    page: list[Change] = []
    room = store.tuning.listing_bytes
    for change in islice(changes, bisect_right(changes, after, key=_INDEX), None):
        is_selected = change.key.startswith(prefixes) or change.key in keys
        if not is_selected or 0 < change.time < since:
            continue
        is_full = len(page) >= store.tuning.lasting_page_items or room <= 0
        if is_full and change.index != page[-1].index:
            return page, True
        page.append(change)
        room -= change.text_bytes
    return page, False


def page_of_values(
    store: KeyValueStore, prefix: str, index: int, after: str
) -> tuple[dict[str, str], str | None]:
    """
    Return the permanent values at an index from which the history is complete.

    :return: a page, which may be empty, and the key after which the next page begins.
    """
    current = (key for key, _ in store.records(prefix, after))
    values: dict[str, str] = {}
    room = store.tuning.listing_bytes
    keys = groupby(merge(current, store.lasting.keys(prefix, after)))
    for examined, (key, _) in enumerate(keys, 1):
        if (value := _value_at(store, key, index)) is not None:
            values[key] = value.decode()
            room -= len(value)
        if examined == store.tuning.lasting_page_items or room <= 0:
            return values, key
    return values, None


def _value_at(store: KeyValueStore, key: str, index: int) -> bytes | None:
    for change in store.lasting.changes_of(key):
        if change.index > index:
            return change.old
    record = store.permanent_record(key)
    return None if record is None or mark_of(record) else record[INDEX_BYTES:]


def writes_at(store: KeyValueStore, index: int) -> dict[str, list[Change]]:
    """Return the remaining changes of each write at an index, by its name."""
    changes = store.lasting.changes()
    first = bisect_left(changes, index, key=_INDEX)
    entry = changes[first : bisect_right(changes, index, key=_INDEX)]
    return {name: [*some] for name, some in groupby(entry, write_id)}


def is_in_force(store: KeyValueStore, change: Change) -> bool:
    """Return whether a key is still as a change has left it."""
    if store.lasting.changes_of(change.key)[-1] is not change:
        return False
    # The table lacks what has happened to the key while it was not permanent.
    if (record := store.record(change.key)) is None:
        return change.new is None
    return change.new is not None and index_in(record) <= change.index


def is_complete_from(store: KeyValueStore, changes: Sequence[Change]) -> bool:
    """Return whether no change of a write is missing, nor any later one of its keys."""
    lasting = store.lasting
    index = changes[0].index

    def is_complete(scope: Scope) -> bool:
        end = lasting.complete_after(scope)
        return end is not None and end.at < index

    keys = [change.key for change in changes]
    # Most writes need only the first check, which covers all of their keys at once.
    return len(changes) == changes[0].total and (
        is_complete(Scope.around(keys))
        or all(is_complete(Scope(key, is_prefix=False)) for key in keys)
    )

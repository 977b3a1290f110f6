"""
Connects :mod:`hraftd.node.kv.etcd` to the store's state.

Where this module changes the behaviour of a command that predates wire version 4, the
change takes effect only once the cluster has reached that version. An old log must
still replay to the same state.
"""

from __future__ import annotations

from itertools import filterfalse, islice
from math import inf
from operator import itemgetter
from typing import TYPE_CHECKING, cast

import msgspec

from hraftd.node.kv.etcd import leases
from hraftd.node.kv.etcd.commands import Evaluated, evaluate
from hraftd.node.kv.etcd.layout import (
    CREATED,
    LEASED,
    LEASES,
    TRACKS_ALL,
    split_attachment,
)
from hraftd.node.kv.etcd.requests import FULL_ETCD_VERSION
from hraftd.node.kv.etcd.view import MAX_EXAMINED_BY_WRITE, View
from hraftd.node.kv.records import INDEX_BYTES, index_in, record_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.node.kv.etcd.commands import EtcdCommand
    from hraftd.node.kv.etcd.layout import Span, Stored
    from hraftd.node.kv.etcd.view import Changes as EtcdChanges
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.kv.records import OrderedRecords
    from hraftd.node.kv.state import Changes, StoreState


def stored_in(record: bytes | None) -> Stored | None:
    """Return the index and the value in a record, if there is one."""
    return None if record is None else (index_in(record), record[INDEX_BYTES:])


class EtcdState(msgspec.Struct, frozen=True):
    """The store's keys and expiry times, as a :class:`.view.State`."""

    records: OrderedRecords
    deadlines: OrderedRecords
    clock: int

    @classmethod
    def of(cls, contents: StoreState) -> EtcdState:
        """Return a view of the store's state, valid until that state changes."""
        ttl_table = contents.ttl_table
        return cls(contents.records, ttl_table.deadlines, ttl_table.clock)

    def freeze(self) -> EtcdState:
        """Return a read-only copy that later commands do not affect."""
        return EtcdState(self.records.freeze(), self.deadlines.freeze(), self.clock)

    def for_reads(self) -> EtcdState:
        """Return a view without the keys that etcd's API cannot show."""
        if not self.records.wide_etcd_names:
            return self
        return _WithoutWideNames(self.records, self.deadlines, self.clock)

    def get(self, name: str) -> Stored | None:
        # This repeats stored_in(), because a request may call it for many keys.
        if (record := self.records.get(name)) is None:
            return None
        return int.from_bytes(record[:INDEX_BYTES]), record[INDEX_BYTES:]

    def names(self, prefix: str, first: str) -> Iterator[str]:
        return self.records.keys(prefix, first)

    def names_before(self, end: str) -> Iterator[str]:
        return self.records.keys_before(end)

    def count(self, span: Span) -> int:
        return self.records.count(span.first, span.stop)

    def get_all(self, names: list[str]) -> list[bytes | None]:
        return self.records.get_all(names)

    def deadline(self, name: str) -> int | None:
        written = self.deadlines.get(name)
        return None if written is None else int.from_bytes(written, "big")


class _WithoutWideNames(EtcdState, frozen=True):
    """Only for reads: a command must see the keys that earlier releases let it see."""

    def names(self, prefix: str, first: str) -> Iterator[str]:
        wide = self.records.wide_etcd_names
        return filterfalse(wide.__contains__, self.records.keys(prefix, first))

    def names_before(self, end: str) -> Iterator[str]:
        wide = self.records.wide_etcd_names
        return filterfalse(wide.__contains__, self.records.keys_before(end))

    def count(self, span: Span) -> int:
        first = span.first
        stop = span.stop
        wide = [name for name in self.records.wide_etcd_names if first <= name < stop]
        return self.records.count(first, stop) - len(self.records.find_all(wide))


def plan_pause(contents: StoreState, index: int, now: int) -> Changes:
    """
    Return the changes that extend etcd leases to make up for a cluster outage.

    An outage shows up as a large gap between the cluster clock and ``now``.
    """
    return _as_records(index, leases.pause_until(EtcdState.of(contents), now))


def plan_command(
    contents: StoreState, index: int, now: int, command: EtcdCommand
) -> Steps[tuple[Evaluated, Changes]]:
    """Compute an etcd command's result and its changes, without applying them."""
    view = _view_at(contents, index, now, MAX_EXAMINED_BY_WRITE)
    result = yield from evaluate(view, command.request, command.writable)
    changes = view.finish()
    if len(changes) < view.step:
        return result, _as_records(index, changes)
    return result, (yield from _in_steps(index, changes, view.step))


def plan_expiry(
    contents: StoreState, index: int, now: int, due: Sequence[str]
) -> Steps[Changes]:
    """Compute, without applying, the changes that remove expired keys and leases."""
    view = _view_at(contents, index, now, inf)
    yield from leases.expire(view, due, now)
    return (yield from _in_steps(index, view.finish(), view.step))


def keep_live_leases(
    live: StoreState, restored: StoreState, index: int, now: int
) -> Steps[None]:
    """
    Carry the cluster's current etcd leases over into a backup being restored.

    They and their attached keys replace the backup's own leases and leased keys. The
    backup's other keys get a new ``mod_revision`` from the restore, and also a new
    ``create_revision`` if their ``version`` is 1.
    """
    count = live.tuning.step_keys
    dropped = []
    for names in leases.leased_names(EtcdState.of(restored), count):
        dropped.append(names)
        yield
    # No reader sees this state yet, so its changes are not recorded in the history.
    for names in dropped:
        restored.ttl_table.clear_ttl(restored.records.remove_all(names))
        yield
    for names in leases.leased_names(EtcdState.of(live), count):
        restored.adopt_keys(live, live.records.find_all(names))
        yield
    for name, change in plan_pause(live, index, now).items():
        assert change is not None
        restored.records.put_all((name,), (change[0],))
    if restored.records.get(CREATED) or live.records.get(CREATED):
        restored.records.put_all((CREATED,), (record_of(index, TRACKS_ALL),))


def measure_with_live_leases(live: StoreState, restored: StoreState) -> Steps[int]:
    """
    Return the size that ``restored`` would have after :func:`keep_live_leases`.

    Either state may change between two steps.
    """
    kept = yield from _leased_sizes(live)
    dropped = yield from _leased_sizes(restored)
    size = restored.data_bytes - sum(dropped.values())
    for number, name in enumerate(kept, 1):
        size += kept[name] - (0 if name in dropped else restored.bytes_of(name))
        if number % live.tuning.etcd_step_keys == 0:
            yield
    return size


def _leased_sizes(state: StoreState) -> Steps[dict[str, int]]:
    """Return the size of each lease, attachment and attached key, by name."""
    sizes = {}
    step = state.tuning.etcd_step_keys
    for prefix in LEASES, LEASED:
        name = None
        while page := [*islice(state.records.items(prefix, name), step)]:
            for name, _ in page:
                sizes[name] = state.bytes_of(name)
                if prefix == LEASED:
                    _, key = split_attachment(name)
                    sizes[key] = state.bytes_of(key)
            yield
    return sizes


def _view_at(contents: StoreState, index: int, now: int, limit: float) -> View:
    state = EtcdState.of(contents)
    view = View(
        state,
        index - 1,
        index,
        limit,
        contents.tuning.etcd_step_keys,
        reported=contents.history.etcd_revision(index - 1),
        is_full_etcd=contents.version >= FULL_ETCD_VERSION,
        get_all=state.get_all if contents.tuning.shortcuts else None,
    )
    view.changes.update(leases.pause_until(state, now))
    return view


def _as_records(index: int, changes: EtcdChanges) -> Changes:
    return {
        name: None if change is None else (record_of(index, change[0]), change[1])
        for name, change in changes.items()
    }


def _in_steps(index: int, changes: EtcdChanges, step: int) -> Steps[Changes]:
    """
    Convert etcd changes to stored records, yielding between short steps.

    Unlike :func:`_as_records`, this works in place, so removals cost almost nothing.
    """
    converted = cast("Changes", changes)
    items = iter(changes.items())
    for start in range(0, len(changes), 10 * step):
        if start:
            yield
        puts = dict(filter(itemgetter(1), islice(items, 10 * step)))
        converted.update(_as_records(index, puts))
    return converted

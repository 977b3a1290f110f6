"""A model of what a backup holds, and of what restoring it does to a cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve

from hraftd.common.encoding.values import decode_value
from hraftd.node.kv.records import Versioned
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.states import (
    LEASES,
    PAUSED,
    VERSION_4,
    State,
    read_backup,
)

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.timeline import Step

#: Keys in which the etcd API keeps its books, and which a restore may rewrite.
_BOOKKEEPING = PAUSED, "etcd/created"


def check_backup(file: bytes, start: Start, verdict: Verdict) -> tuple[int, State]:
    """Check that a new backup is current and right; return its index and its state."""
    index, found = read_backup(file)
    expected = start.timeline.at(index).state
    if index < (least := start.timeline.since(start.time)[0].index):
        details = f"a backup ends at {index}, but was begun after {least}"
        verdict.fail(Promise.BACKUPS, details)
    if mistake := _results_mistake(found, expected):
        verdict.fail(Promise.BACKUPS, f"the backup at {index} has {mistake}")
    expected = evolve(
        expected, idempotency_keys=found.idempotency_keys, restores=(), lasting=()
    )
    if difference := found.difference(expected):
        verdict.fail(Promise.BACKUPS, f"the backup at {index} has {difference}")
    return index, evolve(expected, journal_data=found.journal_data)


def _results_mistake(backup: State, live: State) -> str | None:
    """Check that a backup has every result, but only with values that keys have."""
    if [*backup.idempotency_keys] != [*live.idempotency_keys]:
        return "other idempotency keys"
    # A result has an etcd key's value with its metadata, so the bare value is no match.
    values = {it.value for key, it in live.keys.items() if key not in live.metadata}
    for name, record in backup.idempotency_keys.items():
        original = live.idempotency_keys[name]
        # The index and the digest come first.
        result: Any = decode_value(record[24:])
        wanted: Any = decode_value(original[24:])
        for read in wanted.get("results", ()) if isinstance(wanted, dict) else ():
            if isinstance(read, list) and read[0] not in values:
                read[:] = "", -abs(read[1])
        if (record[:24], result) != (original[:24], wanted):
            return f"the result {result!r:.200} instead of {wanted!r:.200}"
    return None


def restore_mistake(backup: State, steps: list[Step], *, resumes: bool) -> str | None:
    """
    Describe why the last step is not a restore of a backup; ``None`` if it is one.

    :param steps: those since the upload began. One of them carried the first chunk,
        which fixes the index and the clock that the restored keys refer to.
    :param resumes: whether the TTLs continue from when the backup was taken.
    """
    *_, before, last = (step.state for step in steps)
    found = _without_bookkeeping(last)
    epoch = 0 if last.journal is None else last.journal.epoch
    index = max((found.keys[key].index for key in _data(found)), default=epoch)
    clocks = sorted({step.state.clock for step in steps})
    if not resumes:
        clocks = [_aged_clock(backup, before, last)]
        if clocks[0] > last.clock:
            return "TTLs that are longer than in the backup"
    first, *others = (
        found.difference(_restored(backup, before, last, index, clock), is_copy=True)
        for clock in clocks
    )
    return first if all(others) else None


def _aged_clock(backup: State, live: State, last: State) -> int:
    """
    Return the time that the restore has taken for the backup's, by the live clock.

    That depends on two machines' times of day, so any restored deadline shows it.
    """
    for key in _data(backup):
        if key in backup.deadlines and key in last.deadlines and key not in live.marks:
            return last.deadlines[key] - backup.deadlines[key] + backup.clock
    return backup.clock - max(backup.deadlines.values(), default=backup.clock)


def _is_leased(state: State, key: str) -> bool:
    is_leased = key.startswith(LEASES) or state.lease_of(key) is not None
    return is_leased and state.version >= VERSION_4


def _is_ephemeral(state: State, key: str) -> bool:
    return key in state.marks or _is_leased(state, key)


def _data(state: State) -> list[str]:
    keys = (key for key in state.keys if key not in _BOOKKEEPING)
    return [key for key in keys if not _is_ephemeral(state, key)]


def _without_bookkeeping(state: State) -> State:
    keys = {key: state.keys[key] for key in state.keys if key not in _BOOKKEEPING}
    return evolve(state, keys=keys)


def _restored(backup: State, live: State, last: State, index: int, clock: int) -> State:
    """
    Return the backup's data with new indexes and deadlines, and live programs' keys.

    :param last: the observed result, which supplies the name and time of the restore,
        and the point from which the lasting history is complete again.
    """
    keys = {}
    deadlines = {}
    metadata = {}
    for key in _data(evolve(backup, version=live.version)):
        if key in backup.deadlines:
            deadline = clock + backup.deadlines[key] - backup.clock
            if deadline <= last.clock:
                continue
            deadlines[key] = deadline
        old = backup.keys[key]
        keys[key] = Versioned(old.value, index)
        if etcd := backup.metadata.get(key):
            is_new = etcd.create_revision == old.index
            metadata[key] = etcd._replace(create_revision=index) if is_new else etcd
    for key in live.keys:
        if _is_ephemeral(live, key):
            keys[key] = live.keys[key]
            deadlines.pop(key, None)
            if key in live.deadlines:
                deadlines[key] = live.deadlines[key]
            if key in live.metadata:
                metadata[key] = live.metadata[key]
    return State(
        keys,
        max(live.clock, last.clock),
        deadlines,
        live.version,
        metadata,
        backup.idempotency_keys,
        backup.journal and backup.journal._replace(epoch=index),
        last.restores,
        backup.journal_data,
        live.marks,
        (*last.lasting[:1], *live.lasting[1:]),
    )

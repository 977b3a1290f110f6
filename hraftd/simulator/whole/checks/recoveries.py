"""
Works out what a recovery must bring back, without the code that recovers.

A node's disk must hold the timeline up to the last entry that the node had applied and
reported as saved. Its later entries may never have been committed, so they form a
branch of the timeline, on which users' requests must explain every change.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.common.paths import is_dir
from hraftd.node.kv.store import KeyValueStore
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.snapshots import load
from hraftd.simulator.whole.checks.states import State
from hraftd.simulator.whole.checks.timeline import (
    Cause,
    Step,
    Timeline,
    apply_and_observe,
    cause_of,
)
from hraftd.simulator.whole.checks.transitions import check_transition
from hraftd.simulator.whole.checks.writes import check_writes
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from hraftd.raft.messages import Entry
    from hraftd.simulator.whole.machines import Machine


def saved_state(machine: Machine) -> State:
    """Return the state at the end of a stopped node's log."""
    cluster = machine.cluster
    now = machine.cluster.network.world.now
    reached, chunks, entries = _read_disk(machine)
    tuning = machine.tuning()
    store = load(chunks, tuning) if chunks else KeyValueStore(tuning)
    while entries and entries[0].index <= machine.saved:
        entry = entries.pop(0)
        reached = entry.index
        if isinstance(entry.payload, bytes):
            store.apply(entry.index, entry.payload)
    branch = Timeline(now, State.of(store))
    if machine.saved:
        expected = machine.timeline.at_entry(max(reached, machine.saved)).state
        if difference := branch.latest.state.difference(expected):
            details = f"up to entry {machine.saved}, {machine.id} saved {difference}"
            cluster.verdict.fail(Promise.BACKUPS, details)
    for entry in entries:
        if isinstance(entry.payload, bytes):
            cause = cause_of(store)
            _, steps = apply_and_observe(store, entry.index, entry.payload)
            for number, (index, state) in enumerate(steps):
                branch.add(entry.index, Step(index, now, cause(), state), number)
    for before, step in branch.transitions():
        if step.cause is not Cause.RESTORE:
            check_transition(before, step, cluster.verdict)
    check_writes(branch, cluster.history.requests, cluster.verdict)
    return branch.latest.state


def recovered_state(machine: Machine, saved: State) -> State:
    """Return the state that a recovery has written, which must be the saved one."""
    _, chunks, _ = _read_disk(machine)
    found = State.of_snapshot(chunks)
    # A recovery chooses a new index offset, and may abandon an upload.
    # The lasting history keeps its changes, but is no longer complete.
    lasting = (*found.lasting[:1], *saved.lasting[1:])
    expected = evolve(saved, restores=found.restores, lasting=lasting)
    if difference := found.difference(expected, is_copy=True):
        details = f"the recovery of {machine.id} has {difference}"
        machine.cluster.verdict.fail(Promise.BACKUPS, details)
    return found


def _read_disk(machine: Machine) -> tuple[int, list[bytes], list[Entry]]:
    """Return the index and the chunks of a node's snapshot, and the later entries."""
    if not is_dir(machine.data_dir):
        return 0, [], []
    with closing(Database(machine.data_dir, machine.id)) as database:
        stored = database.open()
        index = 0 if stored.snapshot is None else stored.snapshot.last_index
        chunks = list(stored.pieces)
        return index, chunks, [each for each in stored.entries if each.index > index]

"""Laws for every history of commands, judged by a store that is left alone."""

from collections import Counter

import pytest
from attrs import evolve

from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning, Tuning
from hraftd.node.kv.declarations import DECLARATIONS
from hraftd.node.kv.store import KeyValueStore
from hraftd.simulator.whole.checks.states import State
from tests.etcd_api.watches import load
from tests.kv.histories import History
from tests.tools.seeds import SEED

pytestmark = pytest.mark.medium

#: The lengths of the narrow histories, and of those with every command.
NARROW, WIDE = 40, 250

#: Limits that a history reaches: it abandons uploads and forgets idempotency keys.
SMALL = SharedTuning(
    idempotency_keys=3,
    idempotency_chunk_keys=1,
    expired_at_once=2,
    stale_upload_entries=1,
)

IN_SLICES = Tuning(
    many_keys=2, step_keys=1, keys_at_once=1, decoded_parts=1, etcd_step_keys=1
)

#: Each listener of a store, and what it is there to learn about.
LISTENERS = {
    "on_clock_advance": lambda store: store.clock,
    "on_accounts_change": lambda store: store.accounts,
    "on_journal_change": lambda store: State.of(store).journal,
}


def histories(narrow=30):
    for number, length in enumerate([WIDE] * 3 + [NARROW] * narrow):
        shared = SMALL if number % 4 else SharedTuning()
        judge = KeyValueStore(Tuning(shared=shared, shortcuts=False))
        history = History(f"{SEED} {number}", judge, is_narrow=length == NARROW)
        yield judge, history, range(1, length + 1)


def replica_of(judge, tuning=DEFAULT_TUNING):
    return KeyValueStore(evolve(tuning, shared=judge.tuning.shared))


def observe(store, log_index):
    index = store.client_index(log_index)
    figures = sum(store.checksums()), store.data_bytes, store.staged_bytes
    revision = store.history.etcd_revision(index)
    return State.of(store), store.accounts, index, revision, figures


def changes_after(store, index):
    """Return what watchers are sent. Within one index, the order is not defined."""
    position = store.history.position_after(index)
    changes, _ = store.history.read(position, "", index, 9999, 1 << 30)
    return Counter(change for change, _ in changes)


def listen(store):
    """Return what the listeners know, if they look only when they are called."""
    known = {name: look(store) for name, look in LISTENERS.items()}
    for name, look in LISTENERS.items():
        setattr(store, name, lambda n=name, f=look: known.update({n: f(store)}))
    return known


def facts(store):
    return {name: look(store) for name, look in LISTENERS.items()}


def test_store_that_is_replaced_by_its_snapshot_goes_on_like_one_that_is_not():
    kinds, seen = set(), set()
    for judge, history, indexes in histories():
        store = replica_of(judge)
        for index in indexes:
            entry, before = history.next_entry(), judge.client_index(index - 1)
            assert store.apply(index, entry) == judge.apply(index, entry)
            assert changes_after(store, before) == changes_after(judge, before)
            if history.random() < 0.3:
                chunks, store = list(store.snapshot()), replica_of(judge)
                load(store, chunks)
                seen.add((store.is_restoring, store.restore_offset > 0))
            assert observe(store, index) == observe(judge, index)
            # Otherwise a late retry of a forgotten write would be applied again.
            forgotten = judge.idempotency_table.forgotten_index
            assert store.idempotency_table.forgotten_index >= forgotten
        kinds |= history.kinds
    assert kinds == set(DECLARATIONS)
    assert len(seen) == 4


def test_later_snapshot_tells_listeners_what_the_log_would_or_to_start_over():
    for judge, history, indexes in histories():
        store, applied = replica_of(judge), 0
        known = listen(store)
        for index in indexes:
            entry = history.next_entry()
            judge.apply(index, entry)
            if applied == index - 1 and history.random() < 0.8:
                store.apply(applied := index, entry)
            elif history.random() < 0.2:
                epoch, applied = store.history.epoch, index
                load(store, list(judge.snapshot()))
                latest = store.client_index(index)
                assert store.history.epoch != epoch
                assert store.history.complete_after(latest) == latest
            if applied == index:
                assert known == facts(judge)
                assert observe(store, index) == observe(judge, index)


def test_slices_and_shortcuts_have_the_effect_of_the_plain_path():
    sliced = 0
    for judge, history, indexes in histories(narrow=100):
        store = replica_of(judge, IN_SLICES)
        known = listen(store)
        for index in indexes:
            entry, before = history.next_entry(), judge.client_index(index - 1)
            steps = store.apply_in_steps(index, entry)
            sliced += steps is not None
            result = run_to_completion(steps) if steps else store.apply(index, entry)
            assert result == judge.apply(index, entry)
            assert changes_after(store, before) == changes_after(judge, before)
            assert observe(store, index) == observe(judge, index)
            assert known == facts(judge)
    assert sliced

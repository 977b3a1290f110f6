"""
The key-value store: commands change it, a snapshot freezes it, and a restore replaces
it. None of these blocks for long.
"""

import gc
import os
import subprocess
import sys
import tracemalloc
from copy import deepcopy
from typing import TYPE_CHECKING, Any

import pytest
from attrs import define, field
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from zope.interface.verify import verifyObject

from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning, Tuning
from hraftd.interfaces import IStateMachine
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import (
    ChangedAt,
    HasValue,
    NotChangedAt,
)
from hraftd.node.kv.results import (
    IdempotencyKeyReused,
    RecordedResult,
    Removed,
    result_of,
)
from hraftd.node.kv.store import KeyValueStore
from hraftd.testing.testbed.checks.model import Model
from tests.kv.commands import in_lines
from tests.kv.stores import COMMANDS, PAIRS, restore, restored

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from hraftd.node.kv.commands import Command


def put(store: KeyValueStore, index: int, **values: str) -> None:
    store.apply(index, encode_command(Set(tuple(values.items()))))


def test_store_provides_istatemachine() -> None:
    verifyObject(IStateMachine, KeyValueStore())


def test_keys_add_few_objects_for_the_garbage_collector_to_track() -> None:
    held = KeyValueStore()
    gc.collect()
    before = len(gc.get_objects())
    for number in range(5000):
        put(held, number + 1, **{f"key {number}": "value"})
    for _ in held.snapshot():
        put(held, 5001, a="b")
    copy = restored(held.snapshot())
    assert len(held) == len(copy) == 5001
    gc.collect()
    assert len(gc.get_objects()) - before < len(held) / 10


def test_only_one_snapshot_can_be_open_at_a_time() -> None:
    """A snapshot ends when it is closed, garbage collected or read to the end."""
    store = KeyValueStore()
    put(store, 1, a="1")
    pieces = store.snapshot()
    with pytest.raises(RuntimeError, match="another snapshot"):
        store.snapshot()
    pieces.close()
    assert list(pieces) == []
    assert len(list(store.snapshot())) == 1
    dropped = store.snapshot()
    del dropped
    gc.collect()
    exhausted = store.snapshot()
    assert len(list(exhausted)) == 1
    store.snapshot().close()


@pytest.mark.medium
def test_snapshot_does_not_depend_on_the_hash_seed() -> None:
    script = (
        "from hraftd.node.kv.codec import encode_command\n"
        "from hraftd.node.kv.commands import Set\n"
        "from hraftd.node.kv.store import KeyValueStore\n"
        "store = KeyValueStore()\n"
        "pairs = tuple((str(number), 'v') for number in range(100))\n"
        "store.apply(1, encode_command(Set(pairs)))\n"
        "print([*store.snapshot()])\n"
    )
    first, second = (
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            check=True,
            timeout=30,
        ).stdout
        for seed in ("1", "2")
    )
    assert len(first) > 1000
    assert first == second


class _Held:
    """Tracks when a store of 4 MB in 4,096 keys frees memory, and how much."""

    #: The total size of the values, in bytes.
    FULL = 4096 * 1024
    #: The most that may be freed at once: a snapshot chunk and the rest of a leaf, plus
    #: Python's overhead for each value.
    MOST = 1.1 * (DEFAULT_TUNING.chunk_bytes + DEFAULT_TUNING.leaf_bytes)

    def __init__(self) -> None:
        self.store = KeyValueStore()
        for number in range(4096):
            put(self.store, number + 1, **{str(number): "v" * 1024})
        # The history consists of a few objects, and is freed all at once.
        self.store.history.forget()
        self._index = 4096
        self._last, _ = tracemalloc.get_traced_memory()
        #: The most that was freed at once, in bytes.
        self.most = 0
        #: The total that was freed.
        self.total = 0

    def poll(self) -> None:
        held, _ = tracemalloc.get_traced_memory()
        self.most = max(self.most, self._last - held)
        self.total += self._last - held
        self._last = held

    def reset_with(self, store: KeyValueStore) -> None:
        """Reset the measurements, and use another store from now on."""
        self.store = store
        self.most = self.total = 0
        self.poll()
        self.most = self.total = 0

    def apply_more(self) -> None:
        for _ in range(100):
            self._index += 1
            self.store.apply(self._index, encode_command(Delete("none")))
            self.poll()

    def assert_freed_incrementally(self) -> None:
        """Check that all of the memory was freed, and never much of it at once."""
        assert self.total > 0.9 * self.FULL
        assert self.most < self.MOST


@pytest.fixture
def held() -> Iterator[_Held]:
    """Return a store whose memory use is traced."""
    tracemalloc.start()
    try:
        yield _Held()
    finally:
        tracemalloc.stop()


@pytest.mark.medium
def test_replaced_state_is_freed_incrementally_after_a_restore(held: _Held) -> None:
    """Freeing a million keys at once would take a tenth of a second."""
    restore(held.store, KeyValueStore().snapshot())
    held.poll()
    assert held.most < held.MOST
    held.apply_more()
    held.assert_freed_incrementally()


@pytest.mark.medium
def test_state_replaced_by_one_restore_is_freed_during_the_next_restore(
    held: _Held,
) -> None:
    """States must not pile up if only snapshots arrive, and no commands."""
    restore(held.store, KeyValueStore().snapshot())
    held.poll()
    no_keys = b"K" + bytes(4)
    pieces = [b"\x03" + bytes(32) + no_keys] + [no_keys] * 100
    restoration = held.store.restore()
    for piece in pieces:
        restoration.add(piece)
        held.poll()
    held.assert_freed_incrementally()


@pytest.mark.medium
def test_closing_a_snapshot_frees_its_state_incrementally(held: _Held) -> None:
    pieces = held.store.snapshot()
    restore(held.store, KeyValueStore().snapshot())
    held.apply_more()
    pieces.close()
    held.poll()
    held.apply_more()
    held.assert_freed_incrementally()


@pytest.mark.medium
def test_snapshot_frees_records_as_they_are_read(held: _Held) -> None:
    """Only records that nothing else needs can be freed."""
    pieces = held.store.snapshot()
    restore(held.store, KeyValueStore().snapshot())
    held.apply_more()
    for _ in pieces:
        held.poll()
    held.poll()
    assert held.total > 0.9 * held.FULL
    assert held.most < 0.2 * held.FULL


@pytest.mark.medium
@pytest.mark.parametrize("is_superseded", [True, False])
def test_data_of_an_abandoned_restore_is_freed_incrementally(
    held: _Held, is_superseded: bool
) -> None:
    """The restore is abandoned in favour of a later snapshot, or of the log."""
    other = KeyValueStore()
    given_up = other.restore()
    for piece in held.store.snapshot():
        given_up.add(piece)
    restore(held.store, KeyValueStore().snapshot())
    held.apply_more()
    held.reset_with(other)
    if is_superseded:
        restore(other, KeyValueStore().snapshot())
    else:
        given_up.abandon()
    del given_up
    held.poll()
    held.apply_more()
    held.assert_freed_incrementally()
    assert len(other) == 0


def _are_lines(pairs: tuple[tuple[str, str], ...]) -> bool:
    return bool(pairs) and "\n" not in "".join(map("".join, pairs))


@define
class StoreModel:
    """Adds expiry and idempotency keys to the testbed's model of the keys."""

    keys: Model = field(factory=Model)
    #: In log order: the idempotency key, the command, and its result.
    idempotency_keys: list[tuple[str, Command, RecordedResult]] = field(factory=list)

    def copy(self) -> StoreModel:
        return StoreModel(deepcopy(self.keys), [*self.idempotency_keys])

    def apply(self, index: int, command: Command) -> Any:
        match command:
            case Timestamped(now, inner):
                self.keys.clock = max(self.keys.clock, now)
                if inner is not None:
                    return self.apply(index, inner)
                for key, deadline in [*self.keys.deadlines.items()]:
                    if deadline <= self.keys.clock:
                        self.keys.record(key, index, None)
                return None
            case Idempotent(idempotency_key, write):
                for known, other, done in self.idempotency_keys:
                    if known == idempotency_key:
                        return (
                            done if other == write else IdempotencyKeyReused(done.index)
                        )
                done = RecordedResult(index, self.apply(index, write))
                self.idempotency_keys.append((idempotency_key, write, done))
                # StoreMachine keeps six idempotency keys, in chunks of two.
                if len(self.idempotency_keys) > 6:
                    del self.idempotency_keys[:2]
                return done
            case DeletePrefix():
                return Removed(self.keys.apply(index, command))
        return self.keys.apply(index, command)

    def check(self, store: KeyValueStore) -> None:
        """Check that a store has the same contents as the model."""
        found = tuple(sorted(self.keys.state().items()))
        page = store.page("", None, 100)
        assert (page.items, page.more) == (found, False)
        assert len(store) == len(found)
        assert all(store.get(key) == value for key, value in found)
        deadlines = self.keys.deadlines.values()
        assert store.deadlines == len(deadlines)
        assert store.next_due == min(deadlines, default=None)
        assert (store.clock, store.idempotency_keys) == (
            self.keys.clock,
            len(self.idempotency_keys),
        )


class StoreMachine(RuleBasedStateMachine):
    """Commands interleaved with starting, reading, ending and restoring snapshots."""

    #: Keys per leaf: either few enough for many leaves, or enough for a single leaf.
    leaf_keys = 2
    leaf_bytes = 64 * 1024

    def __init__(self) -> None:
        super().__init__()
        self.tuning = Tuning(
            shared=SharedTuning(idempotency_keys=6, idempotency_chunk_keys=2),
            leaf_keys=self.leaf_keys,
            leaf_bytes=self.leaf_bytes,
            chunk_keys=2,
        )
        self.store = KeyValueStore(self.tuning)
        self.model = StoreModel()
        self.index = 0
        self.reading: Generator[bytes] | None = None
        self.pieces: list[bytes] = []
        self.at_snapshot = StoreModel()
        self.last: tuple[list[bytes], StoreModel] | None = None

    @rule(command=COMMANDS)
    def apply(self, command: Command) -> None:
        self.index += 1
        result = result_of(self.store.apply(self.index, encode_command(command)))
        assert result == self.model.apply(self.index, command)

    @precondition(lambda self: self.model.keys.state())
    @rule()
    def compare(self) -> None:
        """Try conditions that match or nearly match, which random ones seldom do."""
        key, held = min(self.model.keys.state().items())
        values = held.value, held.value[1:], held.value[:-1], f"x{held.value}"
        indexes = (held.index,), (held.index - 1, held.index + 1), (0, held.index)
        for condition in (
            *(HasValue(key, value) for value in values),
            *(ChangedAt(key, each) for each in indexes),
            *(NotChangedAt(key, each) for each in indexes),
        ):
            self.apply(Transaction((condition,), (Get(key),), ()))

    @rule(pairs=PAIRS.filter(_are_lines))
    def set_in_lines(self, pairs: tuple[tuple[str, str], ...]) -> None:
        self.index += 1
        self.store.apply(self.index, in_lines(Set(pairs)))
        self.model.apply(self.index, Set(pairs))

    @precondition(lambda self: self.reading is None)
    @rule()
    def begin(self) -> None:
        self.reading = self.store.snapshot()
        self.pieces = []
        self.at_snapshot = self.model.copy()

    @precondition(lambda self: self.reading is not None)
    @rule()
    def read(self) -> None:
        """Read the next chunk; at the end, check the state that the chunks restore."""
        assert self.reading is not None
        piece = next(self.reading, None)
        if piece is not None:
            self.pieces.append(piece)
            return
        self.reading = None
        self.last = self.pieces, self.at_snapshot
        copy = restored(self.pieces, self.tuning)
        self.at_snapshot.check(copy)
        for idempotency_key, command, done in self.at_snapshot.idempotency_keys:
            retry = encode_command(Idempotent(idempotency_key, command))
            assert result_of(copy.apply(self.index + 1, retry)) == done

    @precondition(lambda self: self.reading is not None)
    @rule()
    def close(self) -> None:
        assert self.reading is not None
        self.reading.close()
        self.reading = None

    @precondition(lambda self: self.last is not None)
    @rule()
    def restore(self) -> None:
        assert self.last is not None
        pieces, state = self.last
        restore(self.store, pieces)
        self.model = state.copy()

    @invariant()
    def matches_model(self) -> None:
        self.model.check(self.store)


class OneLeaf(StoreMachine):
    leaf_keys = 1024


class SmallLeaves(StoreMachine):
    """The same machine, with leaves that are limited by their bytes."""

    leaf_keys = 1024
    leaf_bytes = 40


TestStore = pytest.mark.slow(StoreMachine.TestCase)
TestStoreInOneLeaf = OneLeaf.TestCase
TestStoreInSmallLeaves = SmallLeaves.TestCase
TestStore.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestStoreInOneLeaf.settings = TestStoreInSmallLeaves.settings = settings(
    max_examples=40, stateful_step_count=40, deadline=None
)

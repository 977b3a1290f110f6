"""Idempotent writes are applied once, whatever happens between retries."""

import gc

import pytest

from hraftd.common.encoding.values import encode_value
from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning, Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Get, Idempotent, Set, Transaction, Write
from hraftd.node.kv.idempotency import IdempotencyTable
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import RecordedResult, Result, result_of
from hraftd.node.kv.store import KeyValueStore
from tests.kv.stores import restored

LIMITS = DEFAULT_TUNING.shared

A = Set((("a", "1"),))
B = Set((("a", "2"),))


def once(
    store: KeyValueStore, index: int, idempotency_key: str, command: Write
) -> Result:
    return result_of(
        store.apply(index, encode_command(Idempotent(idempotency_key, command)))
    )


def test_retry_is_not_applied_again() -> None:
    """A retried write is applied once, and has one result (jetcd 0.8.2)."""
    store = KeyValueStore()
    assert once(store, 7, "t", A) == RecordedResult(7, None)
    store.apply(8, encode_command(B))
    assert once(store, 9, "t", A) == RecordedResult(7, None)
    assert store.get("a") == Versioned("2", 8)


@pytest.mark.medium
def test_oldest_idempotency_key_is_evicted_first() -> None:
    """
    The number of idempotency keys is limited, and their age is their position in the
    log.
    """
    table = IdempotencyTable()
    for index in range(1, LIMITS.idempotency_keys + 1):
        table.remember(f"t{index}", index, bytes(16), encode_value(None))
    assert len(table) == LIMITS.idempotency_keys
    first = table.find("t1")
    assert first is not None
    assert first.index == 1
    table.remember(
        "one more",
        LIMITS.idempotency_keys + 1,
        bytes(16),
        encode_value(None),
    )
    assert len(table) == LIMITS.idempotency_keys - LIMITS.idempotency_chunk_keys + 1
    assert table.find("t1") is None
    assert table.find(f"t{LIMITS.idempotency_chunk_keys}") is None
    assert table.find(f"t{LIMITS.idempotency_chunk_keys + 1}") is not None
    table.remember("t1", LIMITS.idempotency_keys + 2, bytes(16), encode_value(True))
    again = table.find("t1")
    assert again is not None
    assert again.index == LIMITS.idempotency_keys + 2
    # Removing the old idempotency key from the map later must not remove the new one.
    for index in range(
        LIMITS.idempotency_keys + 3,
        LIMITS.idempotency_keys + 4 * LIMITS.idempotency_chunk_keys,
    ):
        table.remember(f"t{index}", index, bytes(16), encode_value(None))
    assert table.find("t1") == again


def test_stored_results_stay_within_the_byte_limit() -> None:
    """Large results evict many small idempotency keys, and are not held for long."""
    shared = SharedTuning(
        idempotency_bytes=20_000,
        idempotency_chunk_bytes=2_000,
        # Clear so few at a time that the large results would have to wait a long time.
        idempotency_chunk_keys=4,
    )
    table = IdempotencyTable(Tuning(shared=shared))
    for index in range(1, 401):
        table.remember(f"{index:>8}", index, bytes(16), encode_value(None))
    assert len(table) == 400
    for index in range(401, 500):
        table.remember(f"{index:>8}", index, bytes(16), encode_value("x" * 5_000))
        assert table._bytes <= 20_000
        kept = sum(
            len(idempotency_key) + len(record)
            for chunk in (*table._records._leaves, *table._chunks, *table._dropped)
            for idempotency_key, record in chunk.items()
        )
        # One copy in the map, one in the chunks, plus whatever is being cleared.
        assert kept <= 4 * 20_000
    assert len(table) == 3
    assert table.find("     497") is not None
    assert table.find("     496") is None


def test_idempotency_table_chunks_stay_within_the_byte_limit() -> None:
    """Small chunks mean that only a little is evicted at a time."""
    table = IdempotencyTable()
    for index in range(1, 50):
        table.remember(str(index), index, bytes(16), encode_value("x" * 100_000))
    sizes = [sum(map(len, chunk.values())) for chunk in table.view()]
    # A chunk may exceed the limit by one record: the value and a little overhead.
    assert max(sizes) < LIMITS.idempotency_chunk_bytes + 101_000
    # Eleven of the 49 records fill a chunk of 1 MiB.
    assert len(sizes) == 5


@pytest.mark.medium
def test_store_restored_from_a_snapshot_evicts_the_same_idempotency_keys() -> None:
    """Its chunks start at the same idempotency keys as the original's."""
    tuning = Tuning(
        shared=SharedTuning(
            idempotency_keys=20,
            idempotency_chunk_keys=4,
            idempotency_bytes=700,
            idempotency_chunk_bytes=130,
        )
    )
    for moment in range(1, 60):
        store, copy = KeyValueStore(tuning), KeyValueStore(tuning)
        for index in range(1, 120):
            if index == moment:
                copy = restored(store.snapshot(), tuning)
            # Some of them have larger results.
            command = (
                Transaction((), (Get("a"),) * (index % 7 == 0)) if index % 3 else A
            )
            result = once(store, index, f"t{index}", command)
            if index >= moment:
                assert once(copy, index, f"t{index}", command) == result
        assert store.idempotency_keys == copy.idempotency_keys
        assert [*store.snapshot()] == [*copy.snapshot()]


@pytest.mark.medium
def test_idempotency_keys_are_not_tracked_by_the_garbage_collector() -> None:
    gc.collect()
    before = len(gc.get_objects())
    store = KeyValueStore()
    for index in range(1, 5001):
        once(store, index, f"token-{index}", A)
    copy = restored(store.snapshot())
    assert store.idempotency_keys == copy.idempotency_keys == 5000
    # The undo log has an item for each write, up to a limit of its own.
    del store
    # The collector can untrack a tuple only after the tuples in it, which are two deep.
    for _ in range(3):
        gc.collect()
    assert len(gc.get_objects()) < before + 200

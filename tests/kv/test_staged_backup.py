"""A backup arrives chunk by chunk, and takes effect atomically or not at all."""

import pytest

from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    BackupChunk,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.store import KeyValueStore
from tests.kv.backups import Restored, backup
from tests.kv.stores import restored
from tests.tools.memory import reachable_bytes


def state_of(store: KeyValueStore) -> bytes:
    return b"".join(store.snapshot())


def test_backup_replaces_the_state_atomically_at_the_last_chunk() -> None:
    pieces = backup()
    assert len(pieces) > 3
    restored = Restored()
    store = restored.store
    assert restored.put("r", *pieces) == [{"keys": 2}] * len(pieces)
    assert [key for key, _ in store.page("", None, 9).items] == ["a", "z"]
    assert restored.put("r", b"", first=len(pieces)) == [{"keys": 3}]
    found = {key: one.value for key, one in store.page("", None, 9).items}
    assert found == {"a": "1", "b": "2", "brief": "3"}


def test_restore_assigns_new_indexes_and_keeps_idempotency_keys_and_ttls() -> None:
    """
    Each key gets an index that no other change has had. A deadline is as far away as it
    was when the backup was made. Only writes whose idempotency keys are in the backup
    count as done.
    """
    restored = Restored()
    pieces = backup()
    restored.put("r", *pieces, b"")
    store = restored.store
    indexes = {one.index for _, one in store.page("", None, 9).items}
    assert indexes == {3}
    assert (store.clock, store.next_due) == (10_000, 10_500)
    again = restored.apply(Idempotent("token", Set((("a", "1"), ("b", "2")))))
    assert again["first"] == 70
    anew = restored.apply(Idempotent("old", Set((("a", "old"), ("z", "old")))))
    assert anew["first"] == restored.index


def test_indexes_do_not_decrease_after_restoring_a_backup_with_higher_indexes() -> None:
    """Indexes never decrease."""
    longer = Restored()
    pieces = backup()
    longer.put("r+500", *pieces, b"")
    assert longer.store.get("a").index == 503
    longer.apply(Set((("a", "2"),)))
    copy = restored(longer.store.snapshot())
    for store in (longer.store, copy):
        assert store.get("a").index == longer.index + 500
    assert "behind the leader" in str(longer.put("s", pieces[0]))
    copy.reset_index_offset()
    assert (copy.index_offset, restored(copy.snapshot()).index_offset) == (0, 0)


def test_ttls_keep_counting_down_during_a_restore() -> None:
    restored = Restored()
    pieces = backup()
    restored.put("r", pieces[0])
    restored.apply(Timestamped(10_400))
    restored.put("r", *pieces[1:], b"", first=1)
    assert (restored.store.clock, restored.store.next_due) == (10_400, 10_500)
    restored.apply(Timestamped(10_500))
    assert restored.store.get("brief") is None


def test_duplicate_backup_chunks_do_not_affect_the_restore() -> None:
    """A chunk whose outcome is unknown is sent again, and so is the final command."""
    once, twice = Restored(), Restored()
    pieces = backup()
    once.put("r", *pieces, b"")
    for number, piece in enumerate((*pieces, b"")):
        for _ in range(2):
            result = twice.store.apply(
                3 + number, encode_command(BackupChunk("r", number, piece))
            )
            assert "keys" in result
    assert state_of(once.store) == state_of(twice.store)
    # Even the first chunk is harmless, long after the end.
    assert once.put("r", pieces[0]) == [{"keys": 3}]
    assert state_of(once.store) == state_of(twice.store)


@pytest.mark.parametrize("at", range(6))
def test_restore_can_continue_from_a_snapshot_taken_midway(at: int) -> None:
    straight, after = Restored(), Restored()
    pieces = [*backup(), b""]
    straight.put("r", *pieces)
    after.put("r", *pieces[:at])
    fresh = restored(after.store.snapshot())
    assert state_of(fresh) == state_of(after.store)
    after.store = fresh
    after.put("r", *pieces[at:], first=at)
    assert state_of(fresh) == state_of(straight.store)


def test_new_restore_aborts_the_previous_one() -> None:
    """Their chunks are never mixed."""
    restored = Restored()
    pieces = backup()
    restored.put("first", *pieces[:2])
    assert restored.put("second", pieces[0]) == [{"keys": 2}]
    sentence = "this restore was abandoned, or another restore has started"
    assert restored.put("first", pieces[2], first=2) == [{"unusable": sentence}]
    restored.put("second", *pieces[1:], b"", first=1)
    assert len(restored.store) == 3


def test_abandoned_restore_expires_and_blocks_no_other_command() -> None:
    restored = Restored(Tuning(shared=SharedTuning(stale_upload_entries=5)))
    untouched = Restored()
    pieces = backup()
    restored.put("r", *pieces[:2])
    for number in range(6):
        assert state_of(restored.store) != state_of(untouched.store)
        restored.apply(Delete(f"none{number}"))
    assert state_of(restored.store) == state_of(untouched.store)
    [result] = restored.put("r", pieces[2], first=2)
    assert "abandoned" in result["unusable"]


@pytest.mark.parametrize("damaged", [0, 1, -1])
def test_restoring_a_damaged_backup_fails_and_leaves_the_store_unchanged(
    damaged: int,
) -> None:
    restored, untouched = Restored(), Restored()
    pieces = [*backup(), b""]
    if damaged < 0:
        # A chunk is missing at the end.
        del pieces[-2]
    else:
        pieces[damaged] = b"\xff" + pieces[damaged]
    results = restored.put("r", *pieces)
    first = next(result for result in results if "unusable" in result)
    assert "the backup cannot be restored: " in first["unusable"]
    assert state_of(restored.store) == state_of(untouched.store)


def test_restore_with_a_missing_chunk_is_refused() -> None:
    """No chunk is accepted in place of another."""
    restored = Restored()
    pieces = backup()
    restored.put("r", pieces[0])
    [result] = restored.put("r", pieces[2], first=2)
    assert result == {"unusable": "a chunk of the backup is missing"}


def test_staged_backup_is_held_once_and_saved_unchanged() -> None:
    source = KeyValueStore(Tuning(chunk_bytes=20_000))
    for index in range(1, 400, 2):
        key = f"é{index}"
        source.apply(index, encode_command(Set(((key, f"{index:05000}"),))))
        reading = Idempotent(f"token{index}", Transaction((), (Get(key),), ()))
        source.apply(index + 1, encode_command(reading))
    pieces = list(source.snapshot())
    staging = Restored()
    before = reachable_bytes(staging.store)
    staging.put("r", *pieces)
    assert reachable_bytes(staging.store) - before < 1.25 * sum(map(len, pieces))
    for store in (staging.store, restored(staging.store.snapshot())):
        saved = state_of(store)
        assert all(piece in saved for piece in pieces)

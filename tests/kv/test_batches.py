"""
Batches: their encoding, their effect, and how they affect idempotency keys and
snapshots.
"""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.node.kv.batches import batched
from hraftd.node.kv.codec import command_version, decode_command, encode_command
from hraftd.node.kv.commands import (
    BackupChunk,
    Batch,
    BatchedWrite,
    Delete,
    Expire,
    Get,
    Idempotent,
    RequireVersion,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.declarations import keys_of
from hraftd.node.kv.results import RecordedResult, Skipped, result_of
from hraftd.node.kv.store import KeyValueStore
from tests.kv.commands import batch
from tests.kv.stores import COMMANDS, WRITES, restored


def test_batch_encoding_is_stable() -> None:
    """Batches are stored in logs, so no class may change its tag or field order."""
    conditions = (
        *(Exists("a"), Absent("b"), HasValue("c", "1")),
        *(ChangedAt("d", (2,)), NotChangedAt("e", (3,))),
    )
    write = Transaction(conditions, (Set((("f", "4"),), 5), Delete("g")), (Get("h"),))
    command = Batch((BatchedWrite(write, "t", bytes(16)), BatchedWrite(Delete("i"))), 6)
    encoded = encode_command(command)
    assert encoded[:1] == b"B"
    assert msgspec.msgpack.decode(encoded[1:]) == [
        [
            [
                [
                    "T",
                    [
                        *(["E", "a"], ["A", "b"], ["V", "c", "1"]),
                        *(["I", "d", [2]], ["N", "e", [3]]),
                    ],
                    [["S", [["f", "4"]], 5], ["D", "g"]],
                    [["G", "h"]],
                ],
                "t",
                bytes(16),
            ],
            [["D", "i"], None, b""],
        ],
        6,
    ]
    assert decode_command(encoded) == command
    assert (
        command_version(encoded)
        == command_version(encode_command(Timestamped(1, command)))
        == 4
    )


@pytest.mark.parametrize(
    "write",
    [
        [["S", [["k", "v"]], 0]],
        [["S", [["k", "v"]], 2**63]],
        [["G", "k"]],
        [["Z", "k"]],
        [["D", b"k"]],
        [["D", "k"], "a b", bytes(16)],
        [["D", "k"], "a\n", bytes(16)],
        [["D", "k"], "", bytes(16)],
        [["D", "k"], "t", bytes(15)],
        [["D", "k"], "t"],
    ],
)
def test_batch_with_a_malformed_write_is_refused(write: list) -> None:
    with pytest.raises(CodecError, match="the batch is malformed"):
        decode_command(b"B" + msgspec.msgpack.encode([[write], 0]))


def test_require_version_command_has_a_stable_encoding() -> None:
    encoded = encode_command(RequireVersion(4))
    assert (encoded, command_version(encoded)) == (b"U\0\0\0\4", 4)
    assert decode_command(encoded) == RequireVersion(4)
    with pytest.raises(CodecError, match="unsupported wire version 99"):
        decode_command(encode_command(RequireVersion(99)))


def test_batch_that_is_truncated_corrupt_or_has_trailing_bytes_is_refused() -> None:
    encoded = batch((Delete("é"), "t"))
    broken = [encoded[:end] for end in range(len(encoded))]
    for data in (*broken, encoded + b"\0", encoded.replace(b"\xa9", b"\xff", 1)):
        with pytest.raises(CodecError):
            decode_command(data)


@pytest.mark.medium
@given(st.lists(COMMANDS, max_size=6), st.lists(st.tuples(WRITES, st.booleans())))
@settings(max_examples=150, deadline=None)
def test_batched_write_has_the_same_outcome_as_an_unbatched_write(before, candidates):
    writes, changed, read = [], set(), set()
    for number, (write, has_token) in enumerate(candidates):
        changes, reads = keys_of(write)
        if changed.isdisjoint(changes + reads) and read.isdisjoint(changes):
            writes.append((write, f"t{number}" if has_token else None))
            changed.update(changes)
            read.update(reads)
    together, alone = KeyValueStore(), KeyValueStore()
    for index, command in enumerate(before, 1):
        for store in together, alone:
            store.apply(index, encode_command(command))
    results = together.apply(10, batch(*writes))
    assert results == [alone.apply(10, encode_command(write)) for write, _ in writes]
    assert together.page("", None, 99) == alone.page("", None, 99)
    assert (together.deadlines, together.next_due) == (alone.deadlines, alone.next_due)
    copy = restored(together.snapshot())
    for (write, idempotency_key), result in zip(writes, results, strict=True):
        if idempotency_key:
            retry = copy.apply(11, encode_command(Idempotent(idempotency_key, write)))
            assert result_of(retry) == RecordedResult(10, result_of(result))


def test_write_skipped_in_a_batch_changes_nothing_and_stores_no_idempotency_key() -> (
    None
):
    store = KeyValueStore()
    store.apply(1, encode_command(Set((("large", "x" * 92),))))
    writes = [
        (Transaction((), (Set(((key, ""),)), Get("large"))), key) for key in "abc"
    ]
    results = store.apply(2, batch(*writes, (Delete("d"), None), result_bytes=200))
    assert result_of(results[2]) == Skipped(200)
    assert results[3] is False
    assert [key for key in "abc" if store.get(key)] == ["a", "b"]
    assert [key for key in "abc" if store.knows_idempotency_key(key)] == ["a", "b"]
    # The results of retries count too.
    results = store.apply(3, batch(*writes, result_bytes=199))
    assert [type(result_of(each)) for each in results] == [
        RecordedResult,
        Skipped,
        Skipped,
    ]


def test_idempotency_keys_from_one_entry_are_evicted_together() -> None:
    """
    Otherwise a node restored from a snapshot would remember different idempotency
    keys.
    """
    tuning = Tuning(shared=SharedTuning(idempotency_keys=16, idempotency_chunk_keys=4))
    store, names = KeyValueStore(tuning), []
    for index in range(1, 30):
        new = [f"{index}.{number}" for number in range(1 + index % 5)]
        names += new
        store.apply(index, batch(*((Delete(name), name) for name in new)))
        copy = restored(store.snapshot(), tuning)
        known = [name for name in names if store.knows_idempotency_key(name)]
        assert known == [name for name in names if copy.knows_idempotency_key(name)]
        assert len(known) == store.idempotency_keys <= tuning.shared.idempotency_keys


def test_snapshots_keep_the_old_format_until_a_batch_command_is_applied() -> None:
    store = KeyValueStore()
    store.apply(1, encode_command(Idempotent("t", Delete("k"))))
    old = list(store.snapshot())
    assert (old[0][0], restored(old).version) == (3, 1)
    store.apply(2, batch((Delete("k"), None)))
    new = list(store.snapshot())
    assert (new[0][0], restored(new).version) == (4, 4)
    # An old backup does not lower the version: the batch is still in the log.
    for number, piece in enumerate([*old, b""]):
        store.apply(3 + number, encode_command(BackupChunk("name", number, piece)))
    assert store.knows_idempotency_key("t")
    assert store.version == 4


@pytest.mark.parametrize(
    "write",
    [
        Set((("k", "\ud800"),)),
        Set((("k", "v"),), 0),
        Set((("k", "v"),), 2**64),
        Transaction((), (Expire("k", 0),)),
    ],
    ids=ascii,
)
def test_write_that_would_stop_every_node_is_kept_out_of_a_batch(write) -> None:
    with pytest.raises(CodecError):
        batched(write, None)

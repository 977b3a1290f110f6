"""
Applies a :class:`~hraftd.node.kv.commands.Batch`: several clients' writes at one index.

No write depends on another, so all of them are evaluated against the state before the
entry, and their changes are then made together.

The leader returns all results in one message to the follower that forwarded the batch,
so the results share a size limit. A write whose result would exceed the limit is
skipped: it changes nothing, its idempotency key stays unused, and the node that
batched it resubmits it as a separate command. One client's large result therefore never
makes another client's write fail.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.codec.messagepack import check_write
from hraftd.node.kv.commands import BatchedWrite, Delete, Idempotent, Set
from hraftd.node.kv.idempotency import digest_of
from hraftd.node.kv.records import INDEX_BYTES, Versioned, encode_index
from hraftd.node.kv.results import (
    MAX_RESULT_BYTES,
    RecordedResult,
    Skipped,
    TooLarge,
    TransactionResult,
    encode_result,
)
from hraftd.node.kv.state import run

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Batch, Write
    from hraftd.node.kv.results import Result, WriteResult
    from hraftd.node.kv.state import Changes, StoreState


def batched(write: Write, idempotency_key: str | None) -> BatchedWrite:
    """
    Validate a write, and wrap it for inclusion in a batch.

    :raises CodecError: if the write is not valid. Without this check, the error would
        surface only when the committed batch is decoded, and would stop every node.
    """
    if idempotency_key is None:
        check_write(write)
        return BatchedWrite(write)
    return BatchedWrite(
        write,
        idempotency_key,
        digest_of(encode_command(Idempotent(idempotency_key, write))),
    )


def apply_batch(contents: StoreState, index: int, batch: Batch) -> list[Result]:
    """
    Apply a batch, and return the result of each write.

    A retried write returns a ``RecordedResult``, which carries the index of the first
    attempt. All other writes take effect at the index of the batch's entry, and return
    their results unwrapped.
    """
    idempotency_keys = contents.idempotency_keys
    look_up = contents.records.get
    record_prefix = encode_index(index)
    bytes_left = min(batch.result_bytes, MAX_RESULT_BYTES)
    skipped = Skipped(bytes_left)
    changes: Changes = {}
    results: list[Result] = []
    for each in batch.writes:
        write = each.write
        idempotency_key = each.idempotency_key
        replayed = (
            None
            if idempotency_key is None
            else idempotency_keys.replay(idempotency_key, each.digest)
        )
        if replayed is not None:
            size = (
                _value_bytes(replayed.result)
                if isinstance(replayed, RecordedResult)
                else 0
            )
            if size > bytes_left:
                results.append(skipped)
            else:
                results.append(replayed)
                bytes_left -= size
            continue
        result: WriteResult = None
        if isinstance(write, Set):
            for key, value in write.pairs:
                changes[key] = record_prefix + value.encode(), write.ttl
        elif isinstance(write, Delete):
            result = look_up(write.key) is not None
            changes[write.key] = None
        else:
            result, its_changes = run(write, index, look_up, bytes_left)
            if isinstance(result, TooLarge):
                results.append(skipped)
                continue
            changes.update(its_changes)
            if any(result.results):
                bytes_left -= _value_bytes(result)
        if idempotency_key is not None:
            idempotency_keys.remember(
                idempotency_key, index, each.digest, encode_result(result)
            )
        results.append(result)
    contents.change(index, changes.items())
    return results


def _value_bytes(result: WriteResult) -> int:
    """Return the size of a result's values, counted the same way as in :func:`.run`."""
    size = 0
    if isinstance(result, TransactionResult):
        for found in result.results:
            if isinstance(found, Versioned):
                size += INDEX_BYTES + len(found.value.encode())
    return size

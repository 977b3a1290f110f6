"""
Several of etcd's writes in one log entry, each with an index and a result of its own.

A batch has the effect that its commands would have as consecutive entries with the same
timestamp. So a batch of *n* commands puts the indexes that clients see *n* - 1 further
ahead of the log. The store's ``batch_offset`` is the sum over all batches.

Nothing can run between two commands of a batch, because no log index describes that
state. Only commands that name a few single keys therefore share an entry.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import msgspec

from hraftd.node.kv.etcd.commands import EtcdCommand, Evaluated
from hraftd.node.kv.etcd.layout import name_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.kv.etcd.requests import Compare, DeleteRange, Put, Range

#: The most comparisons and operations in a command of a batch.
MAX_PARTS = 8

_decode_results = msgspec.json.Decoder(list[Evaluated | None]).decode


class EtcdBatch(msgspec.Struct, frozen=True, array_like=True):
    """A log command that carries several etcd commands."""

    commands: Annotated[tuple[EtcdCommand, ...], msgspec.Meta(min_length=1)]
    #: How many bytes of stored values the commands may read in all. A command that
    #: would exceed this is skipped, and has to be submitted again by itself.
    read_bytes: int


def batched_parts(
    command: EtcdCommand,
) -> list[Compare | Range | Put | DeleteRange] | None:
    """Return a command's comparisons and operations, if it may be in a batch."""
    if (txn := command.txn) is None:
        request = command.put or command.delete_range
        is_range = command.delete_range and command.delete_range.range_end
        return None if request is None or is_range else [request]
    # Every node does this for every write, and a recursive generator is much slower.
    parts: list[Compare | Range | Put | DeleteRange] = []
    transactions = [txn]
    for each in transactions:
        if len(transactions) > MAX_PARTS:
            return None
        for compare in each.compare:
            if compare.range_end:
                return None
            parts.append(compare)
        for operation in each.success + each.failure:
            if operation.request_put:
                parts.append(operation.request_put)
            elif keys := operation.request_range or operation.request_delete_range:
                if keys.range_end:
                    return None
                parts.append(keys)
            elif operation.request_txn:
                transactions.append(operation.request_txn)
    return parts if len(parts) <= MAX_PARTS else None


def bytes_read(
    command: EtcdCommand, record_of: Callable[[str], bytes | None]
) -> int | None:
    """
    Return the size of the records that a command of a batch may read.

    Replicas skip commands by this number, so its definition must never change.

    :return: ``None`` if the command may not be in a batch.
    """
    if (put := command.put) is not None and not (put.prev_kv or put.ignore_value):
        return 0
    if (parts := batched_parts(command)) is None:
        return None
    size = 0
    key = None
    record = b""
    for part in parts:
        # Usually all parts name the same key.
        if part.key != key:
            key = part.key
            record = record_of(name_of(part.key)) or b""
        size += len(record)
    return size


def encode_results(results: list[Evaluated | None]) -> str:
    """Encode a batch's results as one text, which is much faster to send to a peer."""
    return msgspec.json.encode(results).decode()


def decode_results(result: object) -> list[Evaluated | None]:
    """Return each result, or ``None`` if it was skipped; no results if malformed."""
    try:
        return _decode_results(result) if isinstance(result, str) else []
    except msgspec.DecodeError:
        return []

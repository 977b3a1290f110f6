"""Estimates the size of responses, to reserve room in the output budget."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.commands import Get
from hraftd.node.kv.results import MAX_RESULT_BYTES

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Transaction
    from hraftd.node.kv.store import KeyValueStore


def transaction_size(store: KeyValueStore, command: Transaction) -> int:
    """Estimate a response's size from the values that both branches would read."""
    operations = command.then + command.otherwise
    keys = (each.key for each in operations if isinstance(each, Get))
    return min(sum(len(store.record(key) or b"") for key in keys), MAX_RESULT_BYTES)

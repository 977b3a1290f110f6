"""
Works out for the audit log which keys a write has changed, and if it only renewed them.

The changes follow from the request and its result, so a follower that has forwarded a
write knows them too. A renewal is recognized by its effect rather than by its form,
because the same operations can also make a permanent key expire.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.commands import Expire, Get, Set, Transaction
from hraftd.node.kv.conditions import HasValue
from hraftd.node.kv.records import Mark, mark_of, versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.node.web.responses import KeysAndRanges

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable

    from hraftd.node.gateway.writes.outcomes import Written
    from hraftd.node.kv.commands import Operation, Write
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.web.connections.request import Request

#: The longest TTL of a renewal, in milliseconds. A longer one could make a key as good
#: as permanent, and is renewed too seldom to crowd the log.
_LONGEST_RENEWAL = 3_600_000


def written_keys(operations: Iterable[Operation]) -> list[str]:
    """Return the keys that these operations may change."""
    keys = []
    for operation in operations:
        if isinstance(operation, Set):
            keys += [key for key, _ in operation.pairs]
        elif not isinstance(operation, Get):
            keys.append(operation.key)
    return keys


def recording_changes(
    write: Write, store: KeyValueStore, render: Callable[[Request, Written], bytes]
) -> Callable[[Request, Written], bytes]:
    """Extend ``render`` to record a write's changes. Call this before the write."""
    parts = (*write.then, *write.otherwise) if isinstance(write, Transaction) else ()
    before = {
        id(operation): store.record(key)
        for operation in parts
        if (key := _extended_key(operation, store)) is not None
    }

    def is_renewal(operation: Operation, conditions: Container[object]) -> bool:
        if (found := before.get(id(operation))) is None:
            return False
        # Another write to the key may have overtaken this one.
        if not isinstance(operation, Set):
            return store.record(operation.key) == found
        [(key, value)] = operation.pairs
        is_waiter = mark_of(found) is Mark.LOCK and versioned(found).value == value
        return is_waiter or HasValue(key, value) in conditions

    def record(request: Request, outcome: Written) -> bytes:
        result = outcome.result
        if isinstance(write, Transaction):
            assert isinstance(result, TransactionResult)
            branch = write.then if result.succeeded else write.otherwise
            ran = zip(branch, result.results, strict=True)
            changes = [it for it, found in ran if _is_change(it, found)]
            held = set(write.conditions) if before and result.succeeded else set()
            if changes and all(is_renewal(it, held) for it in changes):
                request.only_reads = True
        else:
            changes = [write] if _is_change(write, result) else []
        request.record_target(KeysAndRanges(written_keys(changes), []))
        return render(request, outcome)

    return record


def _is_change(operation: Operation, result: object) -> bool:
    # The result of a delete or a TTL change is whether the key existed.
    return result is not False and not isinstance(operation, Get)


def _extended_key(operation: Operation, store: KeyValueStore) -> str | None:
    """Return the key whose expiry an operation postpones for a short time, if any."""
    match operation:
        case Expire(key, int(ttl)) | Set([(key, _)], int(ttl)):
            left = store.ttl(key)
            if left is not None and round(left * 1000) <= ttl <= _LONGEST_RENEWAL:
                return key
    return None

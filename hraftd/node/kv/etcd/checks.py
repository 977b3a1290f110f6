"""The checks on etcd key requests that can be made without the stored state."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.requests import DeleteRange, Put, Txn

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.node.kv.etcd.requests import Compare, KeyRequest, Operation, Range
    from hraftd.node.kv.etcd.view import Steps

    #: The sorted keys that some operations may put, and the ranges that they may
    #: delete.
    type _Writes = tuple[list[bytes], list[DeleteRange]]

#: Each transaction adds three levels of JSON, so this is within hraftd's usual limit.
MAX_NESTING = 32
NESTED_TOO_DEEPLY = f"transactions are nested more than {MAX_NESTING} levels deep"


def longest_list(txn: Txn) -> int:
    """Return a transaction's size for etcd's limit, which nested lists add to."""
    inner = (it.request_txn for it in txn.success + txn.failure if it.request_txn)
    own = max(len(txn.compare), len(txn.success), len(txn.failure))
    return own + max(map(longest_list, inner), default=0)


def parts_of(
    request: KeyRequest, depth: int = 1
) -> Iterator[Compare | Range | Put | DeleteRange]:
    """
    Yield every comparison and operation in a request, from both branches.

    :raises EtcdError: if transactions are nested too deeply.
    """
    if not isinstance(request, Txn):
        yield request
        return
    if depth > MAX_NESTING:
        raise EtcdError(400, NESTED_TOO_DEEPLY)
    yield from request.compare
    for operation in request.success + request.failure:
        # Most are puts, and a bulk load would notice the cost of the property.
        if operation.request_put is not None:
            yield operation.request_put
        elif isinstance(inner := operation.request, Txn):
            yield from parts_of(inner, depth + 1)
        else:
            yield inner


def payload_bytes(request: KeyRequest) -> int:
    """Return the total size of a request's keys and values."""
    return sum(
        len(getattr(part, field, b""))
        for part in parts_of(request)
        for field in ("key", "range_end", "value")
    )


def check_part(part: Compare | Range | Put | DeleteRange) -> None:
    """Raise ``EtcdError`` if a comparison or an operation is invalid."""
    if not part.key:
        raise EtcdError(400, "key is not provided")
    if isinstance(part, Put):
        if part.ignore_value and part.value:
            raise EtcdError(400, "value is provided")
        if part.ignore_lease and part.lease:
            raise EtcdError(400, "lease is provided")


def check_no_duplicates(txn: Txn, step: int) -> Steps[None]:
    """
    Raise ``EtcdError`` if a branch of a transaction has conflicting writes.

    A branch may not put the same key twice, or both put and delete it.

    :param step: how many operations are checked before yielding.
    """
    for operations in (txn.success, txn.failure):
        if len(operations) > 1 or (operations and operations[0].request_txn):
            yield from _writes_of(operations, step)


def _writes_of(operations: Sequence[Operation], step: int) -> Steps[_Writes]:
    """
    Return the keys that ``operations`` may put and the ranges that they may delete.

    :raises EtcdError: if any two of these writes conflict.
    """
    keys: list[bytes] = []
    each: list[_Writes] = [(keys, [])]
    for number, operation in enumerate(operations, 1):
        if operation.request_put is not None:
            keys.append(operation.request_put.key)
        elif isinstance(request := operation.request, DeleteRange):
            each.append(([], [request]))
        elif isinstance(request, Txn):
            # Only one branch runs, so the two may write the same keys.
            puts, deletes = yield from _writes_of(request.success, step)
            more_puts, more_deletes = yield from _writes_of(request.failure, step)
            each.append((sorted({*puts, *more_puts}), deletes + more_deletes))
        if number % step == 0:
            yield
    all_puts = sorted(key for puts, _ in each for key in puts)
    is_duplicate = len(set(all_puts)) < len(all_puts)
    all_deletes: list[DeleteRange] = []
    for own_puts, deletes in each:
        for delete in deletes:
            is_duplicate |= _count(all_puts, delete) > _count(own_puts, delete)
            all_deletes.append(delete)
            if len(all_deletes) % step == 0:
                yield
    if is_duplicate:
        raise EtcdError(400, "duplicate key given in txn request")
    if len(all_puts) >= step:
        yield
    return all_puts, all_deletes


def _count(keys: list[bytes], delete: DeleteRange) -> int:
    """Return how many of ``keys``, which must be sorted, ``delete`` would remove."""
    end = delete.range_end or delete.key + b"\0"
    last = len(keys) if end == b"\0" else bisect_left(keys, end)
    return max(last - bisect_left(keys, delete.key), 0)

"""Simulated histories in the terms of :mod:`tests.tools.linearizability`."""

from typing import TYPE_CHECKING

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import Delete, Set, Transaction
from hraftd.node.kv.conditions import Absent, HasValue
from hraftd.node.kv.declarations import needs_time
from hraftd.node.kv.results import TransactionResult
from hraftd.server.requests.refusals import Refusal
from hraftd.testing.testbed.checks.linearizability import Read
from tests.tools import linearizability as single

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.testing.testbed.checks.linearizability import Operation


def must_be_linearizable(operations: Sequence[Operation]) -> None:
    """
    Fail unless the writes and the linearizable reads behave like a single copy.

    Keys that expire are skipped, because no client removes them.
    """
    expiring = {operation.key for operation in operations if _expires(operation)}
    violation = single.check(
        translated(operation)
        for operation in operations
        if operation.key not in expiring
        and (operation.is_fresh_read or not isinstance(operation.request, ReadLevel))
    )
    assert violation is None, str(violation)


def _expires(operation: Operation) -> bool:
    return not isinstance(operation.request, ReadLevel) and needs_time(
        operation.request
    )


def translated(operation: Operation) -> single.Operation:
    """Convert an operation, using positions in the event order as times."""
    outcome, index = _outcome(operation)
    is_answered = isinstance(outcome, single.Ok | single.Failed)
    return single.Operation(
        operation.client,
        operation.key,
        _action(operation),
        outcome,
        operation.invoked_as,
        (operation.returned_as if is_answered else None) or float("inf"),
        index=index,
    )


def _action(operation: Operation) -> single.Action:
    match operation.request:
        case Set(pairs=((_, value),)):
            return single.Write(value)
        case Delete():
            return single.Delete()
        case Transaction((HasValue(value=expected),), (Set(((_, value),)), *_)):
            return single.CompareAndSet(expected, value)
        case Transaction((Absent(),), (Set(((_, value),)), *_)):
            return single.CompareAndSet(None, value)
        case _:
            return single.Read()


def _outcome(operation: Operation) -> tuple[single.Outcome, int | None]:
    match operation.outcome:
        case Applied(index=index, result=TransactionResult(succeeded=succeeded)):
            return single.Ok(succeeded), index
        case Applied(index=index, result=result):
            return single.Ok(result), index
        case Read(found=None):
            return single.Ok(None), None
        case Read(found=found):
            assert found is not None
            return single.Ok(found.value), found.index
        case Refusal(is_unknown=False):
            return single.Failed(), None
        case Refusal() | None:
            return single.Unknown(), None
        case outcome:
            raise TypeError(f"no client of a simulation should be told {outcome}")

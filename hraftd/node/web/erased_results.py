"""Keeps erased values out of the recorded response that a retried transaction gets."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.kv.commands import Get
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult, withheld
from hraftd.node.kv.scopes import Scope

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.kv.commands import Operation, Transaction
    from hraftd.node.kv.results import OperationResult
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.web.connections.request import Request

    type _Render = Callable[[Request, Written], bytes]


def without_erased(
    write: Transaction, store: KeyValueStore, render: _Render
) -> _Render:
    """Extend ``render`` to withhold values that were erased after they were read."""

    def shown(
        operation: Operation, result: OperationResult, index: int
    ) -> OperationResult:
        if not (isinstance(operation, Get) and isinstance(result, Versioned)):
            return result
        key = operation.key
        is_erased = store.lasting.erased_after(Scope(key, is_prefix=False), index)
        return withheld(result) if is_erased and store.get(key) != result else result

    def respond(request: Request, outcome: Written) -> bytes:
        result = outcome.result
        assert isinstance(result, TransactionResult)
        if outcome.index < store.lasting.last_erasure:
            branch = write.then if result.succeeded else write.otherwise
            ran = zip(branch, result.results, strict=True)
            results = tuple(shown(*each, outcome.index) for each in ran)
            outcome = Written(outcome.index, replace(result, results=results))
        return render(request, outcome)

    return respond

"""
Executes etcd writes while a member is too old to understand etcd commands.

This node evaluates the write itself, against up-to-date state. It then submits the
resulting changes as an ordinary transaction, on condition that none of the keys it read
has changed. If a key has changed, the caller tries again. This is slow, but it keeps
writes working throughout a rolling upgrade.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, DeferredLock

from hraftd.common.steps import run_in_steps
from hraftd.gateway.reads import Consistency, ReadLevel
from hraftd.kv.commands import Delete, Set, Transaction
from hraftd.kv.conditions import Absent, ChangedAt
from hraftd.kv.etcd.commands import Evaluated, evaluate
from hraftd.kv.etcd.layout import CREATED
from hraftd.kv.etcd.view import MAX_EXAMINED_BY_WRITE, View
from hraftd.kv.results import TransactionResult

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hraftd.gateway.client_requests import Gateway
    from hraftd.gateway.writes.outcomes import Written
    from hraftd.kv.commands import Command
    from hraftd.kv.etcd.layout import Stored
    from hraftd.kv.etcd.leases import Prefixes
    from hraftd.kv.etcd.requests import WriteRequest
    from hraftd.kv.etcd.view import Changes, State


class OptimisticWrites:
    """Executes the etcd writes of one node as conditional transactions."""

    def __init__(
        self,
        gateway: Gateway,
        clock: IReactorTime,
        submit: Callable[[Command], Deferred[Written]],
    ) -> None:
        self._gateway = gateway
        self._clock = clock
        self._submit = submit
        #: Writes run one at a time, because concurrent ones would only conflict.
        self._lock = DeferredLock()

    async def attempt(
        self, request: WriteRequest, writable: Prefixes, end: float
    ) -> tuple[Evaluated, int] | None:
        """
        Execute a write using only commands that every release understands.

        :return: the result and its revision; ``None`` if a conflicting write came
            first, or the deadline ``end`` has passed.
        """
        async with self._lock:
            return await self._execute(request, writable, end)

    async def _execute(
        self, request: WriteRequest, writable: Prefixes, end: float
    ) -> tuple[Evaluated, int] | None:
        if self._clock.seconds() >= end:
            return None
        await self._gateway.until_fresh(Consistency(ReadLevel.LINEARIZABLE))
        revision = self._gateway.applied_index
        state = self._gateway.store.etcd_state.freeze()
        reads = _ReadSet(state)
        step = self._gateway.tuning.etcd_step_keys
        view = View(
            reads,
            revision,
            revision + 1,
            MAX_EXAMINED_BY_WRITE,
            step,
            reported=self._gateway.history.etcd_revision(revision),
            is_full_etcd=False,
        )
        result = await run_in_steps(
            evaluate(view, request, writable), self._clock.callLater
        )
        changes = view.finish(tracks_all=False)
        if not changes:
            return result, revision
        if self._clock.seconds() >= end:
            return None
        applied = await self._submit(reads.transaction(changes))
        if not (
            isinstance(applied.result, TransactionResult) and applied.result.succeeded
        ):
            return None
        # Evaluate again, now that the revision for the response is known.
        view = View(
            state,
            revision,
            applied.index,
            MAX_EXAMINED_BY_WRITE,
            step,
            reported=view.reported,
            is_full_etcd=False,
        )
        return await run_in_steps(
            evaluate(view, request, writable), self._clock.callLater
        ), applied.index


class _ReadSet:
    """A wrapper around the state that records which keys are read."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.clock = state.clock
        self.deadline = state.deadline
        #: Maps each name read to the index of its last change, or ``None`` if absent.
        self._seen: dict[str, int | None] = {}

    def get(self, name: str) -> Stored | None:
        stored = self._state.get(name)
        self._seen[name] = None if stored is None else stored[0]
        return stored

    def names(self, prefix: str, first: str) -> Iterator[str]:
        # This changes if a key is added to the range.
        self.get(CREATED)
        for name in self._state.names(prefix, first):
            self.get(name)
            yield name

    def transaction(self, changes: Changes) -> Transaction:
        """
        Return a conditional transaction that applies the changes.

        Its condition is that none of the keys that were read has changed since.
        """
        conditions = tuple(
            Absent(name) if index is None else ChangedAt(name, (index,))
            for name, index in self._seen.items()
        )
        operations = tuple(
            Delete(name) if change is None else Set(((name, change[0]),), change[1])
            for name, change in changes.items()
        )
        return Transaction(conditions, operations)

"""
Reads this node's state, and writes to that of the cluster.

Many clients may write the same key, and each write depends on the one before. A node
that leads knows the index of what it proposes, and so tries the next request on the
state that there will be. Others may be overtaken: see :mod:`.overtaken`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.task import deferLater

from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.ranges import Ranges, update
from hraftd.gateway.reads import Consistency, ReadLevel
from hraftd.kv.commands import Delete, Set
from hraftd.kv.records import record_of
from hraftd.kv.results import Ran
from hraftd.server.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.gateway.ranges import Span
    from hraftd.interfaces import Applied
    from hraftd.kv.commands import Transaction
    from hraftd.web.parts import Parts

#: Seconds for which a request waits for a leader, as at etcd. After an earlier answer,
#: even an error, Patroni asks all nodes for the members, while its lease runs out.
PATIENCE = 7.0

#: Seconds after which a write is not tried again. The client has asked another node by
#: then, and a late write could take a lock for it.
TRY_SECONDS = 5.0


class State:
    """The keys of etcd's API, as one node sees them."""

    def __init__(self, parts: Parts) -> None:
        self._requests = requests = parts.requests
        self._server = parts.server
        self._clock = parts.clock
        #: The records that keys will have when all is applied that this node has
        #: proposed, as the leader of the term below.
        self._proposed: dict[str, bytes | None] = {}
        self._proposed_in: int | None = None
        self.ranges = Ranges(requests.store, parts.clock)
        self.max_operations = requests.limits.max_operations

    @property
    def applied(self) -> int:
        """The index of the last entry that this node has applied."""
        return self._server.last_applied + self._requests.store.ahead

    def record(self, name: str, *, expected: bool = False) -> bytes | None:
        """Return the record of a key, or what it will be when all is applied here."""
        if expected and name in (proposed := self._expected()):
            return proposed[name]
        return self._requests.store.record(name)

    async def range(self, span: Span, *, expected: bool = False) -> dict[str, bytes]:
        """Return the records of a range in their order, all as they are at the end."""
        found = await self.ranges.read(span)
        if expected and (proposed := self._expected()):
            update(found, span, proposed.items())
            found = dict(sorted(found.items()))
        return found

    def pause(self, seconds: float) -> Deferred[None]:
        return deferLater(self._clock, seconds)

    async def until_fresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        """Wait until this node's state is fresh enough, also if there is no leader."""
        end = self._clock.seconds() + PATIENCE
        while True:
            try:
                return await self._requests.until_fresh(Consistency(level))
            except Refusal:
                if self._clock.seconds() >= end:
                    raise
            await self.pause(0.1)

    @property
    def led_term(self) -> int | None:
        """The term that this node leads; ``None`` if it does not lead."""
        return self._server.consensus.led_term

    def time_to_write(self) -> Callable[[], bool]:
        """Return what tells whether a request that comes now may still be written."""
        end = self._clock.seconds() + TRY_SECONDS
        return lambda: self._clock.seconds() < end

    async def write(
        self,
        command: Transaction,
        led_term: int | None = None,
        may_write: Callable[[], bool] | None = None,
    ) -> int | None:
        """
        Run a transaction; return its index, or ``None`` if its conditions do not hold.

        :param led_term: the term that this node led when it chose the conditions. They
            may name entries that exist in no other log.
        """
        may_write = may_write or self.time_to_write()
        where = OnFollower.FORWARD if led_term is None else OnFollower.ERROR
        while led_term in (None, self.led_term):
            try:
                return await self._propose(command, where)
            except Refusal as refusal:
                if refusal.code not in (421, 503, 504):
                    raise
                await self.until_fresh()
                if refusal.is_unknown or not may_write():
                    raise
        return None

    async def _propose(self, command: Transaction, where: OnFollower) -> int | None:
        proposed = self._expected()
        log = self._server.consensus.log
        index = log.last_index + 1
        written: Deferred[Applied] = self._requests.write(command, where)
        changes: dict[str, bytes | None] = {}
        if self._server.leads and log.last_index == index:
            index += self._requests.store.ahead
            for change in command.then:
                if isinstance(change, Set):
                    changes |= {key: record_of(index, new) for key, new in change.pairs}
                elif isinstance(change, Delete):
                    changes[change.key] = None
            proposed |= changes
        succeeded = False
        try:
            applied = await written
            assert isinstance(applied.result, Ran)
            succeeded = applied.result.succeeded
        finally:
            if not succeeded and proposed is self._proposed:
                # What was proposed since may depend on this, and will fail too. What is
                # tried after the first of these failures must depend on none of them.
                self._proposed = {}
            for name in changes:
                if proposed.get(name) is changes[name]:
                    proposed.pop(name, None)
        return applied.index if succeeded else None

    def _expected(self) -> dict[str, bytes | None]:
        if self._proposed_in != self.led_term:
            self._proposed_in, self._proposed = self.led_term, {}
        return self._proposed

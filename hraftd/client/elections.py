"""
Leader election among application processes, observable by any client.

An election is a lock (:mod:`hraftd.client.locks`); the value of the lock's key contains
the winner's name. It has nothing to do with how the cluster elects its own leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.client.errors import Compacted, Unavailable
from hraftd.client.locking.diagnosis import parse_holder
from hraftd.client.locks import Lock
from hraftd.client.truth import AsyncLazyIterator

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from twisted.internet.defer import Deferred


@frozen
class Elected:
    """The winner of an election. It is false if there is no leader."""

    #: ``None`` if there is no leader.
    candidate: str | None
    #: The log index as of which this is known.
    index: int

    def __bool__(self) -> bool:
        return self.candidate is not None


class Election(Lock):
    """
    A candidate in an election; returned by ``Client.election``.

    An election is a :class:`~hraftd.client.locks.Lock` whose holder is the leader.
    ``async with`` waits until this candidate is elected. ``token`` increases with each
    new leader, and ``lost`` fires when another candidate may have taken over.
    """

    def leader(self) -> Deferred[str | None]:
        """Return the current leader, or ``None`` if there is none."""
        return self._client.get(self.name, level="linearizable").addCallback(
            lambda found: None if found is None else parse_holder(found.value)
        )

    def observe(self) -> AsyncGenerator[Elected]:
        """Yield the current leader, then each new leader as it is elected."""
        return AsyncLazyIterator(self._observe())

    async def _observe(self) -> AsyncGenerator[Elected]:
        name = self.name
        has_yielded = False
        value: str | None = None
        while True:
            try:
                page = await self._client.list(name, limit=1, level="linearizable")
            except Unavailable:
                if has_yielded:
                    continue
                raise
            now = next((item.value for item in page.items if item.key == name), None)
            if now != value or not has_yielded:
                value = now
                has_yielded = True
                yield _elected(value, page.index)
            try:
                async with self._client.watch(name, after=page.index) as changes:
                    async for change in changes:
                        # A leader renews its lock by setting the same value again.
                        if change.key == name and change.value != value:
                            value = change.value
                            yield _elected(value, change.index)
            except Compacted:
                # Some changes are no longer known. Read the current leader instead.
                continue
            return


def _elected(value: str | None, index: int) -> Elected:
    return Elected(None if value is None else parse_holder(value), index)

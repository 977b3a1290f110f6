"""
Semaphores: locks that several programs may hold at a time.

Each holder has a *slot* (:mod:`hraftd.client.locking.targets`), which it renews and
loses like a lock's key. The waiters form one queue, as for a lock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.client.locking.removal import slots_of
from hraftd.client.locking.targets import MAX_LIMIT, Limits, Slots
from hraftd.client.locks import Lock
from hraftd.client.messages.validation import utf8

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.messages.validation import Duration


class Semaphore(Lock):
    """
    A claim to one slot of a semaphore; returned by ``Client.semaphore``.

    It has the members and errors of a :class:`~hraftd.client.locks.Lock`. Tasks that
    share one object take turns, so give each task an object of its own.

    ``token`` increases with each new holder. Several tokens are valid at a time, so a
    token can fence only the earlier holders of the same ``slot``.
    """

    def __init__(
        self,
        client: KeyIterators,
        name: str,
        limit: int,
        ttl: Duration,
        holder: str,
        wait: Duration | None,
        previous_limit: int | None,
    ) -> None:
        """Create the object; see ``Client.semaphore`` for the arguments."""
        _check_limit(limit)
        if previous_limit is not None:
            _check_limit(previous_limit)
        utf8(holder, "a holder")
        self._limits = Limits(limit, previous_limit)
        super().__init__(client, name, ttl, f"{holder} {self._limits}".lstrip(), wait)

    async def __aenter__(self) -> Semaphore:
        """
        Wait until a slot is held. The errors are those of a lock, and one more.

        :raises Refused: if a holder has another limit, or the name is a lock's.
        """
        await super().__aenter__()
        return self

    @property
    def slot(self) -> int:
        """
        The number of the slot that was last acquired, from 0 to ``limit - 1``.

        :raises LockLost: if none has been acquired yet.
        """
        if self._held.key == self.name:
            self.check()
        return int(self._held.key.removeprefix(slots_of(self.name)))

    def _describe_shared(self) -> str:
        return (
            f"this Semaphore object for {self.name!r} is in use, and holds only one "
            "slot at a time; create an object for each thread or task"
        )

    def _new_target(self) -> Slots:
        return Slots(self._client, self.name, self._limits)


def _check_limit(limit: object) -> None:
    if isinstance(limit, bool) or not isinstance(limit, int):
        raise TypeError(f"a semaphore's limit must be an integer, not {limit!r}")
    if not 1 <= limit <= MAX_LIMIT:
        raise ValueError(
            f"a semaphore's limit must be from 1 to {MAX_LIMIT}, not {limit}"
        )

"""
The queue of programs that wait for a lock.

Each waiter has a key of its own, its *queue entry*, whose name records when the waiter
arrived. The first waiter watches the lock, and every other waiter watches the entry
ahead of its own, so releasing the lock wakes one program rather than all of them.

The queue is only an optimization that reduces requests. A lock belongs to the program
that creates its key, and each waiter tries to create that key whenever it renews its
entry. A dead waiter or a stalled watch therefore cannot stop the others from acquiring
a free lock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.client.errors import Closed, Compacted, HraftdError
from hraftd.client.transactions import Delete, Set
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators

#: The longest time between two renewals of a queue entry, in seconds.
LONGEST_PAUSE = 5.0

#: Seconds before a waiter tries for the lock after its watch has fallen behind.
_COMPACTED_PAUSE = 0.05


class QueueEntry:
    """
    A program's entry in the queue for a lock.

    :ivar key: the entry's key; empty while the program is not queued. Keys sort in
        order of arrival.
    """

    def __init__(
        self, client: KeyIterators, lock: str, holder: str, ttl: float
    ) -> None:
        """
        Create an entry that is not in the queue yet.

        :param lock: the key of the lock.
        :param holder: the name of the waiting program.
        :param ttl: the TTL of the lock.
        """
        self._client = client
        self._reactor = client._session.reactor
        self._lock = lock
        self._holder = holder
        self._renewal_interval = min(ttl / 3, LONGEST_PAUSE)
        # Truncating the name limits the length of the keys. Two locks may then share a
        # queue, which is harmless.
        self._queue_prefix = f"{lock[:200]}/waiting/"
        self.key = ""
        self._watching: Deferred[None] | None = None
        self._woken: Deferred[None] = Deferred()

    def choose(self, index: int) -> None:
        """
        Choose a key at the back of the queue, without setting it yet.

        :param index: the log index at which this program found the lock held. It
            determines the position in the queue: programs that arrived earlier saw the
            same index or a smaller one.
        """
        # Several requests may share a log entry, so a random suffix breaks ties.
        suffix = self._client._session.random_hex(8)
        self.key = f"{self._queue_prefix}{index:016x}-{suffix}"

    def renewed(self) -> list[Set]:
        """Return the operations that create or renew the entry (none if not queued)."""
        return (
            [Set(self.key, self._holder, self._renewal_interval * 3)]
            if self.key
            else []
        )

    def removed(self) -> list[Delete]:
        """Return the operations that remove the entry (none if not queued)."""
        return [Delete(self.key)] if self.key else []

    async def wait(self, index: int, seconds: float) -> None:
        """
        Wait until the lock may be available, or the queue entry needs renewing.

        :param index: the log index at which the lock was found to be held; only later
            changes are watched.
        :param seconds: the maximum time to wait.
        """
        self._woken = Deferred()
        if self._watching is None:
            self._watching = Deferred.fromCoroutine(self._until_next(index))
            self._watching.addBoth(self._wake)
        seconds = min(seconds, self._renewal_interval)
        await with_timeout(self._reactor, seconds, self._woken, lambda: None)

    async def _until_next(self, index: int) -> None:
        """
        Wait for the preceding waiter to leave the queue.

        If this program is first in the queue, wait for the lock to be released instead.
        """
        try:
            page = await self._client.list(
                self._queue_prefix, limit=1000, level="linearizable"
            )
            earlier = [item.key for item in page.items if item.key < self.key]
            ahead = earlier[-1] if earlier else self._lock
            async with self._client.watch(ahead, after=index) as changes:
                async for change in changes:
                    if change.key == ahead and change.kind != "set":
                        return
        except Closed:
            return
        except Compacted:
            # The change that it waits for may be among those that the watch has missed.
            await sleep(self._reactor, _COMPACTED_PAUSE)
        except HraftdError:
            # The program tries for the lock again anyway, after a delay.
            await sleep(self._reactor, self._renewal_interval)

    def _wake(self, result: object) -> None:
        self._watching = None
        if not self._woken.called:
            self._woken.callback(None)

    def leave(self) -> None:
        """Stop waiting for the lock."""
        self.key = ""
        # A coroutine that still awaits the old Deferred is being closed, and must not
        # be resumed.
        self._woken = Deferred()
        if self._watching is not None:
            self._watching.cancel()

"""
The queue of programs that wait for a lock.

Each waiter has a key of its own, its *queue entry*, whose name records when the waiter
arrived. The first waiter watches the lock, and every other waiter watches the entry
ahead of its own, so releasing the lock wakes one program rather than all of them.

A transaction cannot ask whether the queue is empty, so waiters also set a *flag*. While
it exists, only the first waiter takes the lock. The last to leave removes it, and a
flag that is left behind only costs the next program a pass through the empty queue.
The flag of ``job/waiting/`` is ``job/waiting~``: the rights to the lock cover it, but
a program that lists or watches the queue sees only waiters.

Safety does not depend on the queue: a lock belongs to the program that creates its key.
Each waiter looks at that key whenever it renews its entry. If the first waiter leaves
the lock free, the others delete its entry; should it be alive, it regains its place at
its next renewal.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING
from zlib import crc32

from twisted.internet.defer import Deferred

from hraftd.client.errors import Closed, Compacted, HraftdError, Refused
from hraftd.client.transactions import Absent, ChangedAt, Delete, Set
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.responses import Item

#: The longest time between two renewals of a queue entry, in seconds.
LONGEST_PAUSE = 5.0

#: Seconds before a waiter tries again after it has lost track of the queue.
_RETRY_PAUSE = 0.05

#: Seconds for which a free lock is left to the first waiter, which may be dead.
_GRACE = 1.0

#: The queue's keys contain only this much of a lock's name, which limits their length.
_MAX_NAME = 200

_ENTRY_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]+")


class QueueEntry:
    """
    A program's entry in the queue for a lock.

    :ivar key: the entry's key; empty while the program is not queued. Keys sort in
        order of arrival.
    :ivar flag: the key that exists while the queue has waiters.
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
        self._queue_prefix = f"{lock[:_MAX_NAME]}/waiting/"
        if len(lock) > _MAX_NAME:
            self._queue_prefix += f"{crc32(lock.encode()):08x}/"
        self.flag = self._queue_prefix.removesuffix("/") + "~"
        self.key = ""
        self._is_first = False
        #: The first waiter's entry when the lock was found free, and since when.
        self._head: ChangedAt | None = None
        self._head_since = 0.0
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

    def conditions(self) -> list[Absent]:
        """Return the conditions under which taking the lock passes no waiter."""
        return [] if self._is_first else [Absent(self.flag)]

    def renewed(self) -> list[Set]:
        """Return the operations that create or renew the entry (none if not queued)."""
        if not self.key:
            return []
        entry = Set(self.key, self._holder, self._renewal_interval * 3)
        # The flag has to outlast the entries of all waiters, whatever their TTLs.
        return [entry, Set(self.flag, "", LONGEST_PAUSE * 3)]

    def removed(self) -> list[Delete]:
        """Return the operations that remove the entry (none if not queued)."""
        return [Delete(self.key)] if self.key else []

    async def wait(self, index: int, seconds: float, *, is_free: bool) -> None:
        """
        Wait until the lock may be available, or the queue entry needs renewing.

        :param index: the log index of the failed attempt; only later changes are
            watched.
        :param seconds: the maximum time to wait.
        :param is_free: whether that attempt has left a free lock to other waiters.
        """
        now = self._client._session.seconds
        deadline = now() + seconds
        earlier = None
        if is_free:
            self._stop_watching()
            if not (earlier := await self._live_predecessors(seconds)):
                return
            seconds = min(deadline - now(), _GRACE)
        self._woken = Deferred()
        if self._watching is None:
            self._watching = Deferred.fromCoroutine(self._until_next(index, earlier))
            self._watching.addBoth(self._wake)
        seconds = min(seconds, self._renewal_interval)
        await with_timeout(self._reactor, seconds, self._woken, lambda: None)

    async def _predecessors(self, timeout: float | None = None) -> list[Item]:
        """Return the entries ahead of this one, and record if there are none."""
        if self._is_first:
            return []
        prefix = self._queue_prefix
        try:
            page = await self._client.list(
                prefix, limit=1000, level="linearizable", timeout=timeout
            )
        except Refused:
            # A program that may not read the queue would never learn of its turn.
            self._is_first = True
            raise
        earlier = [
            item
            for item in page.items
            if item.key < self.key and _ENTRY_NAME.fullmatch(item.key, len(prefix))
        ]
        self._is_first = not earlier
        return earlier

    async def _live_predecessors(self, seconds: float) -> list[Item]:
        """
        Check on the waiters that a free lock is left to, and delete a dead first one.

        :return: their entries; none if the caller should try again without waiting.
        """
        session = self._client._session
        timeout = min(max(seconds, _RETRY_PAUSE), session.timeout)
        try:
            if not (earlier := await self._predecessors(timeout)):
                return []
            head = earlier[0]
            # Each attempt of a live waiter changes or deletes its entry.
            is_unchanged = ChangedAt(head.key, head.index)
            if is_unchanged != self._head:
                self._head, self._head_since = is_unchanged, session.seconds()
            if session.seconds() < self._head_since + _GRACE:
                return earlier
            delete = Delete(head.key)
            await self._client.transact([is_unchanged], [delete], timeout=timeout)
        except HraftdError:
            await sleep(self._reactor, _RETRY_PAUSE)
        return []

    async def _until_next(self, index: int, earlier: list[Item] | None) -> None:
        """
        Wait for the preceding waiter to leave the queue.

        If this program is first in the queue, wait for the lock to be released instead.

        :param earlier: the preceding entries, if they have just been read.
        """
        try:
            earlier = earlier or await self._predecessors()
            ahead = earlier[-1].key if earlier else self._lock
            async with self._client.watch(ahead, after=index) as changes:
                async for change in changes:
                    if change.key == ahead and change.kind != "set":
                        break
            await self._predecessors()
        except Closed:
            return
        except Compacted:
            # The change that it waits for may be among those that the watch has missed.
            await sleep(self._reactor, _RETRY_PAUSE)
        except HraftdError:
            # The program tries for the lock again anyway, after a delay.
            await sleep(self._reactor, self._renewal_interval)

    def _wake(self, result: object) -> None:
        self._watching = None
        if not self._woken.called:
            self._woken.callback(None)

    def leave(self) -> None:
        """Stop waiting for the lock."""
        self.key, self._is_first, self._head = "", False, None
        self._stop_watching()

    def _stop_watching(self) -> None:
        # A coroutine that still awaits the old Deferred is being closed, and must not
        # be resumed.
        self._woken = Deferred()
        if self._watching is not None:
            self._watching.cancel()

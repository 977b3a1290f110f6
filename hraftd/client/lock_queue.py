"""
The line of programs that wait for a lock.

Each has a key of its own, its *place*, whose name says when it came. The first in line
watches the lock, and each other one the place before its own, so a release wakes one
program and not all.

The line only saves requests. A lock belongs to whoever sets its key while that is
absent, and each program that waits tries this whenever it renews its place. So neither
a dead program in line nor a watch that tells nothing keeps a free lock from the others.
"""

from __future__ import annotations

from secrets import token_hex
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client.errors import Closed, HraftdError
from hraftd.client.transactions import Delete, Set
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators

#: The longest time between two renewals of a place, in seconds.
LONGEST_PAUSE = 5.0


class QueueEntry:
    """
    A place in the line for a lock.

    :ivar key: its key; empty while the program does not stand in line. Those who came
        earlier have smaller ones.
    """

    def __init__(
        self, client: KeyIterators, lock: str, holder: str, ttl: float
    ) -> None:
        """
        Prepare to stand in line.

        :param lock: the key of the lock.
        :param holder: the name of the program that waits.
        :param ttl: the time to live of the lock.
        """
        self._client = client
        self._reactor = client._requests.reactor
        self._lock = lock
        self._holder = holder
        self._pause = min(ttl / 3, LONGEST_PAUSE)
        # Two locks may share a line. That matters only to the length of these keys.
        self._line = f"{lock[:200]}/waiting/"
        self.key = ""
        self._watching: Deferred[None] | None = None
        self._called: Deferred[None] = Deferred()

    def choose(self, index: int) -> None:
        """
        Choose the last place; nothing is set yet.

        :param index: a log index at which another program held the lock. Programs that
            came earlier have no larger one.
        """
        # Several requests may share a log entry, so a random suffix breaks ties.
        self.key = f"{self._line}{index:016x}-{token_hex(8)}"

    def renewed(self) -> list[Set]:
        """Return the operation that takes the place, or keeps it."""
        return [Set(self.key, self._holder, self._pause * 3)] if self.key else []

    def removed(self) -> list[Delete]:
        """Return the operation that gives the place up."""
        return [Delete(self.key)] if self.key else []

    async def wait(self, index: int, seconds: float) -> None:
        """
        Wait until it may be this one's turn, or the place has to be renewed.

        :param index: of an entry at which another program held the lock.
        :param seconds: the longest time to wait.
        """
        self._called = Deferred()
        if self._watching is None:
            self._watching = Deferred.fromCoroutine(self._until_next(index))
            self._watching.addBoth(self._call)
        seconds = min(seconds, self._pause)
        await with_timeout(self._reactor, seconds, self._called, lambda: None)

    async def _until_next(self, index: int) -> None:
        """Wait until whoever is next in line has gone, or the holder of the lock."""
        try:
            page = await self._client.list(self._line, limit=1000, level="linearizable")
            earlier = [item.key for item in page.items if item.key < self.key]
            ahead = earlier[-1] if earlier else self._lock
            async with self._client.watch(ahead, after=index) as changes:
                async for change in changes:
                    if change.key == ahead and change.kind != "set":
                        return
        except Closed:
            return
        except HraftdError:
            # The program tries again all the same, if not at once.
            await deferLater(self._reactor, self._pause)

    def _call(self, result: object) -> None:
        self._watching = None
        if not self._called.called:
            self._called.callback(None)

    def leave(self) -> None:
        """Wait no more."""
        self.key = ""
        # Whoever still waits for this is being closed, and must not be called.
        self._called = Deferred()
        if self._watching is not None:
            self._watching.cancel()

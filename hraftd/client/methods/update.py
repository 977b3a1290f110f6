"""
Keeps concurrent calls of ``Client.update`` from getting in each other's way.

An update reads a key, and writes it on condition that it has not changed. Of all the
attempts that overlap only one succeeds, so one client's updates of a key take turns,
and separate clients back off. Both only save work: the condition alone makes an update
atomic.

An update whose function raises writes nothing. It leaves what it has read to the
updates that were already waiting when that read began, for which it is just as
linearizable. So any number of them can decline in one round trip.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from attrs import define, field, frozen
from twisted.internet.defer import DeferredLock, maybeDeferred
from twisted.python.failure import Failure

from hraftd.client.errors import HraftdError, PreconditionFailed, Unavailable
from hraftd.client.responses import VersionedValue
from hraftd.client.streams.event_stream import Cursor
from hraftd.client.streams.feed import Feed
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout
from hraftd.common.tracebacks import start_coroutine

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client.failover.retry import Session

#: The share of its timeout that an update reserves for its own attempts. Otherwise, in
#: a queue that is too long, every update would get the mutex just too late.
_RESERVED_SHARE = 0.1

#: The most seconds for which an update's function may hold up the next update.
_MAX_HOLD_SECONDS = 1.0

#: The longest first backoff, in durations of an attempt.
_FIRST_BACKOFF = 8
#: The longest backoff of all, in the same unit.
_MAX_BACKOFF = 24

#: The most seconds of a function's time that count toward that duration. A backoff
#: spares the cluster, which is idle while a slow function runs.
_LONGEST_COUNTED = 0.05


@frozen
class _Read:
    """The result of reading a key."""

    found: VersionedValue | None
    #: The session's tick when the read began.
    began: int


@define
class _Queue:
    """What one client's concurrent updates of a key share."""

    mutex: DeferredLock = field(factory=DeferredLock)
    #: The latest read, unless an update has tried to write since.
    unused_read: _Read | None = None


#: By the id of a session, which its updates keep alive, and a key.
_queues: WeakValueDictionary[tuple[int, str], _Queue] = WeakValueDictionary()


class Update:
    """One call of ``Client.update``."""

    def __init__(
        self,
        session: Session,
        key: str,
        change: Callable[[str | None], Any],
        timeout: float,
        *,
        read: Callable[[float], Awaitable[VersionedValue | None]],
        replace: Callable[[VersionedValue | None, str, float], Awaitable[int]],
    ) -> None:
        """
        Prepare the call; its timeout starts now.

        :param read: reads the key within a timeout.
        :param replace: writes a value within a timeout, unless the key has changed.
        """
        self._session = session
        self._key = key
        self._change = change
        self._read = read
        self._replace = replace
        self._deadline = session.seconds() + timeout
        self._reserve = timeout * _RESERVED_SHARE
        self._began = session.tick()
        self._queue = _queues.setdefault((id(session), key), _Queue())
        self._has_mutex = False

    async def run(self) -> VersionedValue:
        """Make attempts until one succeeds; raise ``Unavailable`` at the deadline."""
        try:
            await self._acquire_mutex()
            return await self._compete()
        finally:
            self._release_mutex()

    async def _compete(self) -> VersionedValue:
        seconds = self._session.seconds
        backoff = _FIRST_BACKOFF
        found = await self._first_value()
        while True:
            began = seconds()
            value = await self._new_value(found)
            uncounted = max(seconds() - began - _LONGEST_COUNTED, 0)
            self._queue.unused_read = None
            try:
                return VersionedValue(
                    value, await self._replace(found, value, self._left())
                )
            except PreconditionFailed as conflict:
                found = conflict.found
            duration = seconds() - began
            longest = min((duration - uncounted) * backoff, self._spare(duration))
            await sleep(self._session.reactor, self._session.rng.uniform(0, longest))
            backoff = min(2 * backoff, _MAX_BACKOFF)
            found = await self._next_value(found, min(2 * duration, longest))

    async def _acquire_mutex(self) -> None:
        reactor = self._session.reactor
        is_busy = self._queue.mutex.locked
        reason = "this client's earlier updates of that key have not finished"
        await with_timeout(
            reactor,
            self._left() - self._reserve if is_busy else None,
            self._queue.mutex.acquire(),
            lambda: Failure(Unavailable(f"timed out updating {self._key!r}: {reason}")),
        )
        self._has_mutex = True
        if is_busy:
            # Otherwise updates that fail at once would end each other recursively.
            await sleep(reactor, 0)

    def _release_mutex(self) -> None:
        if self._has_mutex:
            self._has_mutex = False
            self._queue.mutex.release()

    async def _first_value(self) -> VersionedValue | None:
        """Return a value that the key has had since this update began."""
        read = self._queue.unused_read
        if read is None or read.began < self._began:
            began = self._session.tick()
            read = _Read(await self._read(self._left()), began)
            self._queue.unused_read = read
        return read.found

    async def _next_value(
        self, seen: VersionedValue | None, seconds: float
    ) -> VersionedValue | None:
        """
        Return the key's next value if that arrives in time, or else its current value.

        A client that updates the key in a loop starts each attempt right after its last
        one, and would always finish first. But it has to read the key, so an attempt
        that starts with the change itself is ahead of it.
        """

        async def watch(after: int) -> VersionedValue | None:
            # Unlike a watch, a feed starts without a read.
            feed = Feed(
                self._session,
                self._key,
                Cursor(),
                reconnect_timeout=None,
                searches_thoroughly=True,
            )
            with suppress(HraftdError), closing(feed):
                while True:
                    for it in (it for events, _ in await feed.read() for it in events):
                        is_new = it.key == self._key and it.index > after
                        if is_new and it.value is not None:
                            return VersionedValue(it.value, it.index)
            return None

        if seen is None:
            return await self._read(self._left())
        watching = start_coroutine(watch(seen.index))
        found = await with_timeout(
            self._session.reactor, seconds, watching, lambda: None
        )
        return found or await self._read(self._left())

    async def _new_value(self, found: VersionedValue | None) -> str:
        """Call the function, which may be slow, or may even wait for another update."""
        seconds = min(self._reserve, _MAX_HOLD_SECONDS)
        timer = self._session.reactor.callLater(seconds, self._release_mutex)
        try:
            value: str = await maybeDeferred(self._change, found and found.value)  # type: ignore
            return value
        finally:
            if timer.active():
                timer.cancel()

    def _spare(self, duration: float) -> float:
        """Return how long a pause may be, so that another attempt can still finish."""
        return max(self._left() - duration, 0) / 4

    def _left(self) -> float:
        """Return the seconds until the deadline, or raise if it has passed."""
        left = self._deadline - self._session.seconds()
        if left <= 0:
            raise Unavailable(f"timed out updating {self._key!r}")
        return left

"""
Collects a watch's next changes while its program works through a listing.

A listing can take longer to consume than the nodes keep their history, and the watch
would then need one listing after another. So it reads ahead, by as much as it has
listed, and hands those changes to the program as its next batch. If the program is
faster than the writers, each batch is smaller than the one before.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred

from hraftd.client.errors import HraftdError, Unavailable
from hraftd.client.transport.bodies import READ_AHEAD
from hraftd.common.tracebacks import start_coroutine

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.client.sse import Event
    from hraftd.client.streams.event_stream import Entry
    from hraftd.client.streams.feed import Feed

#: About how many bytes of memory an event takes, apart from its key and value.
_EVENT_BYTES = 200


def _size(events: Iterable[Event]) -> int:
    return sum(_EVENT_BYTES + len(it.key) + len(it.value or "") for it in events)


class ReadAhead:
    """
    Reads a feed in the background, and so follows it from one node to the next.

    :ivar has_overflowed: whether it has reached its limit since the program last had to
        wait for the cluster.
    """

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        #: The changes up to the feed's cursor that :meth:`read` has yet to return.
        self._entries: list[Entry] = []
        self._size = self._limit = 0
        self._filling: Deferred[None] | None = None
        #: Whether :meth:`read` is waiting for ``_filling``, which then has to end.
        self._is_awaited = False
        self.has_overflowed = False

    def limit_to(self, listing: Iterable[Event]) -> None:
        """Make room for as many bytes of changes as a new listing has."""
        self._limit = max(_size(listing), READ_AHEAD)
        self.has_overflowed = False

    def start(self) -> None:
        """Read until the limit is reached, unless that is already in progress."""
        if self._filling is None or self._filling.called:
            self._filling = start_coroutine(self._fill())

    def stop(self) -> None:
        """Stop reading in the background, which closes the feed's connection."""
        filling, self._filling = self._filling, None
        if filling is not None:
            filling.addErrback(lambda failure: failure.trap(CancelledError))
            filling.cancel()

    async def read(self) -> list[Entry]:
        """Return all collected changes or, if there are none, act as ``Feed.read``."""
        if not self._entries:
            before = self._feed.cursor
            filling, self._filling = self._filling, None
            self._is_awaited = True
            try:
                if filling is None or filling.called:
                    await self._read_once()
                else:
                    await filling
            finally:
                self._is_awaited = False
            if self._feed.cursor != before:
                self.has_overflowed = False
        entries = self._entries
        self._entries = []
        self._size = 0
        return entries

    async def _read_once(self) -> None:
        for events, index in await self._feed.read():
            if events:
                self._entries.append((events, index))
                self._size += _size(events)

    async def _fill(self) -> None:
        while self._size < self._limit:
            try:
                await self._read_once()
            except HraftdError as error:
                if self._is_awaited:
                    raise
                # An error that lasts happens again when the program needs a change.
                if not isinstance(error, Unavailable):
                    return
            if self._is_awaited:
                return
        self.has_overflowed = True

"""
Watching keys across failures of nodes.

A :class:`Watch` works only while the program awaits a change: then it connects to a
node and reads. If the connection is lost, or silent for too long, it asks the next node
for the changes after the last one that it has. If no node has them any more, because
too much has changed meanwhile, or since the nodes are of another cluster, the watch
ends with :exc:`~hraftd.client.errors.Compacted`; or, with ``resync``, it lists all
present keys and continues from there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import TYPE_CHECKING, Any, NoReturn

from attrs import frozen
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from hraftd.client.bodies import ResponseBody
from hraftd.client.connections import NotSent, ResponseLost
from hraftd.client.errors import Compacted, Unavailable, refusal
from hraftd.client.request import Request, RequestKind
from hraftd.client.responses import InvalidResponse, index_in, pages
from hraftd.client.retry import backoff
from hraftd.client.sse import Event, EventStreamParser
from hraftd.client.validation import checked_timeout, query, utf8

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from hraftd.client.responses import Page, Reply
    from hraftd.client.retry import Session
    from hraftd.client.validation import Duration

#: Timeout in seconds for the beginning of an answer.
OPEN_SECONDS = 5.0

#: Seconds without any data after which a connection is considered lost. A node without
#: changes sends something every 15 seconds.
SILENT_SECONDS = 40.0

#: How many keys a resync asks for in one request.
PAGE_KEYS = 1000

#: The header that names the cluster: in the answers of nodes, except for those of
#: earlier versions, and in the requests of a watch that continues.
_CLUSTER = "Hraftd-Cluster"


@frozen
class _Cursor:
    """Where a watch continues: after an index, if known, of a cluster, if known."""

    index: int | None
    cluster: str | None


@frozen
class _Listing:
    """
    The index at which each range of keys was listed.

    Each page is read at its own index, and covers the keys up to its last one. The
    final page covers all remaining keys, even if it is empty.
    """

    #: The last key of each page except the final one.
    boundaries: list[str]
    #: The index of each page.
    indexes: list[int]

    def includes(self, event: Event) -> bool:
        """Return whether the page that covers the event's key already reflects it."""
        return event.index <= self.indexes[bisect_left(self.boundaries, event.key)]


class Watch:
    """
    An asynchronous iterator over changes; made by ``Client.watch``.

    Use it as an asynchronous context manager: then it starts when the block begins, and
    closes its connection when the block ends.

    What arrives together is taken one by one, by :meth:`take`, and in any thread. So
    only the waiting for more has to cross threads.
    """

    def __init__(
        self,
        requests: Session,
        list_keys: Callable[..., Deferred[Page]],
        prefix: str,
        after: int | None,
        cluster: str | None,
        *,
        resync: bool,
        reconnect_timeout: Duration | None,
    ) -> None:
        """
        Prepare to watch; the other arguments are those of ``Client.watch``.

        :param list_keys: the client's method ``list``.
        """
        utf8(prefix, "a prefix")
        if cluster is not None:
            utf8(cluster, "the id of a cluster")
        if after is not None and (isinstance(after, bool) or after < 0):
            raise ValueError(f"after has to be the index of a change, not {after!r}")
        self._requests = requests
        self._list_keys = list_keys
        self._prefix = prefix
        self._resync = resync
        self._reconnect_timeout: float | None = requests.timeout
        self._later_reconnect_timeout = (
            None if reconnect_timeout is None else checked_timeout(reconnect_timeout)
        )
        #: What has arrived, each with the place that is reached when it is taken, if it
        #: is the last change of an entry.
        self._events: deque[tuple[Event, _Cursor | None]] = deque()
        #: All changes up to this place have been taken.
        self._taken = _Cursor(after, cluster)
        #: All changes up to this place have been taken or are in ``_events``.
        self._reached = self._taken
        #: What the node sends, while there is a connection.
        self._changes: EventStreamParser | None = None
        #: The cluster of the latest connection, if known.
        self._cluster = cluster
        self._body = ResponseBody()
        self._address = ""
        #: The node whose stream has most recently been lost.
        self._failed_at: str | None = None
        #: Whether to begin with a list of all keys.
        self.lists_first = False
        #: The latest such list, until the stream has passed its last page's index.
        self._listing: _Listing | None = None
        #: How many rounds in a row were without success, and since when.
        self._rounds = 0
        self._trouble_since: float | None = None
        self._pending: Deferred[Any] | None = None
        self._is_closed = False

    @property
    def index(self) -> int | None:
        """
        All changes up to this index have been returned; ``None`` while not known.

        That includes all changes of a transaction. A program that stores it, and
        :attr:`cluster`, can later start a watch ``after`` it.
        """
        return self._place.index

    @property
    def cluster(self) -> str | None:
        """The id of the cluster that the index is of; ``None`` while not known."""
        return self._place.cluster

    @property
    def is_closed(self) -> bool:
        """Whether this watch or its client has been closed."""
        return self._is_closed

    @property
    def _place(self) -> _Cursor:
        # Read first, since another thread may be adding changes.
        reached = self._reached
        return self._taken if self._events else reached

    async def __aenter__(self) -> Watch:
        if self._changes is None and not self._is_closed and not self.lists_first:
            await self._one_at_a_time(self._advance())
        return self

    def __del__(self) -> None:
        """Close the connection of a watch that the program has dropped."""
        self._disconnect()

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._requests.leave(kind, self.close)

    def __aiter__(self) -> Watch:
        return self

    def __anext__(self) -> Deferred[Event]:
        """
        Wait for the next change. Cancelling that closes the connection.

        After that the iteration can still be continued, without a gap.
        """
        event = self.take()
        return self._one_at_a_time(self._next()) if event is None else succeed(event)

    def take(self) -> Event | None:
        """Return the next change if it has arrived; in any thread."""
        try:
            event, place = self._events.popleft()
        except IndexError:
            return None
        if place is not None:
            self._taken = place
        return event

    def arrived(self) -> Deferred[None]:
        """
        Wait until there is something to take.

        :return: fails with ``StopAsyncIteration`` if the watch is closed.
        """
        return self._one_at_a_time(self._until_arrived())

    def close(self) -> Deferred[None]:
        """Close the connection, and end the iteration."""
        self._is_closed = True
        self._disconnect()
        if self._pending is not None:
            self._pending.cancel()
        return succeed(None)

    def _one_at_a_time(self, work: Coroutine[Deferred[Any], Any, Any]) -> Deferred[Any]:
        if self._pending is not None:
            work.close()
            raise RuntimeError("another task is waiting for this watch already")
        self._requests.watches.add(self)
        pending = self._requests.start(work)
        if not pending.called:
            self._pending = pending

            def ended(result: Any) -> Any:
                self._pending = None
                return result

            pending.addBoth(ended)
        return pending

    async def _next(self) -> Event:
        while (event := self.take()) is None:
            await self._until_arrived()
        return event

    async def _until_arrived(self) -> None:
        try:
            while not self._events:
                if self._is_closed:
                    raise StopAsyncIteration
                await self._advance()
        except CancelledError:
            self._disconnect()
            if self._is_closed:
                raise StopAsyncIteration from None
            raise

    async def _advance(self) -> None:
        """Take one step: list all keys, connect, or read what has changed."""
        try:
            if self.lists_first:
                await self._list()
            elif self._changes is None:
                await self._begin(self._reached)
            else:
                await self._read(self._changes)
        except Compacted:
            self._disconnect()
            if not self._resync:
                raise
            self.lists_first = True

    async def _read(self, changes: EventStreamParser) -> None:
        """Read more of the stream, or disconnect if it has ended."""
        connections = self._requests.connections
        arrived: list[tuple[tuple[Event, ...], int]] = []
        try:
            piece = await connections.next_piece(self._body, SILENT_SECONDS)
            if not piece:
                raise InvalidResponse("the stream has ended")
            arrived.extend(changes.receive(piece))
        except Compacted:
            if not arrived:
                raise
            # Otherwise the next connection says so again, after these changes.
            self._disconnect()
        except (InvalidResponse, ResponseLost) as error:
            self._disconnect()
            self._failed_at = self._address
            self._requests.has_failed(self._address, error)
        for events, index in arrived:
            if events or index != self._reached.index:
                self._no_trouble()
                self._requests.endpoints.has_answered(self._address)
            if (listing := self._listing) is not None:
                # The list has some of these changes already, and nothing goes back.
                events = tuple(event for event in events if not listing.includes(event))
                if index >= listing.indexes[-1]:
                    self._listing = None
                index = max(index, listing.indexes[0])
            self._hand_over(events, index)

    def _hand_over(self, events: Sequence[Event], index: int) -> None:
        """Let the program take changes, which are all there are up to an index."""
        reached = _Cursor(index, self._cluster)
        if events:
            self._events.extend((event, None) for event in events[:-1])
            self._events.append((events[-1], reached))
        self._reached = reached

    def _disconnect(self) -> None:
        self._changes = None
        self._body.close()

    async def _list(self) -> None:
        """
        Connect to a node for what changes from now on, and hand over all keys.

        The connection comes first, and nothing waits for the program. Otherwise a node
        could have forgotten changes by the time at which it is asked for them, or the
        keys could be of another cluster.
        """
        await self._begin(_Cursor(None, None))
        listed = [page async for page in pages(self._page)]
        self._listing = _Listing(
            boundaries=[page.items[-1].key for page in listed[:-1]],
            indexes=[page.index for page in listed],
        )
        events = [
            Event("set", item.key, item.value, item.index)
            for page in listed
            for item in page.items
        ]
        self.lists_first = False
        index = listed[0].index
        self._hand_over([Event("resync", "", None, index), *events], index)

    async def _page(self, after: str | None) -> Page:
        """Read a page of keys as soon as a node can give it."""
        while True:
            try:
                # Linearizable: not older than the changes that the program has taken.
                page = await self._list_keys(
                    self._prefix, after=after, limit=PAGE_KEYS, level="linearizable"
                )
            except Unavailable as error:
                await self._wait(str(error))
            else:
                self._no_trouble()
                return page

    async def _begin(self, after: _Cursor) -> None:
        """
        Connect to a node that has the changes after a place.

        :raises Compacted: if there is none any more.
        """
        self._disconnect()
        reasons = {"": "the connection broke again"} if self._rounds else {}
        while True:
            if reasons:
                texts = (f"{name}: {text}" for name, text in reasons.items())
                await self._wait("; ".join(texts).removeprefix(": "))
                reasons.clear()
            for address in self._route():
                try:
                    self._changes = await self._connect(address, after)
                except (NotSent, ResponseLost, InvalidResponse, Unavailable) as error:
                    self._requests.has_failed(address, error)
                    reasons[address] = str(error)
                else:
                    self._address = address
                    # This counts as a success only when the node has sent something.
                    self._rounds += 1
                    self._reconnect_timeout = self._later_reconnect_timeout
                    return

    def _route(self) -> list[str]:
        """
        Return the nodes to try: the given ones, then the leader if it is known.

        The node whose stream was lost comes last. If it is cut off it still accepts a
        stream, and would keep this watch from ever trying the leader.
        """
        endpoints = self._requests.endpoints
        known = [*endpoints.route(by_leader=False), *endpoints.route(by_leader=True)]
        return sorted(dict.fromkeys(known), key=lambda one: one == self._failed_at)

    def _no_trouble(self) -> None:
        """Reset the pauses and the timeout after a success."""
        self._rounds, self._trouble_since = 0, None

    async def _wait(self, reason: str) -> None:
        """
        Pause before the next round through all nodes.

        :raises Unavailable: if the last success was too long ago.
        """
        now = self._requests.seconds()
        if self._trouble_since is None:
            self._trouble_since = now
        self._rounds += 1
        pause = backoff(self._rounds)
        if self._reconnect_timeout is not None:
            left = self._trouble_since + self._reconnect_timeout - now
            if left <= 0:
                self._no_trouble()
                raise Unavailable(f"cannot watch: {reason}")
            pause = min(pause, left)
        await deferLater(self._requests.reactor, pause)

    async def _connect(self, address: str, after: _Cursor) -> EventStreamParser:
        named = {} if after.cluster is None else {_CLUSTER: after.cluster}
        ask = Request(
            RequestKind.LOCAL,
            "GET",
            "/watch",
            query(
                prefix=self._prefix or None,
                after=None if after.index is None else str(after.index),
            ),
            {"Accept": "text/event-stream", **named},
        )
        response = await self._requests.connections.open(address, ask, OPEN_SECONDS)
        [kind] = response.headers.getRawHeaders("Content-Type") or [""]
        if response.code == 200 and kind.startswith("text/event-stream"):
            self._body = ResponseBody()
            response.deliverBody(self._body)
            [self._cluster] = response.headers.getRawHeaders(_CLUSTER, [after.cluster])
            return EventStreamParser()
        _decline(await self._requests.connections.read(response, OPEN_SECONDS))


def _decline(reply: Reply) -> NoReturn:
    """Raise the error for an answer that is no stream of changes."""
    if reply.status == 410 and reply.is_error:
        first = None
        if "first" in reply.content:
            first = index_in(reply.content, "first")
        raise Compacted(reply.sentence, first)
    if 400 <= reply.status < 500 and reply.is_error:
        raise refusal(reply.sentence, reply.status)
    raise Unavailable(reply.sentence)

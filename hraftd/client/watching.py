"""
Watches keys, failing over between nodes.

A :class:`Watch` connects to a node and reads only while the program is awaiting a
change. If the connection is lost or idle for too long, it asks the next node for the
changes after the last one received. A node may no longer have those changes, because
too much has changed in the meantime, or it has restarted, or it belongs to another
cluster. Each of the other nodes then gets one chance to deliver them. If none does, the
watch fails with :exc:`~hraftd.client.errors.Compacted` or, with ``resync``, lists all
current keys and continues from there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import TYPE_CHECKING, Any, NoReturn

from attrs import frozen
from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.client.bodies import ResponseBody
from hraftd.client.connections import NotSent, ResponseLost
from hraftd.client.errors import Compacted, HraftdError, Unavailable, refusal
from hraftd.client.request import Request, RequestKind
from hraftd.client.responses import InvalidResponse, index_in, pages, read
from hraftd.client.retry import Call, backoff
from hraftd.client.sse import Event, EventStreamParser
from hraftd.client.validation import checked_timeout, query, utf8
from hraftd.client.waiters import sleep

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Sequence

    from hraftd.client.responses import Page, Reply
    from hraftd.client.retry import Session
    from hraftd.client.validation import Duration

#: The initial and the maximum timeout for the beginning of a response, in seconds. It
#: doubles whenever a node is too slow, in case all of them are.
_FIRST_OPEN_SECONDS = 1.0
OPEN_SECONDS = 5.0

#: An attempt gets at least this many seconds, even if the watch is about to give up.
_SHORTEST_OPEN_SECONDS = 0.02

#: Seconds without any data after which a connection is considered lost. An idle node
#: sends a keep-alive every 15 seconds.
SILENT_SECONDS = 40.0

#: How many keys a resync asks for in one request.
PAGE_KEYS = 1000

#: The header that identifies the cluster. Nodes send it in their responses, except in
#: earlier versions, and a watch sends it when it resumes.
_CLUSTER = "Hraftd-Cluster"


@frozen
class _Cursor:
    """A watch's resume position: a log index and a cluster id, each if known."""

    index: int | None
    cluster: str | None


@frozen
class _Listing:
    """
    Records the log index at which each page of a key listing was read.

    Pages may be read at different indexes. Each covers the range of keys from the end
    of the previous page up to its own last key. The final page, even if it is empty,
    covers all remaining keys.
    """

    #: The last key of each page except the final one.
    boundaries: list[str]
    #: The index of each page.
    indexes: list[int]

    def includes(self, event: Event) -> bool:
        """Return whether the listing already reflects this event's change."""
        return event.index <= self.indexes[bisect_left(self.boundaries, event.key)]


class Watch:
    """
    An asynchronous iterator over changes; returned by ``Client.watch``.

    Use it as an asynchronous context manager, so that it starts when the block is
    entered and closes its connection when the block exits.

    Changes that arrive together are buffered, and :meth:`take` returns them one by one
    from any thread. The blocking and asyncio clients therefore need to call into the
    reactor's thread only when the buffer is empty.
    """

    def __init__(
        self,
        session: Session,
        list_keys: Callable[..., Deferred[Page]],
        prefix: str,
        after: int | None,
        cluster: str | None,
        *,
        resync: bool,
        reconnect_timeout: Duration | None,
    ) -> None:
        """
        Prepare to watch; the other arguments are the same as for ``Client.watch``.

        :param list_keys: the client's ``list`` method.
        """
        utf8(prefix, "a prefix")
        if cluster is not None:
            utf8(cluster, "the cluster id")
        if after is not None and (isinstance(after, bool) or after < 0):
            raise ValueError(f"'after' must be a valid index, not {after!r}")
        self._session = session
        self._list_keys = list_keys
        self._prefix = prefix
        self._resync = resync
        self._reconnect_timeout: float | None = session.timeout
        self._later_reconnect_timeout = (
            None if reconnect_timeout is None else checked_timeout(reconnect_timeout)
        )
        #: Buffered changes. The last change of each entry is paired with the cursor
        #: that taking it reaches.
        self._events: deque[tuple[Event, _Cursor | None]] = deque()
        #: All changes up to this cursor have been taken.
        self._taken = _Cursor(after, cluster)
        #: All changes up to this cursor have been taken or are in ``_events``.
        self._reached = self._taken
        #: The parser for the current connection; ``None`` while disconnected.
        self._parser: EventStreamParser | None = None
        #: The cluster of the latest connection, if known.
        self._cluster = cluster
        self._body = ResponseBody()
        self._address = ""
        #: The node whose stream has most recently been lost.
        self._failed_at: str | None = None
        #: A node's report that it lacks the next changes, and the nodes that have had
        #: their chance to deliver them. Both are reset when the watch makes progress.
        self._compacted: Compacted | None = None
        self._asked: set[str] = set()
        #: The addresses at which a proxy has rejected the first connection.
        self._rejected_at: set[str] = set()
        #: The members' own addresses, once the client's have failed to deliver them.
        self._members: list[str] | None = None
        #: Whether to begin with a list of all keys.
        self.lists_first = False
        #: The latest such list, until the stream has passed its last page's index.
        self._listing: _Listing | None = None
        #: The number of consecutive failed rounds, and when they began.
        self._rounds = 0
        self._failing_since: float | None = None
        self._opened_at = 0.0
        self._pending: Deferred[Any] | None = None
        self._is_closed = False

    @property
    def index(self) -> int | None:
        """
        The log index up to which this watch has yielded all changes.

        It is ``None`` if unknown, and advances only once all changes of a transaction
        have been yielded. A program can store this index and :attr:`cluster`, and later
        resume the watch by passing the index as ``after``.
        """
        return self._cursor.index

    @property
    def cluster(self) -> str | None:
        """The id of the cluster that ``index`` refers to, or ``None`` if unknown."""
        return self._cursor.cluster

    @property
    def is_closed(self) -> bool:
        """Whether this watch or its client has been closed."""
        return self._is_closed

    @property
    def _cursor(self) -> _Cursor:
        # Read first, since another thread may be adding changes.
        reached = self._reached
        return self._taken if self._events else reached

    async def __aenter__(self) -> Watch:
        if self._parser is None and not self._is_closed and not self.lists_first:
            await self._one_at_a_time(self._advance())
        return self

    def __del__(self) -> None:
        """Close the connection when the watch is garbage collected."""
        self._disconnect()

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._session.leave(kind, self.close)

    def __aiter__(self) -> Watch:
        return self

    def __anext__(self) -> Deferred[Event]:
        """
        Wait for the next change. Cancelling the wait closes the connection.

        Iteration can then continue without missing a change.
        """
        event = self.take()
        return self._one_at_a_time(self._next()) if event is None else succeed(event)

    def take(self) -> Event | None:
        """
        Return the next buffered change, or ``None`` if there is none.

        This method is thread-safe.
        """
        try:
            event, cursor = self._events.popleft()
        except IndexError:
            return None
        if cursor is not None:
            self._taken = cursor
        return event

    def arrived(self) -> Deferred[None]:
        """
        Wait until :meth:`take` has a change to return.

        :return: a Deferred that fails with ``StopAsyncIteration`` if the watch is
            closed.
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
            raise RuntimeError("another task is already waiting on this watch")
        self._session.watches[self] = None
        pending = self._session.start(work)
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
            elif self._parser is None:
                await self._begin(self._reached)
            else:
                await self._read(self._parser)
        except Compacted:
            self._disconnect()
            self._compacted = None
            if not self._resync:
                raise
            self.lists_first = True

    async def _read(self, changes: EventStreamParser) -> None:
        """Read more of the stream, or disconnect if it has ended."""
        connections = self._session.connections
        arrived: list[tuple[tuple[Event, ...], int]] = []
        compacted = None
        try:
            chunk = await connections.next_chunk(self._body, SILENT_SECONDS)
            if not chunk:
                raise InvalidResponse("the event stream ended unexpectedly")
            arrived.extend(changes.receive(chunk))
        except Compacted as error:
            self._disconnect()
            compacted = error
        except (InvalidResponse, ResponseLost) as error:
            self._disconnect()
            self._failed_at = self._address
            if self._session.seconds() - self._opened_at > OPEN_SECONDS:
                # The stream has worked, even if no key has changed.
                self._reset_backoff()
            self._session.has_failed(self._address, error)
        for events, index in arrived:
            if events or index != self._reached.index:
                self._reset_backoff()
                self._compacted = None
                self._session.endpoints.record_success(self._address)
            if (listing := self._listing) is not None:
                # The listing already reflects some of these changes, and neither a key
                # nor the index may move backwards.
                events = tuple(event for event in events if not listing.includes(event))
                if index >= listing.indexes[-1]:
                    self._listing = None
                index = max(index, listing.indexes[0])
            self._buffer(events, index)
        if compacted is not None:
            self._record_compaction(compacted, [self._address])

    def _record_compaction(self, error: Compacted, asked: Iterable[str]) -> None:
        """Record that a node lacks the next changes, and which nodes to skip."""
        if self._compacted is None:
            self._compacted, self._asked, self._members = error, set(asked), None

    def _buffer(self, events: Sequence[Event], index: int) -> None:
        """Buffer changes, and record that all changes up to ``index`` have arrived."""
        reached = _Cursor(index, self._cluster)
        if events:
            if not self._events:
                # The index must not fall back to that of the last change taken.
                self._taken = self._reached
            self._events.extend((event, None) for event in events[:-1])
            self._events.append((events[-1], reached))
        self._reached = reached

    def _disconnect(self) -> None:
        self._parser = None
        self._body.close()

    async def _list(self) -> None:
        """
        Open a stream of future changes, then list and buffer all current keys.

        The stream is opened before the listing, and all pages are read without waiting
        for the application to consume them. If the stream were opened later, the node
        might already have discarded the changes made since the listing, or the listed
        keys might have come from a different cluster than the stream.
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
        self._buffer([Event("resync", "", None, index), *events], index)

    async def _page(self, after: str | None) -> Page:
        """Read a page of keys, retrying while the cluster is unavailable."""
        while True:
            try:
                # Linearizable: not older than the changes that the program has taken.
                page = await self._list_keys(
                    self._prefix, after=after, limit=PAGE_KEYS, level="linearizable"
                )
            except Unavailable as error:
                await self._wait(str(error), error.code)
            else:
                self._reset_backoff()
                return page

    async def _begin(self, after: _Cursor) -> None:
        """
        Connect to a node that can stream the changes made since the given cursor.

        :raises Compacted: if a node no longer has those changes, and all other nodes
            have been asked for them too.
        """
        self._disconnect()
        reasons = {"": "the connection was lost again"} if self._rounds else {}
        code = None
        if not self._address:
            # The client's timeout includes the first round of attempts.
            self._failing_since = self._session.seconds()
        open_timeout = _FIRST_OPEN_SECONDS
        #: The nodes that ran out of a shortened timeout, and so have not had a chance.
        hurried: set[str] = set()
        while True:
            if reasons and self._compacted is None:
                texts = (f"{name}: {text}" for name, text in reasons.items())
                await self._wait("; ".join(texts).removeprefix(": "), code)
                reasons.clear()
            route = self._route()
            for address in route:
                if self._compacted is None:
                    seconds = self._share(
                        open_timeout, others_left=address != route[-1]
                    )
                elif address in self._asked:
                    continue
                else:
                    seconds = OPEN_SECONDS
                try:
                    self._parser = await self._connect(address, after, seconds)
                except Compacted as error:
                    self._record_compaction(error, reasons)
                    self._asked -= hurried
                    hurried.clear()
                except (NotSent, ResponseLost, InvalidResponse, Unavailable) as error:
                    self._session.has_failed(address, error)
                    reasons[address] = str(error)
                    code = error.code if isinstance(error, Unavailable) else code
                    if isinstance(error, NotSent | ResponseLost) and error.is_late:
                        open_timeout = min(2 * open_timeout, OPEN_SECONDS)
                        if seconds < OPEN_SECONDS:
                            hurried.add(address)
                else:
                    if not self._address:
                        self._failing_since = None
                    self._address, self._opened_at = address, self._session.seconds()
                    self._asked.add(address)
                    # This counts as a success only when the node has sent something.
                    self._rounds += 1
                    self._reconnect_timeout = self._later_reconnect_timeout
                    return
                self._asked.add(address)
            if self._compacted is None:
                continue
            # With resync, listing the keys again is cheaper than searching further.
            may_be_elsewhere = self._compacted.code == "compacted" and not self._resync
            if not may_be_elsewhere or self._members is not None:
                raise self._compacted
            self._members = await self._ask_for_members()

    def _share(self, seconds: float, *, others_left: bool) -> float:
        """Shorten an attempt's timeout to its share of the reconnect timeout."""
        if self._reconnect_timeout is None:
            return seconds
        left = self._reconnect_timeout
        if self._failing_since is not None:
            left -= self._session.seconds() - self._failing_since
        share = left / 2 if others_left else left
        return min(seconds, max(share, _SHORTEST_OPEN_SECONDS))

    async def _ask_for_members(self) -> list[str]:
        """Return the members' addresses, which the client's own may not all cover."""

        def addresses(reply: Reply) -> list[str]:
            members = read(reply.content.get("nodes"), list[dict[str, Any]])
            return [read(each["http"], str) for each in members if each.get("http")]

        request = Request(RequestKind.LOCAL, "GET", "/nodes")
        call = Call(request, addresses, OPEN_SECONDS)
        try:
            return await self._session.send(call)
        except HraftdError:
            return []

    def _route(self) -> list[str]:
        """
        Return the nodes to try: the configured ones, then the leader if known.

        While the watch searches for discarded changes, the other members follow.

        The node whose stream was just lost comes last. A node that is partitioned from
        its cluster still accepts new streams, so if it came first, the watch would keep
        reconnecting to it and never try the leader.
        """
        endpoints = self._session.endpoints
        known = [*endpoints.route(by_leader=False), *endpoints.route(by_leader=True)]
        if self._compacted is not None:
            known += self._members or ()
        return sorted(dict.fromkeys(known), key=lambda one: one == self._failed_at)

    def _reset_backoff(self) -> None:
        """Reset the backoff and the reconnect timeout after a success."""
        self._rounds, self._failing_since = 0, None

    async def _wait(self, reason: str, code: str | None) -> None:
        """
        Back off before trying all nodes again.

        :param code: the code of the last error response, if there was one.
        :raises Unavailable: if attempts have been failing for longer than the reconnect
            timeout.
        """
        now = self._session.seconds()
        if self._failing_since is None:
            self._failing_since = now
        self._rounds += 1
        delay = backoff(self._rounds, self._session.rng)
        if self._reconnect_timeout is not None:
            left = self._failing_since + self._reconnect_timeout - now
            if left / 2 < _SHORTEST_OPEN_SECONDS:
                self._reset_backoff()
                raise Unavailable(f"cannot watch: {reason}", code=code)
            delay = min(delay, left / 2)
        await sleep(self._session.reactor, delay)

    async def _connect(
        self, address: str, after: _Cursor, seconds: float
    ) -> EventStreamParser:
        named = {} if after.cluster is None else {_CLUSTER: after.cluster}
        request = Request(
            RequestKind.LOCAL,
            "GET",
            "/watch",
            query(
                prefix=self._prefix or None,
                after=None if after.index is None else str(after.index),
            ),
            {"Accept": "text/event-stream", **named},
        )
        response = await self._session.connections.open(address, request, seconds)
        [kind] = response.headers.getRawHeaders("Content-Type") or [""]
        if response.code == 200 and kind.startswith("text/event-stream"):
            self._body = ResponseBody()
            response.deliverBody(self._body)
            [self._cluster] = response.headers.getRawHeaders(_CLUSTER, [after.cluster])
            return EventStreamParser()
        reply = await self._session.connections.read(response, seconds)
        # A watch that has been running waits until its proxies work again.
        if reply.is_proxy_rejection and not self._address:
            self._record_rejection(address, reply)
        _raise_for_status(reply)

    def _record_rejection(self, address: str, reply: Reply) -> None:
        """Raise ``Refused`` once the proxies at all addresses have refused for good."""
        endpoints = self._session.endpoints
        if endpoints.is_final(reply):
            self._rejected_at.add(address)
            if self._rejected_at.issuperset(endpoints.given):
                raise refusal(f"{address}: {reply.message}", reply.status)


def _raise_for_status(reply: Reply) -> NoReturn:
    """Raise the appropriate error for a response that is not an event stream."""
    code = reply.code
    if reply.status == 410 and reply.is_error:
        first = None
        if "first" in reply.content:
            first = index_in(reply.content, "first")
        raise Compacted(reply.message, first, code=code)
    if 400 <= reply.status < 500 and reply.is_error:
        raise refusal(reply.message, reply.status, code=code)
    raise Unavailable(reply.message, code=code)

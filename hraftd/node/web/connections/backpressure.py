"""
One memory budget for the unsent output of all client connections.

Each connection writes through an :class:`Output`, whatever its protocol. The rules are:

1. Every byte that a socket has refused counts towards the :class:`OutputBudget`.
2. Code that is about to build a large response first reserves room for it, and waits
   while the budget is full. Small responses never wait.
3. While the budget is full, stalled connections are closed, starting with the one that
   has made no progress for longest. A connection that makes progress is left alone.
4. The last quarter of the budget is for output that did not wait. If a large response
   does not fit there, and no connection has stalled, its connection is reset. So its
   client sees a lost connection, and never an error that suggests a failed write.
5. A response that outgrows its reservation takes more room as it is built, but never
   the last eighth of the budget.
6. A restore borrows up to five eighths of the budget from the responses that can wait.

TCP reports progress in large steps, so a client that reads less than 20 kB a second can
count as stalled. The newest and the oldest waiting requests get equal shares of the
room, so a request that follows a crowd of stalled clients waits for about ten seconds,
but one in the middle of a large crowd can wait for minutes. Large output that cannot
wait includes the results of remote commands, failed preconditions, and responses to
requests that are large themselves.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet.defer import Deferred, succeed

from hraftd.common.keepalive import limit_kernel_queue
from hraftd.common.overload.time_slicer import TimeSlicer
from hraftd.common.reactor_patches import unsent_bytes, write_directly

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.node.kv.store import KeyValueStore


#: A connection has stalled if it has made no progress for this many ticks. Counting
#: ticks instead of seconds keeps a busy node from blaming clients for its own delays.
#: TCP reports a reader's progress only in steps of about 100 kB, so a client that reads
#: 20 kB a second appears to stand still for more than five seconds at a time.
STALLED_TICKS = 40
TICK_SECONDS = 0.25


class OutputBudget:
    """
    Shares a limited amount of memory among the outputs of a node's connections.

    :ivar small_bytes: the size up to which a response needs no reservation.
    :ivar used: the bytes that are unsent or reserved.
    :ivar dropped: how many connections were closed to stay within the limit.
    """

    def __init__(self, clock: IReactorTime, store: KeyValueStore) -> None:
        """:param store: has the tuning, and the size of a backup being uploaded."""
        self._clock = clock
        self._store = store
        self.limit = store.tuning.output_bytes
        self.small_bytes = store.tuning.small_response_bytes
        self.used = self.dropped = 0
        #: The part of ``used`` that is reserved for responses that are being built.
        self._reserved = 0
        #: The connections whose sockets are full, with the tick of their last progress,
        #: oldest first.
        self._blocked: dict[Output, int] = {}
        self._ticks = 0
        self._timer: IDelayedCall | None = None
        #: The size that each waiting connection needs, in order of arrival.
        self._waiters: OrderedDict[Output, tuple[int, Deferred[None]]] = OrderedDict()
        #: How many more bytes have gone to the newest waiters than to the oldest.
        self._lead_of_newest = 0
        #: Building large responses is slow, and must not delay heartbeats.
        self._time_slicer = TimeSlicer(clock)
        self._is_grant_scheduled = False

    @property
    def max_response_bytes(self) -> int:
        """The most that one response may :meth:`take`."""
        return self.limit * 3 // 4

    @property
    def is_full(self) -> bool:
        """Whether the share for large responses is used up."""
        return self.used >= self.limit * 3 // 4 - self._borrowed

    @property
    def _borrowed(self) -> int:
        # A backup is held both as keys and as chunks while it is uploaded.
        return min(2 * self._store.staged_bytes, self.limit * 5 // 8)

    @property
    def _can_grant(self) -> bool:
        # Reads that wait for the same quorum round are all built at once afterwards, so
        # too many reservations would delay Raft's heartbeats.
        return not self.is_full and self._reserved < self.limit // 8

    @property
    def waiting(self) -> int:
        """The number of responses that are waiting for room."""
        return len(self._waiters)

    def add(self, size: int) -> None:
        """Count more bytes as used, or fewer if ``size`` is negative."""
        self.used += size
        if size < 0:
            self._schedule_grant()

    def take(self, size: int) -> bool:
        """Count ``size`` more bytes of a very large response, if they fit now."""
        most_used = self.limit * 7 // 8 - self._borrowed - size
        self._drop_stalled(most_used)
        if fits := self.used <= most_used:
            self.add(size)
        return fits

    def make_room(self, output: Output, size: int) -> None:
        """Close connections if necessary, so that ``output`` can add ``size`` bytes."""
        self._drop_stalled(self.limit - size)
        if self.used + size > self.limit:
            self._drop(output)

    # Progress.

    def blocked(self, output: Output) -> None:
        """Record that a connection's socket is full."""
        self._blocked.setdefault(output, self._ticks)
        if self._timer is None:
            self._timer = self._clock.callLater(TICK_SECONDS, self._tick)

    def unblocked(self, output: Output) -> None:
        """Record that a connection has made progress, or has ended."""
        self._blocked.pop(output, None)
        if not self._blocked and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        self._timer = self._clock.callLater(TICK_SECONDS, self._tick)
        self._ticks += 1
        for output in [each for each in self._blocked if each.poll_progress()]:
            del self._blocked[output]
            self._blocked[output] = self._ticks
        self._drop_stalled_while_full()

    def _drop_stalled_while_full(self) -> None:
        self._drop_stalled(self.limit * 3 // 4 - self._borrowed - 1)

    def _drop_stalled(self, target: int) -> None:
        """Close stalled connections until at most ``target`` bytes are used."""
        while self.used > target and self._blocked:
            output, since = next(iter(self._blocked.items()))
            if self._ticks - since <= STALLED_TICKS:
                return
            self._drop(output)

    def _drop(self, output: Output) -> None:
        self.dropped += 1
        output.abort()

    # Waiting for room.

    def reserve(self, output: Output, size: int) -> Deferred[None]:
        """See :meth:`Output.reserve`."""
        if not self._waiters and self._can_grant and self._time_slicer.has_time():
            self._assign(output, size)
            return succeed(None)
        granted: Deferred[None] = Deferred(lambda _: self.withdraw(output))
        self._waiters[output] = size, granted
        self._schedule_grant()
        return granted

    def withdraw(self, output: Output) -> None:
        """Remove a connection from the queue for room, if it is there."""
        self._waiters.pop(output, None)

    def _assign(self, output: Output, size: int) -> None:
        self._reserved += size
        self.add(size)
        output.granted(size)

    def release(self, size: int) -> None:
        """Return a reservation's bytes to the budget, now that its work has ended."""
        self._time_slicer.done()
        self._reserved -= size
        self.add(-size)

    def _schedule_grant(self) -> None:
        if self._waiters and not self._is_grant_scheduled:
            self._is_grant_scheduled = True
            self._time_slicer.add(self._grant)

    def _grant(self) -> None:
        """
        Give room to one waiter, if there is any.

        Both ends of the queue get an equal share. A stalled client cannot be recognised
        until it has been served, so in order of arrival, a crowd of them would delay
        everyone else for minutes. Serving only the newest would starve the oldest.
        """
        self._is_grant_scheduled = False
        self._drop_stalled_while_full()
        if self._waiters and self._can_grant:
            is_newest = self._lead_of_newest <= 0
            output, (size, granted) = self._waiters.popitem(last=is_newest)
            self._lead_of_newest += size if is_newest else -size
            self._schedule_grant()
            self._assign(output, size)
            granted.callback(None)


class OutputOwner(Protocol):
    """The connection or the gRPC stream that an :class:`Output` belongs to."""

    @property
    def transport(self) -> Any: ...
    def pauseProducing(self) -> None: ...


class Output:
    """
    The unsent output of one connection.

    Its protocol must be the transport's streaming producer, and call :meth:`pause`,
    :meth:`resume` and :meth:`close` when the transport reports those events.

    :ivar reserved: the room that is held for a response that is being built.
    """

    def __init__(self, budget: OutputBudget, protocol: OutputOwner | None) -> None:
        """:param protocol: ``None`` for an output that never sends anything."""
        self.budget = budget
        self._small_bytes = budget.small_bytes
        #: Its transport is looked up for each write, because TLS may remove itself.
        #: ``Any`` stands for ``None``, which spares each write a check.
        self._protocol: OutputOwner | Any = protocol
        #: Whether the transport accepts no more. The queue is empty unless this is set.
        self.is_blocked = False
        self._is_closed = False
        self._queue: deque[bytes] = deque()
        #: This connection's share of the budget: the bytes in the queue, those in the
        #: transport while it is paused, and the reservation.
        self._queued = self._in_transport = self.reserved = 0
        self._wait: Deferred[None] | None = None

    @property
    def unsent(self) -> int:
        """The number of bytes that have not been passed to the socket yet."""
        if self._is_closed:
            return 0
        return self._queued + unsent_bytes(self._protocol.transport)

    @property
    def is_flushed(self) -> bool:
        """Whether the transport has taken everything that was written."""
        return not (self._queue or self._is_closed)

    @property
    def is_waiting(self) -> bool:
        """Whether a call to :meth:`reserve` is waiting for room."""
        return self._wait is not None and not self._wait.called

    async def build[T](self, size: int, work: Callable[[], Awaitable[T]]) -> T:
        """
        Wait for room for about ``size`` bytes, and hold it while ``work`` builds them.

        The caller must write the result before it returns to the reactor.
        """
        try:
            await self.reserve(size)
            return await work()
        finally:
            self.release()

    def reserve(self, size: int) -> Deferred[None]:
        """
        Wait until there is room for a response of about ``size`` bytes.

        Call :meth:`release` just before writing the response. The wait is cancelled if
        the connection ends.
        """
        if size <= self._small_bytes or self._is_closed:
            return succeed(None)
        self._wait = self.budget.reserve(self, size)
        return self._wait

    def granted(self, size: int) -> None:
        """Take the room that the budget has granted."""
        self.reserved += size

    def release(self) -> None:
        """Give up the reservation, if there is one."""
        if self.reserved:
            size, self.reserved = self.reserved, 0
            self.budget.release(size)

    def send(self, data: bytes) -> None:
        """Write data, straight to the socket if possible."""
        if self._queue or self._is_closed or len(data) > self._small_bytes:
            self._enqueue(data)
        else:
            write_directly(self._protocol.transport, data)

    def write(self, data: bytes) -> None:
        """Write data, which may be sent together with what is written next."""
        if self._queue or self._is_closed or len(data) > self._small_bytes:
            self._enqueue(data)
        else:
            self._protocol.transport.write(data)

    def _enqueue(self, data: bytes) -> None:
        if len(data) > self._small_bytes and not self._is_closed:
            limit_kernel_queue(self._protocol.transport, self._small_bytes)
            self.budget.make_room(self, len(data))
        if self._is_closed:
            return
        # Copies, unlike views, free their memory one by one as they are sent.
        starts = range(0, len(data), self._small_bytes)
        self._queue.extend(data[start : start + self._small_bytes] for start in starts)
        self._queued += len(data)
        self.budget.add(len(data))
        self._flush()

    def _flush(self) -> None:
        while self._queue and not self.is_blocked:
            piece = self._queue.popleft()
            self._queued -= len(piece)
            self.budget.add(-len(piece))
            write_directly(self._protocol.transport, piece)

    def pause(self) -> None:
        """Hold back further output, because the transport's buffer is full."""
        if not self._is_closed:
            self.is_blocked = True
            self._count_transport(unsent_bytes(self._protocol.transport))
            self.budget.blocked(self)

    def resume(self) -> None:
        """Send more, because the transport's buffer has drained."""
        if not self._is_closed:
            self.is_blocked = False
            self._count_transport(0)
            self.budget.unblocked(self)
            self._flush()

    def poll_progress(self) -> bool:
        """Return whether the socket has taken bytes since the last poll or pause."""
        before = self._in_transport
        self._count_transport(unsent_bytes(self._protocol.transport))
        return self._in_transport < before

    def _count_transport(self, size: int) -> None:
        self.budget.add(size - self._in_transport)
        self._in_transport = size

    def abort(self) -> None:
        """Discard the output, and reset the connection."""
        if self._is_closed:
            return
        transport = self._protocol.transport
        # The protocol must not start another response.
        self._protocol.pauseProducing()
        self.discard()
        transport.abortConnection()

    def discard(self) -> None:
        """Discard the output, and everything that is written later."""
        self._is_closed = self.is_blocked = True
        # The protocol refers to this object, and a node rarely collects cycles.
        self._protocol = None
        self._queue.clear()
        self.budget.add(-self._queued)
        self._queued = 0
        self._count_transport(0)
        self.release()
        self.budget.unblocked(self)
        self.budget.withdraw(self)

    def close(self) -> None:
        """Discard the output and cancel any wait, because the connection has ended."""
        self.discard()
        wait, self._wait = self._wait, None
        if wait is not None and not wait.called:
            wait.cancel()

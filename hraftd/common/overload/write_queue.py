"""
Admits writes, and holds those that exceed the :mod:`.concurrency_limit`.

A write that waits here has had no effect, so it can be refused, or dropped when its
caller has gone. Larger ones wait unparsed, so that dropping them costs almost nothing.

Each gRPC connection is a flow (:mod:`.fair_queue`) whose writes keep their order,
except that long transactions have a queue of their own. So it has no LIFO.
Instead, once calls have begun to time out, a call that
has used up half of its timeout is refused, so that the next has enough time left. An
HTTP connection has only one request at a time, so HTTP writes of about the same size
share a flow.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf
from typing import TYPE_CHECKING, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred, fail

from hraftd.common.overload.fair_queue import FairQueue
from hraftd.common.steps import STEP_DELAY_SECONDS, run_in_steps

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Hashable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.common.overload.concurrency_limit import ConcurrencyLimit
    from hraftd.common.overload.load_shedder import LoadShedder


#: A request costs its bytes, and this many more.
_REQUEST_COST = 256

#: Refusing a request costs this much.
_REFUSAL_COST = 64

#: The cost that a flow is served in each round.
_QUANTUM = 4096

#: The most cost that is admitted from each queue in one turn of the reactor.
_TURN_COST = 32 << 10

#: How many requests may be parsed in steps at once. They do not count towards the
#: concurrency limit yet.
_MAX_PARSING = 4

#: No other request begins to be parsed beside this many bytes.
_MAX_PARSING_BYTES = 1 << 20

#: For this many seconds after a call has timed out, calls that are late are refused.
_OVERLOAD_SECONDS = 5.0

#: While the cluster makes progress, a write may wait for this many of its timeouts.
_TIMEOUT_FACTOR = 3

#: Seconds between two checks of a queue that cannot move.
_POLL_SECONDS = 0.05


def _flow_for(size: int) -> int:
    """Return the flow of an HTTP write, which those of about its size share."""
    return (size // _REQUEST_COST).bit_length()


class Admittable(Protocol):
    """A request, which records its admission so that it waits at most once."""

    is_admitted: bool


@define(eq=False)
class _Write:
    request: Admittable
    queue: FairQueue[_Write]
    size: int
    arrived_at: float
    #: When its caller began to wait, and half of that caller's timeout.
    began_at: float
    late_after: float
    admitted: Deferred[None] = field(init=False)


class WriteQueue:
    """
    Admits one node's writes, from both APIs.

    :ivar has_room: whether :meth:`admit` would admit a new write at once. A caller that
        is in a hurry may skip that method if so.
    """

    def __init__(
        self,
        clock: IReactorTime,
        limit: ConcurrencyLimit,
        load_shedder: LoadShedder,
        *,
        timeout: float,
        max_bytes: int,
        refusal: Callable[[], Exception],
        is_serving: Callable[[], bool],
    ) -> None:
        """
        Create an empty queue.

        :param timeout: the seconds that a write may wait if no other gets anywhere.
        :param max_bytes: the limit for the bodies of the HTTP requests that wait.
        :param refusal: returns the error for a write that is not admitted.
        :param is_serving: returns false if this node would refuse every write anyway.
        """
        self.has_room = True
        self._clock = clock
        self._limit = limit
        self._load_shedder = load_shedder
        self._timeout = timeout
        self._max_bytes = max_bytes
        self._refusal = refusal
        self._is_serving = is_serving
        #: The writes that are parsed at once, and those that are parsed in steps.
        self._short: FairQueue[_Write] = FairQueue(_QUANTUM)
        self._long: FairQueue[_Write] = FairQueue(_QUANTUM)
        self._by_age: OrderedDict[_Write, None] = OrderedDict()
        #: The bodies of the HTTP requests that wait.
        self._bytes = 0
        #: The requests that are being parsed in steps, and their bytes.
        self._parsing = 0
        self._parsing_bytes = 0
        #: The cost that is admitted even beyond the limit; see `pass_renewal`.
        self._credit = 0
        #: When a gRPC call has last run out of time here, and how long it had waited.
        self._timed_out_at = -inf
        self._timed_out_after = 0.0
        self._timer: IDelayedCall | None = None
        self._is_admitting = False
        #: The queue that goes first in the next turn, and the other.
        self._queues = self._short, self._long
        limit.on_change = self._update

    @property
    def waiting(self) -> int:
        """The number of writes that have not been admitted yet."""
        return len(self._by_age)

    def has_waiting(self, connection: Hashable) -> bool:
        """Return whether any write of a gRPC connection is waiting."""
        return self._count(connection) > 0

    def count_similar(self, size: int) -> int:
        """Return how many HTTP writes of about this many bytes are waiting."""
        return self._count(_flow_for(size))

    def _count(self, flow: Hashable) -> int:
        return self._short.count(flow) + self._long.count(flow)

    def admit(
        self,
        request: Admittable,
        size: int,
        connection: Hashable = None,
        timeout: float = inf,
        age: float = 0.0,
        *,
        is_renewal: bool = False,
    ) -> Deferred[None] | None:
        """
        Decide whether a write goes ahead now, waits, or is refused.

        :param size: the bytes of its request.
        :param connection: its connection, if it is a gRPC call.
        :param timeout: for how many seconds its caller will wait, if that is known.
        :param age: how many of those have passed. Flow control can hold a call's
            message back for long after its headers.
        :param is_renewal: whether it only keeps a key from expiring.
        :return: ``None`` to go ahead now. Otherwise its wait, which fails if the write
            is refused, perhaps at once. Cancel that if the caller leaves.
        """
        if not (self.has_room or request.is_admitted):
            if not is_renewal:
                queue = self._short
                return self._enqueue(queue, request, size, connection, timeout, age)
            self.pass_renewal()
        request.is_admitted = True
        return None

    async def admit_and_parse[T](
        self,
        request: Admittable,
        steps: Generator[None, None, T],
        size: int,
        connection: Hashable = None,
        timeout: float = inf,
        age: float = 0.0,
    ) -> T:
        """Wait as in :meth:`admit`, and then parse a long request in steps."""
        if self._long or not (self.has_room and self._can_parse):
            await self._enqueue(self._long, request, size, connection, timeout, age)
        request.is_admitted = True
        self._parsing += 1
        self._parsing_bytes += size
        try:
            return await run_in_steps(steps, self._clock.callLater)
        finally:
            self._parsing -= 1
            self._parsing_bytes -= size
            self._update()

    def pass_renewal(self) -> None:
        """
        Record that a renewal goes ahead of the queue.

        A flood of renewals could use up the whole limit, so for each of them, the
        waiting writes may exceed it by as much.
        """
        if self._short or (self._long and self._can_parse):
            self._credit = min(self._credit + _REQUEST_COST, _TURN_COST)

    @property
    def _can_parse(self) -> bool:
        return self._parsing < _MAX_PARSING and self._parsing_bytes < _MAX_PARSING_BYTES

    def _enqueue(
        self,
        queue: FairQueue[_Write],
        request: Admittable,
        size: int,
        connection: Hashable,
        timeout: float,
        age: float,
    ) -> Deferred[None]:
        is_grpc = connection is not None
        now = self._clock.seconds()
        # gRPC counts its calls' memory itself.
        held = 0 if is_grpc else size
        if self._bytes + held > self._max_bytes:
            self._load_shedder.record_shed()
            return fail(self._refusal())
        write = _Write(request, queue, held, now, now - age, timeout / 2)
        write.admitted = Deferred(lambda _: self._abandon(write))
        flow = connection if is_grpc else _flow_for(size)
        queue.add(write, flow, size + _REQUEST_COST, is_ordered=is_grpc)
        self._by_age[write] = None
        self._bytes += held
        if self._timer is None:
            self._update()
        return write.admitted

    def _forget(self, write: _Write) -> Deferred[None]:
        """Stop counting a write that has left its queue, and return its Deferred."""
        del self._by_age[write]
        self._bytes -= write.size
        # The two refer to each other, and a node rarely collects cycles.
        admitted = write.admitted
        del write.admitted
        return admitted

    def _abandon(self, write: _Write) -> None:
        now = self._clock.seconds()
        write.queue.abandon(write)
        self._forget(write)
        self._load_shedder.record_abandoned(now - write.arrived_at)
        waited = now - write.began_at
        if waited >= max(write.late_after, self._recent_timeout(now)):
            self._timed_out_at = now
            self._timed_out_after = waited

    def _recent_timeout(self, now: float) -> float:
        """Return the longest wait that has lately been too long for a call, or 0."""
        is_recent = now < self._timed_out_at + _OVERLOAD_SECONDS
        return self._timed_out_after if is_recent else 0.0

    def _refuse(self, write: _Write) -> None:
        self._load_shedder.record_shed()
        self._forget(write).errback(self._refusal())

    def _update(self) -> None:
        """Update :attr:`has_room`, and arrange to admit what is waiting."""
        if self._is_admitting:
            return
        has_room = self._limit.has_room()
        self.has_room = has_room and not self._short
        if not self._by_age:
            self._credit = 0
            return
        can_move = self._short or self._can_parse
        is_due = can_move and (has_room or self._credit > 0)
        seconds = STEP_DELAY_SECONDS if is_due else _POLL_SECONDS
        if self._timer is None:
            self._timer = self._clock.callLater(seconds, self._take_turn)
        elif is_due and self._timer.getTime() > self._clock.seconds() + seconds:
            # Never postpone it, or a limit that keeps changing would do so for ever.
            self._timer.reset(seconds)

    def _take_turn(self) -> None:
        self._timer = None
        self._is_admitting = True
        # No callback may start a write that overtakes those that wait.
        self.has_room = False
        self._refuse_overdue()
        first, second = self._queues
        if self._serve(first):
            self._queues = second, first
        self._serve(second)
        self._is_admitting = False
        self._update()

    def _serve(self, queue: FairQueue[_Write]) -> bool:
        """Serve a queue, and return whether any of its writes has left it."""
        now = self._clock.seconds()
        allowance = _TURN_COST
        is_serving = self._is_serving()
        recent_timeout = self._recent_timeout(now)
        while queue and allowance > 0 and (queue is self._short or self._can_parse):
            is_full = is_serving and not self._limit.has_room()
            if is_full and self._credit <= 0:
                break
            write, cost = queue.pop()
            # A call that is far more patient than those that have timed out may wait.
            if write.late_after <= min(now - write.began_at, recent_timeout):
                allowance -= _REFUSAL_COST
                self._refuse(write)
                continue
            allowance -= cost
            if is_full:
                self._credit -= cost
            write.request.is_admitted = True
            self._forget(write).callback(None)
        return allowance < _TURN_COST

    def _refuse_overdue(self) -> None:
        now = self._clock.seconds()
        while self._by_age:
            write = next(iter(self._by_age))
            has_progressed = self._limit.applied_at > write.arrived_at
            limit = self._timeout * _TIMEOUT_FACTOR if has_progressed else self._timeout
            if now < write.arrived_at + limit:
                return
            write.queue.remove(write)
            self._refuse(write)

"""
An adaptive concurrency limit: how much of a node's writes may be unapplied in the log.

The limit is what the cluster has lately finished for this node in a *target latency*,
and so follows the speed of the machines and the share that other nodes leave. Work is
counted in the weights of :mod:`hraftd.raft.weights`.

Waiting for slow disks or distant members takes no capacity, so the target is a multiple
of that *base latency*. Waiting behind other work must not count, or a longer queue
would raise the limit, and so grow longer still. Work can queue to be applied, or to be
sent and stored. So a command shows the base latency if this node applied little during
its flight, and had few bytes in flight with it. The cluster need not be quiet.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, NamedTuple, Protocol

from attrs import define, field
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime


#: An admitted write should spend no more than this many seconds behind others.
TARGET_SECONDS = 0.25

#: Storing and sending this many bytes is one more unit of work.
_BYTES_PER_UNIT = 8192

#: Under load, a write waits for the sync in progress and then for its own: once to be
#: committed, and again before the follower that has forwarded it applies it.
_SYNCS_PER_WRITE = 4

#: The target is this multiple of the base latency, and the rate grows by at most this
#: factor in a round trip. As in TCP's slow start, it is higher until a queue forms.
_GAIN = 2
_STARTUP_GAIN = 4

#: An abandoned command counts for at most this many seconds after it was sent.
_ABANDONED_SECONDS = 10.0

#: A command has not queued if applying entries took at most this share of its flight,
#: and at most this many bytes were in flight, including its own. The share is small, so
#: that a much slower leader's queue is not taken for distance.
_MAX_APPLY_SHARE = 1 / 8
_MAX_UNQUEUED_BYTES = 256 << 10

#: The base latency is the shortest of this many samples.
_SAMPLES = 3

#: A longer target would come from a stall, which must not raise the limit.
_MAX_TARGET_SECONDS = 4.0


class Server(Protocol):
    """What a limit uses of :class:`hraftd.server.raft_server.RaftServer`."""

    @property
    def apply_seconds(self) -> float: ...
    @property
    def disk_seconds(self) -> float: ...


class _Flight(NamedTuple):
    """A command's work, and the state of things when it was sent."""

    work: int
    size: int
    sent_at: float
    #: The seconds that this node had spent on applying entries.
    apply_seconds: float
    #: Its own bytes, and those of the commands ahead of it.
    bytes_in_flight: int


@define(eq=False)
class ConcurrencyLimit:
    """The work that one node has proposed or forwarded, and its limit."""

    _clock: IReactorTime
    #: The work per second that a cluster is always assumed to manage for one node.
    _least_rate: float
    _server: Server
    #: Called when work has been added or has ended.
    on_change: Callable[[], object] = field(default=lambda: None, init=False)
    #: When a command has last been applied.
    applied_at: float = field(default=-inf, init=False)
    #: The work and the bytes of the commands that have no outcome yet.
    _in_flight: int = field(default=0, init=False)
    _bytes_in_flight: int = field(default=0, init=False)
    #: An estimate of the work in batches that are still open, and the room for it.
    _unsent: float = field(default=0.0, init=False)
    _room: float = field(default=0.0, init=False)
    #: The commands whose callers have gone, and their work. They stay in the log, but
    #: only the outcome of a later command shows that they have been applied.
    _abandoned_work: int = field(default=0, init=False)
    _abandoned: deque[_Flight] = field(factory=deque, init=False)
    #: The work per second, when that was measured, and what has been applied since.
    _rate: float = field(default=0.0, init=False)
    _measured_at: float = field(default=-inf, init=False)
    _applied: int = field(default=0, init=False)
    #: Whether the latest command has waited behind other work.
    _has_queued: bool = field(default=False, init=False)
    #: The latest samples of the base latency, in seconds.
    _latencies: deque[float] = field(factory=lambda: deque(maxlen=_SAMPLES), init=False)

    def has_room(self) -> bool:
        """Return whether another write may be admitted, however large it is."""
        size = self._usable_rate * self._target_seconds
        if self._abandoned:
            self._forget_abandoned(self._clock.seconds() - _ABANDONED_SECONDS)
        self._room = size - self._in_flight - self._abandoned_work
        # One write may always find out whether the abandoned ones are done.
        return self._unsent < self._room or not (self._in_flight or self._unsent)

    @property
    def _usable_rate(self) -> float:
        """The measured rate, but enough for the lowest limit."""
        least = self._least_rate
        if self._has_queued:
            # The cluster may really be that slow, so a long target must not raise it.
            least *= TARGET_SECONDS / self._target_seconds
        return max(self._rate, least)

    @property
    def _gain(self) -> int:
        return _GAIN if self._has_queued else _STARTUP_GAIN

    @property
    def _target_seconds(self) -> float:
        """How long a write may take when the limit has been reached."""
        seconds = max(
            TARGET_SECONDS,
            self._gain * min(self._latencies, default=0.0),
            _SYNCS_PER_WRITE * self._server.disk_seconds,
        )
        return min(seconds, _MAX_TARGET_SECONDS)

    def reserve(self, weight: float, size: int) -> None:
        """Count a write of ``size`` bytes that has joined a batch."""
        self._unsent += weight + size / _BYTES_PER_UNIT
        if self._unsent >= self._room:
            self.on_change()

    def release(self) -> None:
        """Stop counting the open batches, because they have been sent."""
        self._unsent = 0.0
        self.on_change()

    def track[T](self, weight: int, size: int, command: Deferred[T]) -> Deferred[T]:
        """Count a command until it has an outcome, and return it."""
        work = weight + size // _BYTES_PER_UNIT
        flight = _Flight(
            work,
            size,
            self._clock.seconds(),
            self._server.apply_seconds,
            self._bytes_in_flight + size,
        )
        self._in_flight += work
        self._bytes_in_flight += size
        command.addBoth(self._ended, flight)
        self.on_change()
        return command

    def _ended[T](self, outcome: T, flight: _Flight) -> T:
        self._in_flight -= flight.work
        self._bytes_in_flight -= flight.size
        if not isinstance(outcome, Failure):
            self._applied += flight.work + self._forget_abandoned(flight.sent_at)
            self.applied_at = self._clock.seconds()
            self._measure(flight)
        elif isinstance(outcome.value, CancelledError):
            self._abandoned.append(flight)
            self._abandoned_work += flight.work
        self.on_change()
        return outcome

    def _forget_abandoned(self, sent_by: float) -> int:
        """Stop counting the commands that were sent by then, and return their work."""
        work = 0
        while self._abandoned and self._abandoned[0].sent_at <= sent_by:
            work += self._abandoned.popleft().work
        self._abandoned_work -= work
        return work

    def _measure(self, flight: _Flight) -> None:
        """Learn from a command that has just been applied."""
        seconds = self.applied_at - flight.sent_at
        applying = self._server.apply_seconds - flight.apply_seconds
        was_busy = applying > _MAX_APPLY_SHARE * seconds
        self._has_queued = was_busy or flight.bytes_in_flight > _MAX_UNQUEUED_BYTES
        # Any command shows that a longer latency is outdated. If all are large, the
        # quickest is the best estimate that there is.
        is_quicker = seconds < min(self._latencies, default=0.0 if was_busy else inf)
        if is_quicker or not self._has_queued:
            self._latencies.append(seconds)
        if flight.sent_at >= self._measured_at and seconds > 0:
            rate = self._applied / (self.applied_at - self._measured_at)
            # One round may be a fluke, so it changes the rate only so much.
            before = self._usable_rate
            self._rate = min(max(rate, before / 2), before * self._gain)
            self._measured_at = self.applied_at
            self._applied = 0

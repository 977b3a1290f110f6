"""
Read levels: how fresh a read is, and how that is ensured.

Every read is served from this node's own state. The levels differ in what the node does
first (dissertation 6.4). At level ``none`` it does nothing. At ``local`` it only needs
to have caught up once since it started; until then it does not know how much of its log
is committed, and could miss keys that exist. At the other levels it first applies
everything that the leader has committed. Those levels differ in how the leader makes
sure that it is still the leader: it simply assumes so (``weak``), relies on its lease
(``lease``), gets confirmation from a majority (``linearizable``), or commits an entry
(``strong``).

:meth:`hraftd.server.raft_server.RaftServer.read_barrier` does that work. This module
maps each level to its requirement, and refuses the read if the requirement cannot be
met. The outcome of a failed read is never unknown, because a read changes nothing.
A node whose data differs from the majority's
(:mod:`hraftd.server.monitoring.replica_checks`) meets no requirement but that of
``none``. For that and other reasons to refuse a read at once, see
:mod:`hraftd.node.gateway.availability`.

A *plain* read, which names no level, is a ``lease`` read that falls back to ``local``
if the leader is out of reach. A node that reaches its leader but lags does not fall
back: it knows that its copy is old, and the client can ask another node.

Whether this node's state is fresh enough does not depend on the key, so all reads that
arrive at the same moment share one read barrier (:class:`ReadBatcher`).
"""

from __future__ import annotations

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

import msgspec
from attrs import define, field
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraftd.common.parsing import ReadLevel
from hraftd.common.retry import RETRY_SECONDS
from hraftd.common.timeouts import TimeoutQueue
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import LeadershipLost, LeaderUnreachable, Stopped
from hraftd.interfaces import ReadConfirmation
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.pending import Pending
from hraftd.raft.errors import NotLeader
from hraftd.server.leadership.leases import LEASE_TICKS
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, refusal_of, unavailable
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.common.retry import Retrier
    from hraftd.node.kv.records import Versioned
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

__all__ = [
    "PLAIN",
    "Consistency",
    "Freshness",
    "ReadBatcher",
    "ReadLevel",
    "Reads",
]


_CONFIRMATIONS = {
    ReadLevel.WEAK: ReadConfirmation.NONE,
    ReadLevel.LEASE: ReadConfirmation.LEASE,
    ReadLevel.LINEARIZABLE: ReadConfirmation.MAJORITY,
    ReadLevel.STRONG: ReadConfirmation.LOG,
}

#: Errors that a new leader resolves, so a retry makes sense. A read changes nothing, so
#: it does not matter whether the old leader received it.
_RETRYABLE = (
    NotLeader,
    LeaderUnreachable,
    LeadershipLost,
    Stopped,
    ConnectionError,
)

#: The refusals that a plain read passes on, since they do not mean that there is no
#: leader to ask.
_FINAL = ErrorCode.STALE, ErrorCode.DISK_STALLED, ErrorCode.OVERLOADED


class Consistency(msgspec.Struct, frozen=True):
    """How fresh the state has to be for one read."""

    level: ReadLevel = ReadLevel.LOCAL
    #: For :attr:`ReadLevel.LOCAL` only: the maximum number of seconds since this node
    #: last had everything that a leader had committed; ``None`` for no limit.
    freshness: float | None = None
    #: Whether the node's own copy will do if the leader is out of reach.
    may_fall_back: bool = False


#: The consistency of a read that names no level, unless the node has another default.
PLAIN = Consistency(ReadLevel.LEASE, may_fall_back=True)


class Freshness(msgspec.Struct, frozen=True):
    """
    Checks or waits until the state is fresh enough for a given ``Consistency``.

    One instance can be reused for many reads.
    """

    #: Returns whether this node's state can be read immediately.
    is_fresh: Callable[[], bool]
    #: Otherwise, waits until it can be read, or resolves with a refusal.
    wait: Callable[[], Pending[None]]
    #: For :data:`PLAIN` only. Given that refusal, waits until the node's own copy can
    #: be read instead, or raises a refusal. The caller must then tell its client.
    fall_back: Callable[[Refusal], Awaitable[None]] | None = None


class PendingRead(Pending[None]):
    """A read that is waiting in a batch."""

    group: ReadBatcher

    def on_timeout(self) -> None:
        self.group.expire(self)

    def _cancelled(self) -> None:
        self.group.give_up(self)


@define(eq=False)
class ReadBatcher:
    """
    Shares one read barrier among many concurrent reads.

    Each read needs a barrier that started after the read arrived. Reads that arrive
    while a barrier is in flight therefore share the next one. That normally starts
    after the current barrier has finished, the next time that the Raft server processes
    its pending work. If network round trips are slow, it starts after a short interval
    instead, even if the current barrier is still in flight.
    """

    _server: RaftServer
    _clock: IReactorTime
    #: The timeout of each read, and a function that returns the timeout's refusal.
    _deadline: TimeoutQueue
    _on_timeout: Callable[[], Refusal]
    #: Starts a read barrier.
    _ask: Callable[[], Deferred[None]]
    #: Returns whether the state is known to be fresh enough without a barrier.
    is_fresh: Callable[[], bool]
    #: How many barriers may be in flight if round trips are slow.
    _max_in_flight: int = DEFAULT_TUNING.barriers_in_flight
    #: The reads that are waiting for the next barrier.
    _waiting: dict[PendingRead, None] = field(factory=dict)
    #: The barriers in flight, each with its reads.
    _in_flight: dict[Deferred[None], dict[PendingRead, None]] = field(factory=dict)
    _sent_at: float = 0.0
    _timer: IDelayedCall | None = None

    def wait(self) -> PendingRead:
        """
        Queue a read for the next barrier.

        :return: the pending read, which resolves once the state is fresh enough.
        """
        read = PendingRead(self)
        self._deadline.begin(read)
        self._waiting[read] = None
        if len(self._waiting) == 1:
            self._schedule()
        return read

    @property
    def is_busy(self) -> bool:
        return bool(self._waiting or self._in_flight)

    def give_up(self, read: PendingRead) -> None:
        """Drop an abandoned read, and cancel its barrier if no other read needs it."""
        self._deadline.end(read)
        self._waiting.pop(read, None)
        for barrier, reads in list(self._in_flight.items()):
            if read in reads:
                del reads[read]
                if not reads:
                    barrier.cancel()

    def expire(self, read: PendingRead) -> None:
        """Fail a read that has timed out."""
        self.give_up(read)
        read.resolve(Failure(self._on_timeout()))

    def refuse(self, refusal: Refusal) -> None:
        """Fail all reads that are waiting."""
        for read in [*chain(*self._in_flight.values()), *self._waiting]:
            self.give_up(read)
            read.resolve(Failure(refusal))

    def _schedule(self) -> None:
        """Schedule the next read barrier, unless too many are already in flight."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if not self._waiting or not self._may_send:
            return
        gap = self._server.batch_gap if self._in_flight else None
        left = self._sent_at + gap - self._clock.seconds() if gap else 0.0
        if left > 0:
            self._timer = self._clock.callLater(
                left, self._server.at_next_turn, self._send
            )
        else:
            self._server.at_next_turn(self._send)

    @property
    def _may_send(self) -> bool:
        most = 1 if self._server.batch_gap is None else self._max_in_flight
        return len(self._in_flight) < most

    def _send(self) -> None:
        if self._waiting and self._may_send:
            reads, self._waiting = self._waiting, {}
            self._sent_at = self._clock.seconds()
            barrier = self._ask()
            self._in_flight[barrier] = reads
            barrier.addBoth(self._answered, barrier)

    def _answered(self, answer: Failure | None, barrier: Deferred[None]) -> None:
        reads = self._in_flight[barrier]
        for read in list(reads):
            # Resolving an earlier read may have cancelled this one.
            if read not in reads:
                continue
            del reads[read]
            self._deadline.end(read)
            # Each read gets its own Failure, because callbacks may modify it.
            read.resolve(None if answer is None else Failure(answer.value))
        del self._in_flight[barrier]
        self._schedule()


#: For this many seconds after a start, local reads wait for the node to catch up. A
#: load balancer may not have noticed the restart, and keeps sending requests.
STARTUP_SECONDS = 2.0


def _out_of_reach() -> Refusal:
    return unavailable(ErrorCode.NO_LEADER, "this node cannot reach a leader")


class Reads:
    """Serves reads from the store, once it is as fresh as each read requires."""

    _log = Logger()

    def __init__(
        self,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        seconds: float,
        retrier: Retrier,
    ) -> None:
        """
        Serve reads from this server's state machine.

        :param seconds: how long a read may wait for the state to be fresh enough.
        :param retrier: the retry policy to use while there is no leader.
        """
        self._server = server
        self._store = store
        self._seconds = seconds
        self._deadline = TimeoutQueue(clock, seconds)
        self._retrier = retrier
        self._clock = clock
        self._started_at = clock.seconds()
        checks = self._replica_checks = server.replica_checks
        known = {
            ReadLevel.WEAK: lambda: (
                server.is_established_leader
                and server.health.is_current_member
                and not checks.is_suspect
            ),
            ReadLevel.LEASE: lambda: (
                server.is_fresh()
                and not (checks.is_suspect or server.health.is_excluded)
            ),
        }
        #: Whether this node has caught up with a cluster. Once true, it stays true.
        self._has_state = False
        batcher = partial(ReadBatcher, server, clock, self._deadline, self._on_timeout)
        in_flight = store.tuning.barriers_in_flight
        self._groups = {
            level: batcher(
                partial(self._ask, partial(self._read_barrier, confirmation)),
                known.get(level, lambda: False),
                in_flight,
            )
            for level, confirmation in _CONFIRMATIONS.items()
        }
        self._plain = batcher(self._ask_briefly, known[ReadLevel.LEASE], in_flight)
        self._local = self.freshness(Consistency(ReadLevel.LOCAL))
        server.on_change(self._poll)

    def _poll(self) -> None:
        """Refuse the reads that began to wait before this node fell behind."""
        if refusal := availability.refusal(self._server, Need.KEEPING_UP):
            for group in (*self._groups.values(), self._plain):
                group.refuse(refusal)
        elif self._plain.is_busy and not self._expects_leader:
            self._plain.refuse(_out_of_reach())

    def read(self, key: str, consistency: Consistency) -> Deferred[Versioned | None]:
        """Read a key from this node's own state, once the state is fresh enough."""
        return self.until_fresh(consistency).addCallback(lambda _: self._store.get(key))

    def until_fresh(self, consistency: Consistency) -> Deferred[None]:
        """Wait until this node's state is fresh enough, or fail with a ``Refusal``."""
        freshness = self.freshness(consistency)
        return succeed(None) if freshness.is_fresh() else freshness.wait().as_deferred()

    def freshness(self, consistency: Consistency) -> Freshness:
        """Return the freshness check for the given consistency settings."""
        level = consistency.level
        if consistency.may_fall_back:
            return Freshness(self._plain.is_fresh, self._plain.wait, self._fall_back)
        if level in self._groups:
            return Freshness(self._groups[level].is_fresh, self._groups[level].wait)
        if level is ReadLevel.AUTO:
            return self._auto_level_check()

        def is_fresh() -> bool:
            return self._refusal(consistency) is None

        def refuse() -> Pending[None]:
            refusal = self._refusal(consistency)
            if refusal is not None and self._is_starting:
                later: Deferred[None] = deferLater(self._clock, RETRY_SECONDS)
                return Pending.of(
                    later.addCallback(lambda _: self.until_fresh(consistency))
                )
            return Pending.of(succeed(None) if refusal is None else fail(refusal))

        if consistency.freshness is None:
            # Nearly all reads take this path. Once the node has caught up, they can
            # be served unless it is outvoted, lagging or no longer a member.
            checks = self._replica_checks
            health = self._server.health
            lineage = health.lineage

            def is_usually_fresh() -> bool:
                is_fit = not (checks.is_suspect or lineage.is_withdrawn or health.lag)
                is_usual = self._has_state and is_fit and not health.is_excluded
                return is_usual or is_fresh()

            return Freshness(is_usually_fresh, refuse)
        return Freshness(is_fresh, refuse)

    @property
    def _is_starting(self) -> bool:
        """Whether this member has just started, and is probably about to catch up."""
        is_early = self._clock.seconds() < self._started_at + STARTUP_SECONDS
        is_fit = availability.refusal(self._server, Need.CONSENSUS) is None
        return is_early and is_fit and not self._server.health.has_caught_up

    def _auto_level_check(self) -> Freshness:
        """
        Return the freshness check for the read level ``auto``.

        This level means ``weak`` on a voter, and ``local`` on any other node.
        """
        weak = self.freshness(Consistency(ReadLevel.WEAK))
        local = self.freshness(Consistency(ReadLevel.LOCAL))

        def chosen() -> Freshness:
            is_voter = self._server.configuration.is_voter(self._server.server_id)
            return weak if is_voter else local

        return Freshness(lambda: chosen().is_fresh(), lambda: chosen().wait())

    def _refusal(self, consistency: Consistency) -> Refusal | None:
        """
        Check whether a read that needs no read barrier can be served now.

        :return: ``None`` if it can, or else the refusal to give the client.
        """
        is_local = consistency.level is ReadLevel.LOCAL
        need = Need.LOCAL_READ if consistency.freshness is None else Need.BOUNDED_READ
        if not is_local:
            need = Need.ANY_READ
        if refusal := availability.refusal(self._server, need):
            return refusal
        self._has_state |= is_local
        if self._is_stale(consistency.freshness):
            return unavailable(
                ErrorCode.STALE,
                f"this node's data may be more than {consistency.freshness:g} seconds "
                "old, which exceeds the requested freshness",
            )
        return None

    def _read_barrier(self, confirmation: ReadConfirmation) -> Deferred[None]:
        # The testbed wraps the server's method after the gateway has been created.
        return self._server.read_barrier(confirmation)

    def _ask(self, barrier: Callable[[], Deferred[None]]) -> Deferred[None]:
        """Run a read barrier, retrying if the leader changes or is unreachable."""
        if refusal := availability.refusal(self._server, Need.FRESH_READ):
            return fail(refusal)
        passed = self._retrier.call(
            lambda: barrier().addCallback(self._check), *_RETRYABLE
        )
        return passed.addErrback(self._barrier_failed)

    @property
    def _election_seconds(self) -> float:
        return self._server.consensus.timing.election_timeout * TICK

    @property
    def _expects_leader(self) -> bool:
        """Whether this node can ask a leader, or probably can in a moment."""
        server = self._server
        if availability.refusal(server, Need.FORWARDING):
            return False
        if server.consensus.leader_id is not None or self._is_starting:
            return True
        # A leader that is lost sooner than its silence would show is handing over.
        staleness = server.health.staleness
        return staleness is not None and staleness < self._election_seconds

    def _ask_briefly(self) -> Deferred[None]:
        """Run a barrier for plain reads; the leader has an election timeout for it."""
        if not self._expects_leader:
            return fail(_out_of_reach())
        server = self._server
        seconds = self._election_seconds
        if self._is_starting:
            # Its own copy could not be read any sooner.
            left = self._started_at + STARTUP_SECONDS - self._clock.seconds()
            seconds = max(seconds, left)
        timer = self._clock.callLater(
            seconds, lambda: self._plain.refuse(_out_of_reach())
        )

        def stop_timer[T](outcome: T) -> T:
            if timer.active():
                timer.cancel()
            return outcome

        def barrier() -> Deferred[None]:
            index = server.confirm_leader(ReadConfirmation.LEASE)
            return index.addCallback(stop_timer).addCallback(server.until_applied)

        return self._ask(barrier).addBoth(stop_timer)

    async def _fall_back(self, refusal: Refusal) -> None:
        if not self._local.is_fresh():
            await self._local.wait()
        if refusal.code in _FINAL and self._expects_leader:
            raise refusal

    def _check(self, _: None) -> None:
        availability.require(self._server, Need.CONSENSUS)
        # When leadership is only assumed, a newly elected leader running an earlier
        # version may respond before it knows what is committed.
        if not self._server.health.has_caught_up:
            raise LeaderUnreachable(
                "the new leader has not committed an entry yet, so it cannot serve "
                "reads"
            )

    def _on_timeout(self) -> Refusal:
        return unavailable(
            ErrorCode.NO_LEADER,
            f"timed out after {self._seconds:g} seconds waiting for a leader to "
            "confirm that this node is up to date",
        )

    def _is_stale(self, freshness: float | None) -> bool:
        """
        Return whether this node's state may be more than ``freshness`` seconds old.

        The leader's state counts as up to date if a majority has responded to it
        recently.
        """
        if freshness is None:
            return False
        staleness = self._server.health.staleness
        if staleness is None:
            return True
        if self._server.leads and staleness < LEASE_TICKS * TICK:
            return False
        # Only whole ticks are counted, and the current one may be almost over.
        return staleness + TICK > freshness

    def _barrier_failed(self, failure: Failure) -> Failure:
        error = failure.value
        if isinstance(error, CancelledError | Refusal):
            return failure
        if isinstance(error, LeadershipLost):
            message = "the leader lost its leadership; try again"
            return Failure(
                Refusal(ErrorCode.NO_LEADER, message, retry_after=1, reason=str(error))
            )
        # A read is never redirected, so the refusal need not name the leader.
        refusal = (
            availability.leaderless(self._server) or refusal_of(LeaderUnreachable())
            if isinstance(error, NotLeader | LeaderUnreachable)
            else refusal_of(error)
        )
        if refusal is None or refusal.is_unknown:
            # The link to the leader has failed, for one of many reasons.
            self._log.debug("no response to a read index request", failure=failure)
            refusal = unavailable(
                ErrorCode.NO_LEADER, "the leader did not respond; try again"
            )
        return Failure(refusal)

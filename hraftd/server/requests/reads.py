"""
Reads that wait until this server's state is fresh enough.

A fresh read waits twice. First it waits for a read index, which is the leader's commit
index at a moment when its leadership was confirmed (:meth:`PendingReads.index`). A
follower asks the leader for this index. Then the read waits until this server's state
machine has applied all entries up to that index (:meth:`PendingReads.now_applied`).

Dissertation 6.4. For how the leader confirms its leadership, see
:mod:`hraftd.raft.read_index`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, assert_never

from attrs import define, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from hraftd.errors import DiskStalled, LeadershipLost
from hraftd.interfaces import ReadConfirmation, ReadIndex
from hraftd.raft.errors import NotLeader
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.interfaces import Applied, LeaderRequest
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.ready import ConfirmedRead


@define(eq=False)
class PendingReads:
    """The pending reads of one server."""

    _core: ConsensusModule
    #: Returns the index of the last entry that is applied.
    _applied: Callable[[], int]
    #: Schedules a turn.
    _wake: Callable[[], object]
    #: Commits an entry without a command.
    _commit: Callable[[], Deferred[Applied]]
    _ask_leader: Callable[[LeaderRequest], Deferred[int]]
    _has_lease: Callable[[], bool]
    #: How many reads may wait at each stage.
    _limit: int
    _for_round: Waiters[int, int] = field(init=False)
    #: Reads that are waiting for an index to be applied, each with that index.
    for_index: Waiters[None, int] = field(init=False)
    _for_leader: Waiters[int, ReadConfirmation] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._for_round = Waiters(self._limit)
        self.for_index = Waiters(self._limit)
        self._for_leader = Waiters(self._limit)

    @property
    def count(self) -> int:
        return len(self._for_round) + len(self.for_index) + len(self._for_leader)

    def barrier(self, confirmation: ReadConfirmation) -> Deferred[None]:
        """See :meth:`hraftd.server.raft_server.RaftServer.read_barrier`."""
        return self.request_index(confirmation).addCallback(self.until_applied)

    def request_index(self, confirmation: ReadConfirmation) -> Deferred[int]:
        """Return a read index from the leader, which may be this server."""
        if self._core.led_term is not None:
            return self.index(confirmation)
        return self._index_of_leader(confirmation)

    def _index_of_leader(self, confirmation: ReadConfirmation) -> Deferred[int]:
        index = self._for_leader.add(confirmation)
        if index.called:
            return index

        def answered(answer: int | Failure) -> None:
            # The caller may have given up.
            if self._for_leader.pop(index, None) is None:
                return
            if isinstance(answer, Failure):
                index.errback(answer)
            else:
                index.callback(answer)

        self._ask_leader(ReadIndex(confirmation)).addBoth(answered)
        return index

    def until_applied(self, index: int) -> Deferred[None]:
        """See :meth:`hraftd.server.raft_server.RaftServer.until_applied`."""
        if index <= self._applied():
            return succeed(None)
        if self._core.is_stalled and self._core.led_term is None:
            # The leader has stopped sending entries here.
            return fail(DiskStalled("this node's disk is hung; try another node"))
        # The entry may already be committed, since a follower defers applying entries
        # while no read is waiting for them.
        self._wake()
        return self.for_index.add(index)

    def index_for(self, request: ReadIndex) -> Deferred[int]:
        """Return a read index for a follower, without a heartbeat round if possible."""
        if (
            request.assurance in (ReadConfirmation.MAJORITY, ReadConfirmation.LEASE)
            and request.follower_id is not None
            and request.term is not None
            and self._core.led_term is not None
        ):
            index = self._core.read_index_for(request.follower_id, request.term)
            if index is not None:
                return succeed(index)
        return self.index(request.assurance)

    def index(self, confirmation: ReadConfirmation) -> Deferred[int]:
        """See :meth:`hraftd.server.raft_server.RaftServer.read_index`."""
        try:
            match confirmation:
                case ReadConfirmation.NONE:
                    # Everything that earlier leaders committed precedes this leader's
                    # no-op.
                    term_start = self._core.check_leader().term_start
                    return succeed(max(self._applied(), term_start))
                case ReadConfirmation.LEASE if self._has_lease():
                    return succeed(self._core.commit_index)
                case ReadConfirmation.MAJORITY | ReadConfirmation.LEASE:
                    self._wake()
                    return self._for_round.add(self._core.read_index())
                case ReadConfirmation.LOG:
                    return self._commit().addCallback(lambda applied: applied.index)
                case _:
                    assert_never(confirmation)
        except NotLeader:
            return fail()

    def confirmed(self, confirmed_reads: Sequence[ConfirmedRead]) -> None:
        """
        Give each read its read index once its heartbeat round is confirmed.

        A confirmed round also confirms all earlier rounds.
        """
        for confirmed in confirmed_reads:
            self._for_round.answer(confirmed.index, confirmed.round.__ge__)

    def leadership_lost(self, reason: str) -> None:
        """Fail the reads that are waiting for a round of heartbeats."""
        self._for_round.answer(LeadershipLost(reason))

    def now_applied(self, index: int) -> None:
        """Release the reads that were waiting for this index or an earlier one."""
        self.for_index.answer(None, lambda key: key <= index)

    def fail(self, error: Exception) -> None:
        self._for_round.answer(error)
        self.for_index.answer(error)
        self._for_leader.answer(error)

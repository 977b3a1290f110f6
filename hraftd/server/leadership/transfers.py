"""
Runs the leadership transfers that clients request, and reports their outcomes.

Leadership transfer is described in section 3.10 of the Raft dissertation.

Writes wait during a transfer, and the algorithm gives the target an election timeout.
That is too long to wait for a dead server if the timeout has been raised. In that case
the target first has to answer a heartbeat. Simply ending the transfer early would be
worse: a paused target would campaign later with an outdated log, and leave the cluster
without a leader for a whole election timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define
from twisted.internet.defer import Deferred, succeed

from hraftd.errors import (
    LeadershipLost,
    NoSuchServer,
    TransferFailed,
)
from hraftd.raft.errors import CannotTransfer, NotLeader, TransferInProgress
from hraftd.raft.messages import Unfitness

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.monitoring.round_trips import RoundTripTimes


@define(eq=False)
class _Transfer:
    to: str
    answer: Deferred[int]
    #: The tick at which clients stop waiting for the heartbeat, or for a leader.
    due: int = 0
    #: The term and round of the heartbeat that the target must answer before the
    #: algorithm starts the transfer; ``None`` once it has started.
    heartbeat: tuple[int, int] | None = None


def _not_responding(server_id: str) -> TransferFailed:
    return TransferFailed(
        f"cannot transfer leadership to {server_id}: it is not responding"
    )


@define(eq=False)
class Transfers:
    """Tracks the leadership transfer in progress on a server, if any."""

    _core: ConsensusModule
    _round_trips: RoundTripTimes
    #: The transfer in progress, until the next leader is known; otherwise ``None``.
    current: _Transfer | None = None

    def begin(self, server_id: str | None) -> Deferred[int]:
        """
        See :meth:`hraftd.server.raft_server.RaftServer.transfer_leadership`.

        If the transfer cannot start, the error is raised synchronously and nothing has
        changed. Otherwise the result arrives within three election timeouts.
        """
        core = self._core
        leader = core.check_leader()
        if server_id == core.server_id:
            return succeed(core.current_term)
        if server_id is None:
            server_id = leader.successor
        if server_id is None:
            raise CannotTransfer(
                "cannot transfer leadership: no other voter is responding"
            )
        if core.configuration.get(server_id) is None:
            raise NoSuchServer(f"the cluster has no member named {server_id}")
        if (progress := leader.progress.get(server_id)) is not None:
            if not leader.has_contact(server_id):
                raise _not_responding(server_id)
            if progress.unfitness >= Unfitness.OUTVOTED:
                raise CannotTransfer(
                    f"cannot transfer leadership to {server_id}: its data differs from "
                    "the majority's"
                )
        if self.current is not None:
            # The algorithm has ended the previous transfer, but its outcome is not
            # reported until the next turn.
            raise TransferInProgress(
                f"leadership is already being transferred to {self.current.to}; try "
                "again"
            )
        transfer = _Transfer(server_id, Deferred())
        ticks = self._round_trips.response_ticks(server_id)
        if ticks < core.timing.election_timeout:
            leader.check_transfer_to(server_id)
            transfer.heartbeat = core.current_term, core.read_index()
            transfer.due = core.now + ticks
        else:
            self._start(transfer)
        self.current = transfer
        return transfer.answer

    def _start(self, transfer: _Transfer) -> None:
        core = self._core
        core.transfer_leadership(transfer.to)
        transfer.heartbeat = None
        transfer.due = core.now + 2 * core.timing.election_timeout

    def start_if_confirmed(self) -> None:
        """Start the transfer once its target has answered the heartbeat, or fail it."""
        transfer = self.current
        core = self._core
        if transfer is None or transfer.heartbeat is None:
            return
        term, round_ = transfer.heartbeat
        try:
            leader = core.check_leader()
            leader.check_transfer_to(transfer.to)
        except (NotLeader, CannotTransfer) as error:
            self.fail(error)
            return
        if term == core.led_term and leader.progress[transfer.to].round >= round_:
            self._start(transfer)
        elif core.now >= transfer.due:
            self.fail(_not_responding(transfer.to))

    def poll(self) -> None:
        """Answer the client if the transfer has ended."""
        transfer = self.current
        core = self._core
        if transfer is None or transfer.heartbeat or core.transferring_to is not None:
            return
        if core.leader_id is None and core.now < transfer.due:
            return
        self.current = None
        if core.leader_id == transfer.to:
            transfer.answer.callback(core.current_term)
        elif core.leader_id is None:
            # That server may still be elected.
            transfer.answer.errback(
                LeadershipLost(
                    f"leadership was offered to {transfer.to}, but no new leader is "
                    "known yet"
                )
            )
        else:
            transfer.answer.errback(
                TransferFailed(
                    f"{transfer.to} did not take over leadership; the leader is "
                    f"{core.leader_id}"
                )
            )

    def fail(self, error: Exception) -> None:
        """Fail the transfer in progress, if any, with this error."""
        transfer, self.current = self.current, None
        if transfer is not None:
            transfer.answer.errback(error)

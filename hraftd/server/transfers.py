"""
Runs the leadership transfers that clients request, and reports their outcomes.

Leadership transfer is described in section 3.10 of the Raft dissertation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, frozen
from twisted.internet.defer import Deferred, succeed

from hraftd.errors import (
    LeadershipLost,
    NoSuchServer,
    TransferFailed,
)
from hraftd.raft.errors import CannotTransfer, TransferInProgress

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule


@frozen(eq=False)
class _Transfer:
    to: str
    #: The tick at which clients stop waiting for a leader.
    due: int
    answer: Deferred[int]


@define(eq=False)
class Transfers:
    """Tracks the leadership transfer in progress on a server, if any."""

    _core: ConsensusModule
    #: The transfer in progress, until the next leader is known; otherwise ``None``.
    current: _Transfer | None = None

    def begin(self, server_id: str | None) -> Deferred[int]:
        """
        See :meth:`hraftd.server.raft_server.RaftServer.transfer_leadership`.

        If the transfer cannot start, the error is raised synchronously and nothing has
        changed. Otherwise the result arrives within two election timeouts.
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
        if server_id in leader.progress and not leader.has_contact(server_id):
            raise TransferFailed(
                f"cannot transfer leadership to {server_id}: it is not responding"
            )
        if self.current is not None:
            # The algorithm has ended the previous transfer, but its outcome is not
            # reported until the next turn.
            raise TransferInProgress(
                f"leadership is already being transferred to {self.current.to}; try "
                "again"
            )
        core.transfer_leadership(server_id)
        answer: Deferred[int] = Deferred()
        due = core.now + 2 * core.timing.election_timeout
        self.current = _Transfer(server_id, due, answer)
        return answer

    def poll(self) -> None:
        """Answer the client if the transfer has ended."""
        transfer, core = self.current, self._core
        if transfer is None or core.transferring_to is not None:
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

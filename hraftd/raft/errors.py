"""The errors that the algorithm raises."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server


class NotLeader(Exception):
    """
    The operation was not carried out, because this server is not the leader.

    :ivar leader: the leader, if this server knows one.
    """

    def __init__(self, leader: Server | None) -> None:
        super().__init__(f"not the leader; the leader is {leader and leader.id}")
        self.leader = leader


class ChangeInProgress(Exception):
    """
    No membership change may start yet.

    Either another change is still uncommitted, or the leader has not yet committed an
    entry of its own term. Nothing has been done; try again soon.
    """


class TransferInProgress(Exception):
    """
    The request was rejected because a leadership transfer is in progress.

    Nothing has been done. The transfer ends within an election timeout.
    """


class CannotTransfer(Exception):
    """Leadership cannot be transferred to that server. The message says why."""


class ProtocolViolation(Exception):
    """
    A peer has sent something that no correct server sends.

    Examples are two leaders in one term, or a leader that contradicts a committed
    entry. The connection to that peer is closed.

    This server's log has not been changed.
    """


class ConflictingHistory(ProtocolViolation):
    """A leader's log lacks an entry that this server knows to be committed."""

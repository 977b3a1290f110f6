"""The errors that the algorithm raises."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server


class NotLeader(Exception):
    """
    Only the leader can do this. Nothing has been done.

    :ivar leader: the leader, if this server knows one.
    """

    def __init__(self, leader: Server | None) -> None:
        super().__init__(f"not the leader; the leader is {leader and leader.id}")
        self.leader = leader


class ChangeInProgress(Exception):
    """
    No membership change may start yet.

    Another change is not committed, or the leader has not committed an entry of its own
    term yet. Nothing has been done; try again soon.
    """


class TransferInProgress(Exception):
    """
    The leader is handing its leadership over, and accepts nothing in the meantime.

    Nothing has been done. The transfer ends within an election timeout.
    """


class CannotTransfer(Exception):
    """That server cannot be the next leader. The message says why."""


class ProtocolViolation(Exception):
    """
    A peer has sent something that no correct server sends.

    The log is unchanged.
    """

"""
How a server's errors are reported to other servers and to clients.

A server refuses requests with the errors in :mod:`hraftd.errors` and
:mod:`hraftd.raft.errors`. An error reaches the client in up to two steps. If a follower
forwarded the request, the leader first sends that follower an error code
(:mod:`hraftd.peers.client_commands`). Then the server that the client contacted raises
a :exc:`Refusal`. :data:`ERROR_MAPPINGS` defines both steps, so a new error needs only a
class and an entry in that table.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraftd.errors import (
    DiskStalled,
    LeadershipLost,
    LeaderUnreachable,
    NoResponse,
    NoSuchServer,
    Overloaded,
    SnapshotImpossible,
    Stopped,
    TransferFailed,
    UnreachableServer,
)
from hraftd.raft.configuration import MembershipConflict
from hraftd.raft.errors import (
    CannotTransfer,
    ChangeInProgress,
    NotLeader,
    TransferInProgress,
)

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server


class Refusal(Exception):
    """
    Raised when a client's request has failed, or its outcome is unknown.

    A refusal created by :func:`unknown` means that the request may have taken effect,
    may do so later, or may never do so. Any other refusal means that nothing has
    changed.

    :ivar code: the HTTP status.
    :ivar message: the error message.
    :ivar leader: the leader to send the request to instead, or ``None`` if the client
        is not being sent to the leader.
    :ivar retry_after: how many seconds the client should wait before retrying, or
        ``None``.
    :ivar more: additional fields for the response.
    """

    def __init__(
        self,
        code: int,
        message: str,
        *,
        leader: Server | None = None,
        retry_after: int | None = None,
        **more: object,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.leader = leader
        self.retry_after = retry_after
        self.more = more

    @property
    def is_unknown(self) -> bool:
        """Whether the request may have taken effect."""
        return "outcome" in self.more


def unavailable(message: str) -> Refusal:
    """Return a 503 refusal: nothing was done, and the client should retry."""
    return Refusal(503, message, retry_after=1)


def unknown(message: str) -> Refusal:
    """Return a 504 refusal: the request may or may not take effect."""
    return Refusal(504, message, outcome="unknown")


class ErrorMapping(msgspec.Struct, frozen=True):
    """How an error is reported to other servers and to clients."""

    #: The code sent between servers, or ``None`` if a leader never sends this error.
    code: bytes | None
    #: The HTTP status for the client.
    status: int
    #: The message for the client, or ``None`` to use the error's own message.
    message: str | None = None


#: The mapping for each error class. The codes are part of the protocol between servers,
#: so they must never change.
ERROR_MAPPINGS: dict[type[Exception], ErrorMapping] = {
    # Clients see this only if no leader is known; otherwise they are sent to the
    # leader.
    NotLeader: ErrorMapping(
        b"NOT_LEADER", 503, "there is no leader at the moment; try again"
    ),
    DiskStalled: ErrorMapping(None, 503),
    LeadershipLost: ErrorMapping(
        b"LEADERSHIP_LOST",
        504,
        "the leader lost its leadership before the request was committed; the "
        "request may or may not take effect",
    ),
    Overloaded: ErrorMapping(b"OVERLOADED", 503),
    Stopped: ErrorMapping(
        b"STOPPED", 503, "this node or the leader is stopping; try again"
    ),
    MembershipConflict: ErrorMapping(b"MEMBERSHIP_CONFLICT", 409),
    ChangeInProgress: ErrorMapping(b"CHANGE_IN_PROGRESS", 503),
    UnreachableServer: ErrorMapping(b"UNREACHABLE_SERVER", 503),
    NoSuchServer: ErrorMapping(b"NO_SUCH_SERVER", 404),
    CannotTransfer: ErrorMapping(b"CANNOT_TRANSFER", 409),
    TransferFailed: ErrorMapping(b"TRANSFER_FAILED", 503),
    TransferInProgress: ErrorMapping(
        b"TRANSFER_IN_PROGRESS",
        503,
        "a leadership transfer is in progress; try again",
    ),
    LeaderUnreachable: ErrorMapping(
        None, 503, "this node cannot reach a leader at the moment; try again"
    ),
    NoResponse: ErrorMapping(
        None, 504, "the leader did not respond; the request may or may not take effect"
    ),
    SnapshotImpossible: ErrorMapping(None, 503),
}


def refusal_of(error: BaseException | None) -> Refusal | None:
    """Return the refusal for an error, or ``None`` if it has no mapping."""
    for kind in type(error).__mro__:
        mapping = ERROR_MAPPINGS.get(kind)
        if mapping is not None:
            message = mapping.message or str(error)
            match mapping.status:
                case 503:
                    return unavailable(message)
                case 504:
                    return unknown(message)
                case status:
                    return Refusal(status, message)
    return None

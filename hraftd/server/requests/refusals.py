"""
How a server's errors are reported to other servers and to clients.

A server refuses requests with the errors in :mod:`hraftd.errors` and
:mod:`hraftd.raft.errors`. An error reaches the client in up to two steps. If a follower
forwarded the request, the leader first sends that follower a wire code
(:mod:`hraftd.peers.client_commands`). Then the server that the client contacted raises
a :exc:`Refusal`. :data:`ERROR_MAPPINGS` defines both steps, so a new error needs only a
class and an entry in that table.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraftd.common.causes import Cause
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
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server


class Refusal(Exception):
    """
    Raised when a client's request has failed, or its outcome is unknown.

    A refusal with status 504 means that the request may have taken effect, may do so
    later, or may never do so. Any other refusal means that nothing has changed, unless
    it reports an exception from a command of a replicated class.

    :ivar code: what went wrong, for programs.
    :ivar status: the HTTP status; by default, the usual one for the code.
    :ivar message: the error message.
    :ivar leader: the leader to send the request to instead, or ``None`` if the client
        is not being sent to the leader.
    :ivar retry_after: how many seconds the client should wait before retrying, or
        ``None``.
    :ivar cause: a finer distinction than ``code``, if hraftd's own client needs one.
    :ivar more: additional fields for the response.
    """

    def __init__(
        self,
        code: ErrorCode,
        message: str,
        *,
        status: int | None = None,
        leader: Server | None = None,
        retry_after: int | None = None,
        cause: Cause | None = None,
        **more: object,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.status = status or code.statuses[0]
        self.message = message
        self.leader = leader
        self.retry_after = retry_after
        self.cause = cause
        self.more = {"outcome": "unknown", **more} if self.is_unknown else more

    @property
    def is_unknown(self) -> bool:
        """Whether the request may have taken effect."""
        return self.status == 504


def invalid(message: str) -> Refusal:
    """Return a 400 refusal: the request is malformed."""
    return Refusal(ErrorCode.INVALID_REQUEST, message)


def unavailable(code: ErrorCode, message: str, cause: Cause | None = None) -> Refusal:
    """Return a 503 refusal: nothing was done, and the client should retry."""
    assert code.statuses[0] == 503
    return Refusal(code, message, retry_after=1, cause=cause)


def unknown(message: str) -> Refusal:
    """Return a 504 refusal: the request may or may not take effect."""
    return Refusal(ErrorCode.OUTCOME_UNKNOWN, message)


class ErrorMapping(msgspec.Struct, frozen=True):
    """How an error is reported to other servers and to clients."""

    #: The code sent between servers, or ``None`` if a leader never sends this error.
    wire_code: bytes | None
    #: The code for the client, which implies the HTTP status.
    code: ErrorCode
    #: The message for the client, or ``None`` to use the error's own message.
    message: str | None = None


#: The mapping for each error class. The wire codes are part of the protocol between
#: servers, so they must never change.
ERROR_MAPPINGS: dict[type[Exception], ErrorMapping] = {
    # Clients see this only if no leader is known; otherwise they are sent to the
    # leader.
    NotLeader: ErrorMapping(
        b"NOT_LEADER",
        ErrorCode.NO_LEADER,
        "there is no leader at the moment; try again",
    ),
    DiskStalled: ErrorMapping(None, ErrorCode.DISK_STALLED),
    LeadershipLost: ErrorMapping(
        b"LEADERSHIP_LOST",
        ErrorCode.LEADERSHIP_LOST,
        "the leader lost its leadership before the request was committed; the "
        "request may or may not take effect",
    ),
    # Most of these have a more specific code; see _OVERLOAD_CODES.
    Overloaded: ErrorMapping(b"OVERLOADED", ErrorCode.NOT_READY),
    Stopped: ErrorMapping(
        b"STOPPED", ErrorCode.STOPPING, "this node or the leader is stopping; try again"
    ),
    MembershipConflict: ErrorMapping(
        b"MEMBERSHIP_CONFLICT", ErrorCode.MEMBERSHIP_CONFLICT
    ),
    ChangeInProgress: ErrorMapping(b"CHANGE_IN_PROGRESS", ErrorCode.NOT_READY),
    UnreachableServer: ErrorMapping(
        b"UNREACHABLE_SERVER", ErrorCode.MEMBER_UNAVAILABLE
    ),
    NoSuchServer: ErrorMapping(b"NO_SUCH_SERVER", ErrorCode.MEMBER_NOT_FOUND),
    CannotTransfer: ErrorMapping(b"CANNOT_TRANSFER", ErrorCode.MEMBERSHIP_CONFLICT),
    TransferFailed: ErrorMapping(b"TRANSFER_FAILED", ErrorCode.MEMBER_UNAVAILABLE),
    TransferInProgress: ErrorMapping(
        b"TRANSFER_IN_PROGRESS",
        ErrorCode.NOT_READY,
        "a leadership transfer is in progress; try again",
    ),
    LeaderUnreachable: ErrorMapping(
        None,
        ErrorCode.NO_LEADER,
        "this node cannot reach a leader at the moment; try again",
    ),
    NoResponse: ErrorMapping(
        None,
        ErrorCode.OUTCOME_UNKNOWN,
        "the leader did not respond; the request may or may not take effect",
    ),
    SnapshotImpossible: ErrorMapping(None, ErrorCode.NOT_READY),
}

#: A leader sends one wire code for all of these causes, because followers of earlier
#: releases know no others.
_OVERLOAD_CODES = {
    Cause.QUOTA_EXCEEDED: ErrorCode.QUOTA_EXCEEDED,
    Cause.OVERLOADED: ErrorCode.OVERLOADED,
    Cause.DISK_FULL: ErrorCode.DISK_FULL,
    Cause.MEMBER_OUTDATED: ErrorCode.MEMBER_OUTDATED,
}


def refusal_of(error: BaseException | None) -> Refusal | None:
    """Return the refusal for an error, or ``None`` if it has no mapping."""
    for kind in type(error).__mro__:
        mapping = ERROR_MAPPINGS.get(kind)
        if mapping is not None:
            code = mapping.code
            message = mapping.message or str(error)
            if kind is LeadershipLost:
                # Programs may compare the documented message, so it stays the same.
                return Refusal(code, message, reason=str(error))
            if isinstance(error, SnapshotImpossible):
                return unavailable(code, message, error.cause)
            if isinstance(error, Overloaded):
                code = _OVERLOAD_CODES.get(error.cause, code)
            if code.statuses[0] == 503:
                return unavailable(code, message)
            return Refusal(code, message)
    return None

"""
How a request is refused: one kind of error, and one table.

A server refuses with the errors of :mod:`hraftd.errors` and :mod:`hraftd.raft.errors`.
They travel in two steps. The leader sends one to the follower that asked on behalf of a
client, as a code on the wire (:mod:`hraftd.peers.client_commands`). That node, or the
leader itself, raises a :exc:`Refusal` for its client. :data:`ERROR_MAPPINGS` says both
for each error, so a new error is a class and a line there.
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
    A client's request was not done, or may not have been.

    The most important difference is between the two. After :func:`unknown` the request
    may have happened, may still happen, or may never. After any other refusal nothing
    has happened.

    :ivar code: the status in HTTP.
    :ivar sentence: why.
    :ivar leader: who can do it instead; ``None`` if that is not the reason.
    :ivar retry_after: seconds after which the client should try again, if it should.
    :ivar more: further fields of the answer.
    """

    def __init__(
        self,
        code: int,
        sentence: str,
        *,
        leader: Server | None = None,
        retry_after: int | None = None,
        **more: object,
    ) -> None:
        super().__init__(sentence)
        self.code = code
        self.sentence = sentence
        self.leader = leader
        self.retry_after = retry_after
        self.more = more

    @property
    def is_unknown(self) -> bool:
        """Whether the request may have happened."""
        return "outcome" in self.more


def unavailable(sentence: str) -> Refusal:
    """Return the refusal of what cannot be done now; the client should try again."""
    return Refusal(503, sentence, retry_after=1)


def unknown(sentence: str) -> Refusal:
    """Return the refusal of what may have happened, may still happen, or may never."""
    return Refusal(504, sentence, outcome="unknown")


class ErrorMapping(msgspec.Struct, frozen=True):
    """What an error is on the wire, and what it is for a client."""

    #: Between servers. ``None`` for an error that no leader sends.
    code: bytes | None
    #: For the client, in HTTP.
    status: int
    #: For the client; ``None`` for the error's own text, which is a sentence.
    sentence: str | None = None


#: By the class of an error. The codes are part of the protocol between servers, and so
#: are never changed.
ERROR_MAPPINGS: dict[type[Exception], ErrorMapping] = {
    # For a client only where no leader is known: otherwise it is sent there.
    NotLeader: ErrorMapping(
        b"NOT_LEADER", 503, "there is no leader at the moment; try again"
    ),
    DiskStalled: ErrorMapping(None, 503),
    LeadershipLost: ErrorMapping(
        b"LEADERSHIP_LOST",
        504,
        "the leader lost its leadership before this was committed; "
        "it may or may not happen",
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
        "the leader is handing its leadership over; try again",
    ),
    LeaderUnreachable: ErrorMapping(
        None, 503, "this node can reach no leader at the moment; try again"
    ),
    NoResponse: ErrorMapping(
        None, 504, "the leader did not answer; it may or may not happen"
    ),
    SnapshotImpossible: ErrorMapping(None, 503),
}


def refusal_of(error: BaseException | None) -> Refusal | None:
    """Return what an error means for a client; ``None`` if no server raises it."""
    for kind in type(error).__mro__:
        meaning = ERROR_MAPPINGS.get(kind)
        if meaning is not None:
            sentence = meaning.sentence or str(error)
            match meaning.status:
                case 503:
                    return unavailable(sentence)
                case 504:
                    return unknown(sentence)
                case status:
                    return Refusal(status, sentence)
    return None

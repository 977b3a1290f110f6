"""Each error of a server, with the response that reports it."""

from __future__ import annotations

from twisted.internet.error import ConnectionLost, TimeoutError

from hraftd.common.causes import Cause
from hraftd.errors import (
    LeadershipLost,
    LeaderUnreachable,
    NoSuchServer,
    Overloaded,
    Stopped,
    TransferFailed,
    UnreachableServer,
)
from hraftd.peers.client_commands import decode_refusal
from hraftd.raft.configuration import MembershipConflict
from hraftd.raft.errors import (
    CannotTransfer,
    ChangeInProgress,
    NotLeader,
    TransferInProgress,
)
from tests.web import LEADER, ME

NO_LEADER = "there is no leader at the moment; try again"
NOT_REACHED = "this node cannot reach a leader at the moment; try again"

#: What the leaders of earlier releases send as ``Overloaded``, and the code for each.
OVERLOADS = {
    # 0.1.0 and 0.2.0
    "too many writes wait to be committed; try again later": "overloaded",
    "too many reads wait already; try again later": "overloaded",
    # 0.3.0
    "too many requests wait already; try again": "overloaded",
    "the disk of a, which leads, is full; until it has room, keys can only be "
    "deleted": "disk_full",
    # 0.4.0
    "too many requests are already waiting; try again": "overloaded",
    "the disk of the leader, a, is full; until space is freed, keys can only be "
    "deleted": "disk_full",
    "the disk of the leader, a, is full, and there is not enough space to log this "
    "many deletes; enlarge the disk, or delete keys with large values one at a "
    "time, and then take a snapshot": "disk_full",
    "this request requires every member to support wire protocol version 4; upgrade "
    "or start b": "member_outdated",
}

#: Each error that a server can raise, with the client's status, code and message.
REFUSED = [
    (NotLeader(None), 503, "no_leader", NO_LEADER),
    # A client that followed a redirect to this node would loop forever.
    (NotLeader(ME), 503, "no_leader", NO_LEADER),
    (NotLeader(LEADER), 421, "not_leader", "not the leader"),
    (
        LeadershipLost("x"),
        504,
        "leadership_lost",
        "the leader lost its leadership before the request was committed; the"
        " request may or may not take effect",
    ),
    (Overloaded("x"), 503, "not_ready", "x"),
    (Overloaded("x", Cause.DISK_FULL), 503, "disk_full", "x"),
    *(
        (decode_refusal(Overloaded(text)), 503, code, text)
        for text, code in OVERLOADS.items()
    ),
    (Stopped("x"), 503, "stopping", "this node or the leader is stopping; try again"),
    (LeaderUnreachable("x"), 503, "no_leader", NOT_REACHED),
    (
        MembershipConflict("node2 is the only voter"),
        409,
        "membership_conflict",
        "node2 is the only voter",
    ),
    (ChangeInProgress("another change"), 503, "not_ready", "another change"),
    (
        UnreachableServer("nobody is there"),
        503,
        "member_unavailable",
        "nobody is there",
    ),
    (NoSuchServer("no such member"), 404, "member_not_found", "no such member"),
    (
        CannotTransfer("node2 has no vote"),
        409,
        "membership_conflict",
        "node2 has no vote",
    ),
    (
        TransferFailed("node1 did not take over"),
        503,
        "member_unavailable",
        "node1 did not take over",
    ),
    (
        TransferInProgress(),
        503,
        "not_ready",
        "a leadership transfer is in progress; try again",
    ),
]

#: Errors that mean the leader did not respond to a follower. Possibly only the response
#: was lost, so the request is never retried (fluree 1839).
UNANSWERED = [ConnectionLost(), TimeoutError(), RuntimeError("of any kind")]

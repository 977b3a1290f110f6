"""Each error of a server, with the response that reports it."""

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

#: The causes that a leader sends with ``Overloaded``. Each is also the client's code.
OVERLOADS = "overloaded", "disk_full", "member_outdated"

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
        (decode_refusal(Overloaded("x"), code.encode()), 503, code, "x")
        for code in OVERLOADS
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

"""
Which requests a node refuses because of its own health.

:data:`_RULES` is the only place that decides this, for every API. Each row lists the
obstacles to one kind of request, and the first that applies gives the refusal.
``tests/gateway/test_availability.py`` lists what every route then answers.

*A cluster with an impaired node serves at least as well as with that node stopped.* A
stopped node refuses connections at once, and clients move on. So a node that cannot
keep up still forwards writes, and refuses at once what it would have to wait for.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

from hraftd.errors import LeaderUnreachable
from hraftd.server.monitoring.replica_checks import HALTED, OUTVOTED
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, refusal_of, unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.server.raft_server import RaftServer

#: Seconds of lag after which a node no longer waits to catch up for a read. The client
#: then has time to ask another node; etcdctl gives up after five seconds.
LAGGING_SECONDS = 3.0

#: Seconds since its data was last current, despite a leader, after which it ends its
#: watches. Unlike lag, this includes the time that applying takes.
STALE_WATCH_SECONDS = 5.0

#: Seconds of lag after which its data is too old even for a local read.
FAR_BEHIND_SECONDS = 60.0

#: Seconds without a leader, or of lag, after which a node counts as cut off. Elections
#: take less.
CUT_OFF_SECONDS = 15.0


class Need(Enum):
    """What a request needs of the node that receives it."""

    #: The node can work, with or without a leader.
    LIVENESS = auto()
    #: It can serve any request now.
    READINESS = auto()
    #: It is a member, and the others have not told it otherwise.
    MEMBERSHIP = auto()
    #: It may keep an etcd lease alive. A client that cannot see its position in a
    #: lock's queue has to lose its place, or all the others would wait for ever.
    RENEWAL = auto()
    #: It may commit a write, have a read confirmed, or report changes to a watcher.
    CONSENSUS = auto()
    #: Its silence tells a watcher that nothing has changed.
    WATCH = auto()
    #: It may be worth waiting for a leader to forward a request to.
    FORWARDING = auto()
    #: It may be worth waiting for a leader to confirm that its data is current.
    FRESH_READ = auto()
    #: It may be worth waiting for longer than an election takes, as etcd's API does.
    LONG_WAIT = auto()
    #: It does not know that the cluster has gone on without it.
    KEEPING_UP = auto()
    #: It may answer from its own data, which may lack only the latest writes.
    LOCAL_READ = auto()
    #: Likewise, but the client has said how old the data may be.
    BOUNDED_READ = auto()
    #: It has data, however old or wrong.
    ANY_READ = auto()
    #: Its data is still updated, as a backup without a read level expects.
    DEFAULT_BACKUP = auto()
    #: Likewise for etcd's snapshots, which the server's own checks do not cover.
    ETCD_SNAPSHOT = auto()

    # Enum's own is written in Python, and the table is consulted for every write.
    __hash__ = object.__hash__


def refusal(server: RaftServer, need: Need) -> Refusal | None:
    """Return why a node cannot meet a need now, or ``None`` if it can."""
    for obstacle in _RULES[need]:
        if (found := obstacle(server)) is not None:
            return found
    return None


def require(server: RaftServer, need: Need) -> None:
    """Raise the :func:`refusal`, if there is one."""
    if (found := refusal(server, need)) is not None:
        try:
            raise found
        finally:
            # Its traceback holds this frame, and those of all callers.
            del found


def leaderless(server: RaftServer) -> Refusal | None:
    """Return a refusal that says why this node has no leader, if that is known."""
    health = server.health
    if diagnosis := health.leaderless:
        code = ErrorCode.NO_LEADER if health.is_member else ErrorCode.NOT_MEMBER
        return unavailable(code, diagnosis.reason, diagnosis.cause)
    if health.founder is not None and health.join_status is not None:
        return unavailable(
            ErrorCode.NOT_MEMBER,
            "this node has not joined a cluster yet, and waits for "
            + health.join_status,
        )
    forming = health.forming
    if forming and health.is_member and server.consensus.leader_id is None:
        return unavailable(ErrorCode.NO_LEADER, f"there is no leader; {forming.reason}")
    return None


def outvoted(server: RaftServer) -> Refusal | None:
    """Return a refusal if this node's data differs from the majority's, or may do."""
    if not server.health.is_suspect:
        return None
    if not server.health.is_outvoted:
        return unavailable(ErrorCode.STALE, HALTED)
    if server.health.lineage.is_withdrawn and (diagnosis := server.health.leaderless):
        return unavailable(ErrorCode.STALE, diagnosis.reason, diagnosis.cause)
    return unavailable(ErrorCode.STALE, OUTVOTED)


def _not_a_member(server: RaftServer) -> Refusal:
    return leaderless(server) or unavailable(
        ErrorCode.NOT_MEMBER,
        "this node is not a member of the cluster (it may have been removed); try "
        "another node",
    )


def _no_cluster(server: RaftServer) -> Refusal | None:
    return _not_a_member(server) if server.cluster_id is None else None


def _outsider(server: RaftServer) -> Refusal | None:
    return None if server.health.is_current_member else _not_a_member(server)


def _frozen_data(server: RaftServer) -> Refusal | None:
    diagnosis = server.health.leaderless
    if diagnosis is None or not diagnosis.is_former_member:
        return None
    return unavailable(
        ErrorCode.STALE,
        "this node no longer belongs to the cluster, so its data is out of date; try "
        "another node, or use level=none to read it anyway. The reason: "
        + diagnosis.reason,
    )


def _behind(server: RaftServer) -> Refusal | None:
    if server.health.has_caught_up:
        return None
    diagnosis = server.health.leaderless
    # No Retry-After, because catching up takes much less than a second.
    return Refusal(
        ErrorCode.STALE,
        "this node has not caught up since it started, so it may be missing "
        "keys; try another node, or use level=none to read what is on its disk"
        + ("" if diagnosis is None else f". The reason: {diagnosis.reason}"),
        cause=None if diagnosis is None else diagnosis.cause,
    )


def _lagging(server: RaftServer) -> Refusal | None:
    health = server.health
    if health.lag < LAGGING_SECONDS:
        return None
    if health.is_stalled:
        return unavailable(
            ErrorCode.DISK_STALLED, "this node's disk is hung; try another node"
        )
    why = "" if health.free_disk_bytes is None else ", because its disk is full"
    return unavailable(
        ErrorCode.STALE,
        f"this node is {health.lag:.0f} s behind the leader{why}; try another node",
    )


def _far_behind(server: RaftServer) -> Refusal | None:
    found = None if server.health.lag < FAR_BEHIND_SECONDS else _lagging(server)
    if found is None:
        return None
    advice = ", or set freshness to the age of data that you accept"
    return unavailable(found.code, found.message + advice)


def _long_lagging(server: RaftServer) -> Refusal | None:
    return None if server.health.lag < CUT_OFF_SECONDS else _lagging(server)


def _unlinked(server: RaftServer) -> Refusal | None:
    link = server.health.one_way_link
    return None if link is None else unavailable(ErrorCode.NO_LEADER, link.message)


def _left_out(server: RaftServer) -> Refusal | None:
    diagnosis = server.health.leaderless
    return leaderless(server) if diagnosis and diagnosis.others_lead else None


def _cut_off(server: RaftServer) -> Refusal | None:
    if server.health.leaderless_seconds < CUT_OFF_SECONDS:
        return None
    return leaderless(server) or refusal_of(LeaderUnreachable())


def _missing_changes(server: RaftServer) -> Refusal | None:
    health = server.health
    if health.has_leader:
        # After an election, every node needs a moment to learn what is committed.
        age = min(health.staleness or 0.0, health.unchanged_seconds)
        is_current = age < STALE_WATCH_SECONDS and not health.is_stalled
    else:
        is_current = health.unchanged_seconds < CUT_OFF_SECONDS
    if is_current:
        return None
    return unavailable(
        ErrorCode.STALE,
        "this node has had no leader or has been lagging for too long, and may be "
        "missing changes; try another node",
    )


def _broken(server: RaftServer) -> Refusal | None:
    if server.health.has_failed:
        return unavailable(
            ErrorCode.STOPPING, "this node has failed and is exiting; see its log"
        )
    if server.health.is_stalled:
        return unavailable(ErrorCode.DISK_STALLED, "this node's disk is hung")
    return None


def _stopping(server: RaftServer) -> Refusal | None:
    if not server.health.is_stopping:
        return None
    return unavailable(ErrorCode.STOPPING, "this node is stopping")


def _about_to_stop(server: RaftServer) -> Refusal | None:
    if not server.health.is_stop_requested:
        return _stopping(server)
    return unavailable(ErrorCode.STOPPING, "this node is stopping")


def _forming(server: RaftServer) -> Refusal | None:
    forming = server.health.forming
    return None if forming is None else unavailable(ErrorCode.NOT_READY, forming.reason)


def _unsettled(server: RaftServer) -> Refusal | None:
    status = server.status()
    if status.role == "learner":
        if not server.health.is_member:
            return unavailable(
                ErrorCode.NOT_MEMBER, "this node has not joined a cluster yet"
            )
        return unavailable(
            ErrorCode.STALE, "this node has just joined and is still catching up"
        )
    if forming := _forming(server):
        return forming
    if status.leader is None:
        return unavailable(ErrorCode.NO_LEADER, "this node does not know of a leader")
    return None


_RULES: dict[Need, tuple[Callable[[RaftServer], Refusal | None], ...]] = {
    Need.LIVENESS: (_broken,),
    Need.READINESS: (_broken, _about_to_stop, outvoted, leaderless, _unsettled),
    Need.MEMBERSHIP: (_outsider,),
    Need.RENEWAL: (_outsider, _long_lagging),
    Need.CONSENSUS: (_outsider, outvoted),
    Need.WATCH: (_outsider, outvoted, _missing_changes),
    Need.FORWARDING: (_unlinked, _left_out),
    Need.FRESH_READ: (_outsider, outvoted, _lagging, _unlinked, _left_out),
    Need.LONG_WAIT: (
        _outsider,
        outvoted,
        _lagging,
        _unlinked,
        _left_out,
        _cut_off,
        _stopping,
    ),
    Need.KEEPING_UP: (_lagging, _unlinked, _left_out),
    Need.LOCAL_READ: (_no_cluster, outvoted, _behind, _frozen_data, _far_behind),
    Need.BOUNDED_READ: (_no_cluster, outvoted, _behind, _frozen_data),
    Need.ANY_READ: (_no_cluster,),
    Need.DEFAULT_BACKUP: (_frozen_data, _lagging, _left_out),
    Need.ETCD_SNAPSHOT: (_broken, _outsider, _forming, _lagging, _left_out),
}

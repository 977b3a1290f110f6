"""
What one server currently knows about itself and its cluster.

:class:`Status` is what operators see, and :class:`Backlog` is the pending work.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, assert_never

from attrs import field, frozen

from hraftd.common.causes import Cause
from hraftd.raft.leader import Leader
from hraftd.raft.roles import Candidate, Follower, PreCandidate
from hraftd.server import problems
from hraftd.server.identity.lineage import LogSummary
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.identity.other_clusters import OtherCluster
    from hraftd.server.monitoring.slowness import SlowPart


@frozen
class Leaderless:
    """Why a server has no leader, as its status and its refusals report it."""

    #: A human-readable explanation, including what to do about it.
    reason: str
    #: Whether the server was removed while it was offline, so that its own log does not
    #: show the removal.
    is_removed: bool = False
    #: Whether the others have a leader.
    others_lead: bool = False
    #: Whether the cluster was recovered without the server.
    missed_recovery: bool = False
    #: Whether a cluster counts the server as a member, although it has other data.
    is_claimed: bool = False
    #: What clients are told in addition to the reason.
    cause: Cause | None = None

    @classmethod
    def of(cls, problem: problems.Problem, advise: problems.Advise) -> Leaderless:
        """Word a problem, and work out what it means for clients."""
        reason = advise(problem)
        match problem:
            case problems.Removed():
                return cls(reason, others_lead=True, is_removed=True)
            case problems.MissedRecovery():
                return cls(reason, others_lead=True, missed_recovery=True)
            case problems.Claimed():
                return cls(reason, others_lead=True, is_claimed=True)
            case problems.CutOff() | problems.OldDirectory(is_cut_off=True):
                return cls(reason, others_lead=True)
            case problems.Superseded():
                return cls(reason, others_lead=True, cause=Cause.NO_MAJORITY)
            case problems.Forked() | problems.LoneCopy():
                others_lead = problem.others_lead
                return cls(reason, others_lead=others_lead, cause=Cause.NO_MAJORITY)
            case problems.OldDirectory() | problems.NoMajority():
                return cls(reason, cause=Cause.NO_MAJORITY)
            case _:
                return cls(reason)

    @property
    def is_former_member(self) -> bool:
        """Whether the cluster goes on without the server and its data."""
        return self.is_removed or self.missed_recovery or self.is_claimed


@frozen
class MemberStatus:
    """A member as this server sees it."""

    server: Server
    #: ``leader``, ``follower``, ``learner`` or ``nonvoter``.
    role: str
    #: Whether a connection to it is open; ``None`` for the server itself.
    linked: bool | None
    #: The last entry known to be on its disk; ``None`` unless this server leads.
    match_index: int | None
    #: Seconds since it last responded; ``None`` if it never has, or if this server does
    #: not lead.
    last_contact: float | None
    #: The unresponsive voter whose vote this member, having caught up, is waiting to
    #: take over. ``None`` unless this server leads.
    waits_for: str | None = None
    #: Seconds since this member last had the leader's whole log; ``None`` unless
    #: this server leads and knows that.
    lag: float | None = None
    #: The shortest recent round trip to it in seconds; ``None`` unless this server
    #: leads and has measured one.
    round_trip: float | None = None


@frozen
class Status:
    """What this server knows about itself and its cluster at this moment."""

    server_id: str
    cluster_id: str | None
    #: ``leader``, ``follower``, ``pre-candidate``, ``candidate``, ``learner``,
    #: ``nonvoter`` or ``removed``. A removed server has a log whose configuration does
    #: not include it.
    role: str
    term: int
    leader: Server | None
    commit_index: int
    last_applied: int
    last_log_index: int
    #: The first entry that can still be sent to followers.
    first_log_index: int
    #: The last entry that the latest snapshot covers, and that snapshot's size; both 0
    #: before the first snapshot.
    snapshot_index: int
    snapshot_bytes: int
    configuration: Configuration
    members: tuple[MemberStatus, ...]
    #: Seconds since this server last heard from the leader; 0.0 on the leader, ``None``
    #: if it never did.
    last_contact: float | None
    #: How many more voters may fail without losing the majority; ``None`` unless this
    #: server leads and already knows which voters respond.
    failures_tolerated: int | None = None
    #: See :attr:`hraftd.server.health.Health.founder`.
    founder: str | None = None
    #: Why this server has no leader, if the reason is known.
    leaderless: str | None = None
    #: What this server is waiting for before it starts or joins a cluster.
    waits_for: str | None = None
    #: The disks and links that this server finds slow.
    slow: tuple[SlowPart, ...] = ()
    #: The clusters that respond where this server expects its own.
    other_clusters: tuple[OtherCluster, ...] = ()
    #: For hraftd's own use, in finding the node with the newest data.
    log: LogSummary = field(factory=LogSummary, repr=False)


def seconds_of(ticks: int | None) -> float | None:
    return None if ticks is None else ticks * TICK


def role_of(core: ConsensusModule) -> str:
    """Return a server's role, in the form used by :class:`Status`."""
    return _role_and_description(core)[0]


def describe(core: ConsensusModule) -> str:
    """Describe a server's role as a verb phrase, such as "leads term 3"."""
    return _role_and_description(core)[1]


def _role_and_description(core: ConsensusModule) -> tuple[str, str]:
    """Return the results of both :func:`role_of` and :func:`describe`."""
    term = core.current_term
    match core.role:
        case Leader():
            return "leader", f"leads term {term}"
        case Candidate():
            return "candidate", f"is a candidate in term {term}"
        case PreCandidate():
            return (
                "pre-candidate",
                f"has not heard from a leader in term {term} and starts a pre-vote",
            )
        case Follower(leader_id):
            me = core.configuration.get(core.server_id)
            if me is not None:
                role = member_role(core, me)
            else:
                role = "removed" if core.configuration.servers else "learner"
            if leader_id is None:
                return role, f"has no leader in term {term}"
            return role, f"follows {leader_id} in term {term}"
        case other:
            assert_never(other)


def member_role(core: ConsensusModule, server: Server) -> str:
    """Return a member's role, in the form used by :class:`MemberStatus`."""
    if server.id == core.leader_id:
        return "leader"
    return "follower" if server.is_voter else str(server.suffrage.value)


@frozen
class Backlog:
    """The work that is pending on a server at one moment."""

    #: Proposals whose clients still wait, and the bytes of their commands.
    proposals: int
    proposal_bytes: int
    #: Reads that wait until this server's state is fresh enough.
    reads: int
    #: Entries in the log that are not synced to disk yet, and their bytes.
    unsynced_entries: int
    unsynced_bytes: int
    #: How long the running save has taken so far, in seconds; 0.0 if none is running.
    save_seconds: float

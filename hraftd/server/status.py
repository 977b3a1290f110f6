"""
A server's status and statistics, for operators and for the log.

:class:`Status` is what one server currently knows about itself and its cluster, and
:class:`Backlog` is its pending work. :class:`StatusLog` logs and counts changes of
role, term, leader and membership, and logs how many more member failures the cluster
can tolerate.

:class:`ServerStats` holds counters and timings: plain numbers that only grow and are
cheap to update. Only the reactor thread changes them, so there are no locks.
:mod:`hraftd.web.monitoring.metrics` exports all of this to monitoring systems.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, assert_never

from attrs import define, field, frozen
from twisted.logger import Logger, LogLevel

from hraftd.raft.leader import Leader
from hraftd.raft.roles import Candidate, Follower, PreCandidate
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hraftd.common.causes import Cause
    from hraftd.common.spelling import Spelling
    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.other_clusters import OtherCluster
    from hraftd.server.slowness import SlowPart


@frozen
class Leaderless:
    """The reason why a server has no leader, based on what other members report."""

    #: A human-readable explanation, including what to do about it.
    reason: str
    #: Whether the server was removed while it was offline, so that its own log does not
    #: show the removal.
    is_removed: bool = False
    #: Whether the others have a leader.
    others_lead: bool = False
    #: Whether the cluster was recovered without the server.
    missed_recovery: bool = False
    #: What clients are told in addition to the reason.
    cause: Cause | None = None

    @property
    def is_former_member(self) -> bool:
        """Whether the cluster has moved on, so that the server's data is frozen."""
        return self.is_removed or self.missed_recovery


def removed(
    server_id: str, members: Iterable[Server], spelling: Spelling
) -> Leaderless:
    """
    Explain that a server has no leader because it was removed from the cluster.

    :param members: the known members of the cluster.
    """
    join_address = next(
        (peer.http for peer in members if peer.http and peer.id != server_id), ""
    )
    return Leaderless(
        "this node was removed from the cluster and is not a member any more; "
        + spelling.rejoining(join_address or "ADDRESS"),
        is_removed=True,
        others_lead=True,
    )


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
    #: See :attr:`hraftd.server.raft_server.RaftServer.founder`.
    founder: str | None = None
    #: Why this server has no leader, if the reason is known.
    leaderless: str | None = None
    #: What this server is waiting for before it starts or joins a cluster.
    waits_for: str | None = None
    #: The disks and links that this server finds slow.
    slow: tuple[SlowPart, ...] = ()
    #: The clusters that respond where this server expects its own.
    other_clusters: tuple[OtherCluster, ...] = ()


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


class StatusLog:
    """Logs and counts the changes in one server's state."""

    _log = Logger()

    def __init__(
        self, core: ConsensusModule, counts: ServerStats, spelling: Spelling
    ) -> None:
        self._core = core
        self._spelling = spelling
        self._counts = counts
        #: The term that the server led at the last :meth:`update`, if it did.
        self.led_term = core.led_term
        self._leader: Leader | None = None
        self._was_member = core.configuration.get(core.server_id) is not None
        #: Term, role and leader of the last log line.
        self._logged = core.current_term, core.role.__class__, core.leader_id
        #: The voters, the silent voters and the lagging voters, as last logged. The
        #: initial value keeps a single-node cluster from logging its fault tolerance.
        self._voters: tuple[list[str], ...] = ([core.server_id], [], [])
        #: Called by :meth:`notify`.
        self.listeners: list[Callable[[], object]] = []

    def update(self) -> bool:
        """
        Log and count what has changed since the last call.

        :return: whether the server has lost its leadership or become the leader of a
            new term.
        """
        core, counts = self._core, self._counts
        now = core.current_term, core.role.__class__, core.leader_id
        if now != self._logged:
            is_new_term = core.current_term != self._logged[0]
            if is_new_term and core.voted_for == core.server_id:
                counts.elections_started += 1
            if core.leader_id is not None:
                counts.leader_changes += 1
            if not is_new_term and self._lost_majority():
                self._log.warn(
                    "{id} is stepping down: it has not heard from a majority for "
                    "{seconds:g} s",
                    id=core.server_id,
                    seconds=core.timing.election_timeout * TICK,
                )
            self._logged = now
            self._log.info(
                "{server_id} {what}", server_id=core.server_id, what=describe(core)
            )
            self.notify()
        if core.led_term == self.led_term:
            return False
        self.led_term = core.led_term
        self._leader = core.role if isinstance(core.role, Leader) else None
        if core.led_term is not None:
            counts.elections_won += 1
        return True

    def _lost_majority(self) -> bool:
        """Whether this server last stepped down because no majority was responding."""
        return self._leader is not None and not self._leader.has_majority()

    def notify(self) -> None:
        """Tell listeners that the role, term, leader or members may have changed."""
        for listener in self.listeners:
            listener()

    def poll(self, hung: Collection[str]) -> None:
        """
        Log how many more failures the cluster tolerates, if that has changed.

        :param hung: the members that are declining requests because their disk is hung.
            They are reported as lagging rather than unresponsive.
        """
        core = self._core
        tolerated = failures_tolerated(core)
        if tolerated is None:
            return
        unheard = silent_voters(core)
        silent = [one for one in unheard if one not in hung]
        behind = sorted({*lagging_voters(core), *unheard}.difference(silent))
        voters = [voter.id for voter in core.configuration.voters]
        if (voters, silent, behind) == self._voters:
            return
        self._voters = voters, silent, behind
        failures = {0: "no failure", 1: "one more failure"}.get(
            tolerated, f"{tolerated} more failures"
        )
        if silent:
            line = "with {who} not responding, the cluster tolerates {failures}"
        elif behind:
            line = "until {who} has caught up, the cluster tolerates {failures}"
        else:
            line = "with voters {who}, the cluster tolerates {failures}"
        self._log.emit(
            LogLevel.warn if (silent or behind) and not tolerated else LogLevel.info,
            line,
            who=", ".join(silent or behind[:1] or voters),
            failures=failures,
        )

    def configured(self, index: int, configuration: Configuration) -> None:
        """
        Log a warning if a committed configuration no longer includes this server.

        :param index: the index of the configuration's log entry.
        """
        core = self._core
        if index < core.log.configuration_index:
            # An old configuration, applied again after a restart.
            return
        is_member = configuration.get(core.server_id) is not None
        if self._was_member and not is_member:
            self._log.warn(
                "{id} was removed from the cluster by entry {index}: it is no longer "
                "a member and can be stopped; {advice}",
                id=core.server_id,
                advice=self._spelling.rejoining(),
                index=index,
            )
        self._was_member = is_member


# Fault tolerance.


def silent_voters(core: ConsensusModule) -> list[str]:
    """
    Return the ids of the voters that have not answered within an election timeout.

    :raises NotLeader: if this server is not the leader.
    """
    leader = core.check_leader()
    return [
        voter.id
        for voter in core.configuration.voters
        if voter.id != core.server_id and not leader.has_contact(voter.id)
    ]


def lagging_voters(core: ConsensusModule) -> list[str]:
    """
    Return the ids of the voters that respond but have been behind for too long.

    :raises NotLeader: if this server is not the leader.
    """
    leader = core.check_leader()

    def is_lagging(voter_id: str) -> bool:
        if voter_id == core.server_id:
            return core.is_stalled
        return leader.has_contact(voter_id) and leader.is_behind(voter_id)

    return [voter.id for voter in core.configuration.voters if is_lagging(voter.id)]


def failures_tolerated(core: ConsensusModule) -> int | None:
    """
    Return how many more voters can fail, at worst, without losing the majority.

    Only voters that are responding and keeping up with the log count as healthy.

    :return: ``None`` if this server is not the leader. A new leader also returns
        ``None`` until each voter has either responded in its term or been silent for an
        election timeout.
    """
    if core.led_term is None:
        return None
    configuration = core.configuration
    answering = configuration.voter_ids.difference(silent_voters(core))
    if any(
        core.ticks_since_contact(one) is None for one in answering - {core.server_id}
    ):
        return None
    healthy = answering.difference(lagging_voters(core))
    return max(0, len(healthy) - configuration.majority)


# Counters and timings.

#: The upper bounds of the histogram buckets, in seconds. They range from a sync on a
#: fast disk to a sync that makes clients time out.
BOUNDS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)


@define
class Durations:
    """A histogram of durations."""

    #: The sum of all durations, in seconds.
    total: float = 0.0
    #: The number of durations in each bucket. A bucket starts just above the previous
    #: bound and includes its own bound. The last bucket has no upper bound.
    counts: list[int] = field(factory=lambda: [0] * (len(BOUNDS) + 1))

    def record(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.total += seconds

    def record_instant(self, count: int) -> None:
        """Record ``count`` durations of approximately zero."""
        self.counts[0] += count

    def cumulated(self) -> list[tuple[float, int]]:
        """
        Return each histogram bucket's upper bound and cumulative count.

        The last bound is infinity.
        """
        count = 0
        cumulated = []
        for bound, more in zip((*BOUNDS, float("inf")), self.counts, strict=True):
            count += more
            cumulated.append((bound, count))
        return cumulated


@define
class ServerStats:
    """A server's counters and timings since it started."""

    #: Terms in which it was a candidate, and terms that it has led.
    elections_started: int = 0
    elections_won: int = 0
    #: How often it learned of a new leader, itself included.
    leader_changes: int = 0
    #: How long each batch took from leaving the reactor thread to being synced,
    #: including the wait for the disk thread; and the total number of entries synced.
    sync: Durations = field(factory=Durations)
    entries_synced: int = 0
    #: How long each batch of committed entries took to apply, and the total number of
    #: entries applied.
    apply: Durations = field(factory=Durations)
    entries_applied: int = 0
    #: How many snapshots from a leader were restored into the state machine.
    snapshots_restored: int = 0
    #: How many unresponsive members it demoted as leader, and how many it removed.
    votes_taken: int = 0
    members_forgotten: int = 0
    #: How often it gave up leading because its own disk or links had failed.
    leaderships_given_up: int = 0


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

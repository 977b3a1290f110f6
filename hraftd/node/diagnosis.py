"""
Decides why a node has no leader, from its own state and the statuses of the others.

A node cannot find the cause in its own log. A member that was removed while it was down
still has the old configuration and hears nothing from the others, just as if they had
failed. :mod:`hraftd.node.joining.leaderless` therefore asks the other members, and this
module, which does no I/O, draws the conclusion.

Several problems can hold at once, and the order in :func:`diagnose` protects data: a
problem whose advice begins with a backup comes before any whose advice would have the
node join again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.server.identity.cluster_ids import ClusterId, missed_recovery
from hraftd.server.identity.comparison import LogRanking, left_out_of_recovery
from hraftd.server.identity.lineage import are_apart
from hraftd.server.problems import (
    CutOff,
    DataSource,
    Forked,
    KeptApart,
    LoneCopy,
    MissedRecovery,
    Moved,
    NoElection,
    NoMajority,
    OldDirectory,
    RecoveryChoices,
    Removed,
    Superseded,
    without_leader,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hraftd.node.status import NodeStatus
    from hraftd.raft.configuration import Configuration, Server
    from hraftd.server.identity.lineage import LogSummary
    from hraftd.server.problems import AwaitingSource, Problem


@frozen(kw_only=True)
class OwnState:
    """What a node knows without asking the others."""

    id: str
    cluster_id: str | None
    configuration: Configuration
    commit_index: int
    log: LogSummary
    #: The Raft address that the node was started with, if that is known.
    raft_address: str | None = None
    #: Set while the node waits for the source of its recovery.
    pending: AwaitingSource | None = None
    #: See :class:`hraftd.server.identity.floors.VoterFloors`.
    is_lone_copy: bool = False
    old_directories: Collection[str] = ()
    is_forming: bool = False
    #: Whether the cluster may list voters that have never run, as with etcd's flags.
    has_unstarted_voters: bool = False
    has_etcd_flags: bool = False
    has_etcd_auth: bool = False


def diagnose(
    own: OwnState,
    others: Mapping[str, NodeStatus],
    recovered: Mapping[str, LogSummary],
) -> Problem:
    """
    Return the most important reason why a node has no leader.

    :param others: the status at the address of each other member that responded, by
        that member's id.
    :param recovered: the logs of the nodes of any recovery that this node has missed.
    """
    if own.pending is not None:
        return own.pending
    if recovered:
        return left_out_of_recovery(own.id, {**recovered, own.id: own.log})
    # The members that are where they should be, and belong to this node's cluster.
    peers = {
        member.id: others[member.id]
        for member in own.configuration.servers
        if member.id in others and _is_peer(own, member, others[member.id])
    }
    data = _DataComparison(own, peers, others)
    if fork := data.fork():
        return fork
    moved = _moved(own, others)
    verdict = _verdict_of_leader(own, peers, moved)
    old_directory = data.old_directory(is_cut_off=isinstance(verdict, CutOff))
    if isinstance(verdict, Removed):
        return verdict
    if isinstance(verdict, CutOff):
        # An old directory explains why the leader refuses this node.
        return old_directory or verdict
    is_expected = own.is_forming and old_directory is None
    if kept_apart := _kept_apart(own, peers, others, is_expected=is_expected):
        return kept_apart
    if problem := old_directory or moved:
        return problem
    # The node may still have been removed, if all the members that it knows have moved
    # or been replaced, but only an operator can tell.
    voters = [voter.id for voter in own.configuration.voters]
    silent = [name for name in voters if name != own.id and name not in peers]
    return without_leader(len(voters), silent)


def is_certain(problem: Problem) -> bool:
    """Return whether a diagnosis holds even if the other members are just starting."""
    if isinstance(problem, KeptApart):
        return not problem.is_expected
    return not isinstance(problem, Moved | NoMajority | NoElection)


def _is_peer(own: OwnState, member: Server, status: NodeStatus) -> bool:
    # A voter that is starting for the first time has lost no data.
    is_late = own.has_unstarted_voters and not member.http and status.cluster is None
    return status.me.id == member.id and (is_late or status.cluster == own.cluster_id)


def _moved(own: OwnState, others: Mapping[str, NodeStatus]) -> Moved | None:
    """Return any evidence that nodes are not at their recorded addresses."""
    recorded = own.configuration.get(own.id)
    own_addresses = None
    if recorded and own.raft_address and own.raft_address != recorded.raft:
        own_addresses = own.raft_address, recorded.raft
    strangers = tuple(
        (name, it.me.id) for name, it in others.items() if it.me.id != name
    )
    if not own_addresses and not strangers:
        return None
    return Moved(
        me=own.id,
        own_addresses=own_addresses,
        strangers=strangers,
        needs_consent=own.has_etcd_auth,
    )


def _verdict_of_leader(
    own: OwnState, peers: Mapping[str, NodeStatus], moved: Moved | None
) -> Removed | CutOff | None:
    """Return what the first peer with a leader says about this node's membership."""
    for peer in peers.values():
        # A peer that is behind this node may not know yet that this node is a member.
        if peer.leader is None or peer.commit_index < own.commit_index:
            continue
        listed = peer.member(own.id)
        if listed is None:
            members = own.configuration.servers
            return Removed(own.id, tuple(it for it in members if it.id in peers))
        recorded = own.configuration.get(own.id)
        is_elsewhere = listed.raft and recorded and listed.raft != recorded.raft
        return CutOff(
            me=own.id,
            leader=peer.leader.id,
            listed_at=listed.raft if is_elsewhere else None,
            moved=moved,
        )
    return None


def _kept_apart(
    own: OwnState,
    peers: Mapping[str, NodeStatus],
    others: Mapping[str, NodeStatus],
    *,
    is_expected: bool,
) -> KeptApart | None:
    """
    Return the first voter that responds from outside this node's cluster.

    Nodes refuse each other unless their cluster ids are equal, so such a voter needs
    neither to be started nor to have its network repaired.
    """
    for name, status in others.items():
        if (
            name in peers
            or status.me.id != name
            or not own.configuration.is_voter(name)
        ):
            continue
        theirs = status.cluster or ""
        cause: MissedRecovery | str | None = None
        if ClusterId.parse(theirs).is_pending and status.leaderless:
            cause = status.leaderless
        elif missed_recovery(theirs, own.cluster_id or ""):
            logs = _logs_of(peers) | {own.id: own.log, name: status.log}
            cause = left_out_of_recovery(name, logs)
        return KeptApart(name, cause, is_expected)
    return None


def _logs_of(statuses: Mapping[str, NodeStatus]) -> dict[str, LogSummary]:
    return {name: status.log for name, status in statuses.items()}


class _DataComparison:
    """Looks for signs that some nodes were restored from old copies."""

    def __init__(
        self,
        own: OwnState,
        peers: Mapping[str, NodeStatus],
        others: Mapping[str, NodeStatus],
    ) -> None:
        self._own = own
        self._peers = peers
        self._logs = _logs_of(peers) | {own.id: own.log}
        # A node of another cluster may need a backup, but is never continued from.
        self._ranking = LogRanking(_logs_of(others) | self._logs)
        self._newest = self._ranking.best(self._logs)
        self._with_leader = {name for name, peer in peers.items() if peer.leader}
        members = {*own.configuration.by_id}
        if self._newest in peers:
            # An old copy may not know all members.
            members |= {member.id for member in peers[self._newest].members}
        self._silent = tuple(sorted(members - self._logs.keys()))

    def fork(self) -> LoneCopy | Superseded | Forked | None:
        """Return the problem if the nodes have different histories."""
        me = self._own.id
        newest = self._newest
        others_lead = bool(self._with_leader)
        if self._own.is_lone_copy:
            return LoneCopy(me, others_lead)
        lacking = {
            name
            for name, log in self._logs.items()
            if name != newest and are_apart(self._logs[newest], log)
        }
        if not lacking and not self._own.log.is_withdrawn:
            return None
        is_listed = any(self._peers[name].member(me) for name in self._with_leader)
        if newest in self._with_leader:
            if me not in lacking:
                return None
            return Superseded(me=me, source=newest, is_listed=is_listed)
        return Forked(
            me=me,
            lacking=tuple(sorted(lacking)),
            choices=self._choices(lacking),
            serving=min(self._with_leader & lacking, default=None),
            others_lead=others_lead,
            is_listed=is_listed,
        )

    def old_directory(self, *, is_cut_off: bool) -> OldDirectory | None:
        """Return the problem if voters lack entries that they have acknowledged."""
        own = self._own
        responding = self._logs.keys()
        old = {name for name, log in self._logs.items() if log.is_old}
        old.update(own.old_directories)
        old &= own.configuration.voter_ids
        has_leader = bool(self._with_leader)
        if not old or (has_leader and own.id not in old):
            return None
        is_newest_old = self._newest in old
        choices = None
        if not has_leader and not own.configuration.is_majority(responding - old):
            choices = self._choices(() if is_newest_old else responding & old)
        everyone = tuple(sorted([*responding, *self._silent]))
        return OldDirectory(
            member=own.id if own.id in old else min(old),
            is_this_node=own.id in old,
            has_leader=has_leader,
            is_cut_off=is_cut_off,
            choices=choices,
            all_restored=everyone if is_newest_old and not has_leader else (),
            has_etcd_flags=own.has_etcd_flags,
        )

    def _choices(self, copies: Collection[str]) -> RecoveryChoices:
        """:param copies: the restored nodes that a rollback could continue from."""
        return RecoveryChoices(
            newest=self._as_source(self._newest),
            rollback=self._as_source(self._ranking.best(copies)) if copies else None,
            silent=self._silent,
        )

    def _as_source(self, name: str) -> DataSource:
        return DataSource(name, tuple(self._ranking.at_risk(name)))

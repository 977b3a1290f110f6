"""
What can be wrong with a node's membership or its data, as facts.

The part that detects a problem returns one of these classes, and chooses no words.
:mod:`hraftd.server.advice` turns each of them into a message for the operator.
Throughout, "the node" is the node that has the problem, and ``me`` is its id.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from hraftd.raft.configuration import Server

# Forming a cluster, and joining one.


class SilentFounder(Struct, frozen=True):
    """The node has promised to follow a founder that does not respond."""

    founder: str


class ExpectedByRecovery(Struct, frozen=True):
    """A recovered cluster is looking for the node, which was about to form another."""

    address: str


class MissingVoters(Struct, frozen=True):
    """A new cluster has not had its expected voters yet."""

    has_leader: bool


class AlreadyVoter(Struct, frozen=True, kw_only=True):
    """A node without data has asked to join a cluster in which its id has a vote."""

    me: str
    #: The address of the member that was asked, and whether that is a Raft port.
    target: str
    is_raft_port: bool
    #: Whether that member has a security directory.
    is_secure: bool = False
    #: Whether the voter has never announced an HTTP address.
    is_unstarted: bool
    #: The id of the member that was asked, if that member has no leader.
    leaderless_member: str | None


# Leaving a cluster.


class Removed(Struct, frozen=True):
    """The node is not a member any more."""

    me: str
    #: The members that the node knows of, through which it could join again.
    members: tuple[Server, ...]


class RemovalCommitted(Struct, frozen=True):
    """The node has just applied the entry that removes it."""


# Reaching the other members.


class Moved(Struct, frozen=True, kw_only=True):
    """Nodes are not at the addresses that the cluster has on record."""

    me: str
    #: The node's actual and recorded Raft addresses, if they differ.
    own_addresses: tuple[str, str] | None
    #: For each member whose address another node has taken, the ids of both.
    strangers: tuple[tuple[str, str], ...]
    #: Whether etcd's authentication is enabled, so that a move needs root's consent.
    needs_consent: bool


class CutOff(Struct, frozen=True, kw_only=True):
    """The cluster has a leader and lists the node, which does not hear from it."""

    me: str
    leader: str
    #: The Raft address that the cluster has for the node, if its own log has another.
    listed_at: str | None
    moved: Moved | None


class OneWayLink(Struct, frozen=True):
    """The node hears from the leader, but cannot connect to it."""

    me: str
    leader: Server


class NoMajority(Struct, frozen=True):
    """Too few voters can be reached to elect a leader."""

    voters: int
    unreachable: tuple[str, ...]


class NoElection(Struct, frozen=True):
    """Enough voters can be reached, but they have not elected a leader."""


def without_leader(voters: int, unreachable: Sequence[str]) -> NoMajority | NoElection:
    """Return the problem of a cluster without a leader, if nothing else is known."""
    if not unreachable or voters - len(unreachable) > voters // 2:
        return NoElection()
    return NoMajority(voters, tuple(unreachable))


# Recoveries, and other clusters.


class MissedRecovery(Struct, frozen=True):
    """The cluster was recovered without one of its nodes."""

    left_out: str
    #: The recovered node with the most complete data.
    kept: str
    #: Whether the node that was left out may have writes that ``kept`` lacks.
    is_at_risk: bool


class SourceRefusal(Enum):
    """Why a recovered member refuses the source of its recovery."""

    EARLIER_RECOVERY = auto()
    SHORTER_LOG = auto()


class AwaitingSource(Struct, frozen=True):
    """The node was recovered together with others, and has yet to get its data."""

    me: str
    source: str
    #: ``None`` if the source has not connected.
    refusal: SourceRefusal | None = None


class ForeignPeer(Struct, frozen=True, kw_only=True):
    """A peer from another cluster has tried to connect."""

    me: str
    ours: str | None
    theirs: str
    pending: AwaitingSource | None
    #: Which of the two nodes has missed a recovery, if either has.
    left_out: str | None


class ForeignTarget(Struct, frozen=True, kw_only=True):
    """The node has data, and has asked to join another cluster."""

    me: str
    ours: str
    target_id: str
    theirs: str
    #: ``None`` unless one of the two clusters is a recovery of the other.
    missed_recovery: MissedRecovery | None


class KeptApart(Struct, frozen=True):
    """There is no leader, and a voter is running with another cluster id."""

    member: str
    #: The voter's own explanation if it is waiting for a recovery's data, and ``None``
    #: if it has nothing to do with this cluster.
    cause: MissedRecovery | str | None
    #: Whether that is normal for now, because the cluster is still forming.
    is_expected: bool


class SecondCluster(Struct, frozen=True):
    """Another cluster responds at addresses where ``expected`` should."""

    cluster_id: str
    addresses: tuple[str, ...]
    expected: str | None


class Claimed(Struct, frozen=True):
    """Another cluster counts the node as a member, although it has other data."""

    me: str
    cluster_id: str


# Data directories that were restored from old copies.


class DataSource(Struct, frozen=True):
    """A node that a recovery could continue from."""

    id: str
    #: The nodes that may have writes which this source lacks.
    at_risk: tuple[str, ...]


class RecoveryChoices(Struct, frozen=True, kw_only=True):
    """The nodes that a cluster with restored members could continue from."""

    newest: DataSource
    #: The best restored copy, in case the operator meant to go back.
    rollback: DataSource | None
    #: The members that do not respond, and so may have newer data.
    silent: tuple[str, ...]


class OldDirectory(Struct, frozen=True, kw_only=True):
    """A voter lacks entries that it has acknowledged."""

    member: str
    is_this_node: bool
    #: Whether any other member has a leader, and whether the node is cut off from it.
    has_leader: bool
    is_cut_off: bool
    #: ``None`` if the other voters have a leader, or can elect one.
    choices: RecoveryChoices | None
    #: All members, if even the newest data is old, so that all may have been restored.
    all_restored: tuple[str, ...]
    has_etcd_flags: bool


class LoneCopy(Struct, frozen=True):
    """The node is a copy from when it was the only voter, and has elected itself."""

    me: str
    others_lead: bool = False


class Forked(Struct, frozen=True, kw_only=True):
    """Some nodes lack entries that the node with the newest data has committed."""

    me: str
    #: Empty if only an earlier leader lacked the entries.
    lacking: tuple[str, ...]
    choices: RecoveryChoices
    #: One of the lacking nodes that has a leader, if there is any.
    serving: str | None
    others_lead: bool
    #: Whether a cluster with a leader has the node as a member.
    is_listed: bool


class Superseded(Struct, frozen=True, kw_only=True):
    """The node has another history than the newest data, which has a leader."""

    me: str
    source: str
    #: Whether a cluster with a leader has the node as a member.
    is_listed: bool


class ConflictingLeader(Struct, frozen=True):
    """A leader's log lacks an entry that the node knows to be committed."""

    #: The algorithm's description of the conflict.
    conflict: str


# Replicas that differ; see hraftd.server.monitoring.replica_checks.


class Outvoted(Struct, frozen=True):
    """The node's data differs from the majority's."""

    me: str
    members: tuple[Server, ...]
    data_dir: Path | None


class Disputed(Struct, frozen=True):
    """The replicas differ, and no majority agrees so far."""


class Halted(Struct, frozen=True):
    """The replicas differ, no majority agrees, and the node refuses requests."""


class Uncounted(Struct, frozen=True):
    """The node is not an independent replica, and a comparison needs it to be one."""


class Withholding(Struct, frozen=True):
    """The node leads although it is outvoted, and keeps its snapshot to itself."""

    followers: tuple[str, ...]


type Problem = (
    SilentFounder
    | ExpectedByRecovery
    | MissingVoters
    | AlreadyVoter
    | Removed
    | RemovalCommitted
    | Moved
    | CutOff
    | OneWayLink
    | NoMajority
    | NoElection
    | MissedRecovery
    | AwaitingSource
    | ForeignPeer
    | ForeignTarget
    | KeptApart
    | SecondCluster
    | Claimed
    | OldDirectory
    | LoneCopy
    | Forked
    | Superseded
    | ConflictingLeader
    | Outvoted
    | Disputed
    | Halted
    | Uncounted
    | Withholding
)

#: :func:`hraftd.server.advice.advise`, with the spelling of the node's command.
type Advise = Callable[[Problem], str]

"""
Demotes unresponsive voters, and promotes responsive members in their place.

A voter that is permanently gone still counts when the size of a majority is calculated.
Adding voters without demoting it would therefore raise the number of servers that the
cluster needs. :class:`VoterManager` makes the leader follow three rules:

1. *A new member becomes an additional voter* if the voters that are already responding
   would still form a majority on their own, so that the cluster keeps working even if
   the new member fails immediately. (If all voters are responding, the new member is
   always promoted. Without that exception, a cluster could never grow from one voter to
   two.)
2. *Otherwise the new member waits to replace an unresponsive voter.* Once that voter
   has been silent for :attr:`VotePolicy.dead_after` seconds, it is demoted to a
   learner, and then the new member is promoted.
3. *With an even number of voters, a dead voter is demoted even if no new member is
   waiting.* This is safe, because any set of live servers that formed a majority before
   the change still forms one afterwards.

A voter that runs from an old data directory (:mod:`hraftd.server.identity.floors`) is
demoted at once, because only a learner may catch up from there.

Each step is an ordinary single-server change (dissertation 4.1), and the servers that
are running form a majority in every intermediate configuration. If the leader fails
between two steps, the next leader continues by the same rules, with no need for saved
state.

The leader measures a member's silence in ticks since its last response. A leader steps
down when it loses contact with a majority, and a suspended process gets no ticks. So a
leader that is itself cut off or suspended does not mistake the other members for dead:
silence accumulates only while a majority is responding. For how the algorithm treats
learners, see :mod:`hraftd.raft.leader`.

In a cluster of three, the unresponsive node stays a voter until a new node can replace
it. The one-minute timer restarts whenever the leader changes, and runs only while a
majority is responding.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen
from twisted.logger import Logger

from hraftd.raft.configuration import Suffrage
from hraftd.raft.errors import ChangeInProgress, TransferInProgress
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from attrs import Attribute

    from hraftd.raft.configuration import Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.leader import Leader
    from hraftd.server.monitoring.stats import ServerStats

#: The shortest silence, in seconds, after which a member may be presumed dead. A
#: shorter silence may be just a restart.
SHORTEST_SILENCE = 1.0


def _check_seconds(_: object, attribute: Attribute[float], value: float) -> None:
    if value != 0 and not value >= SHORTEST_SILENCE:
        raise ValueError(
            f"{attribute.name} must be 0 (never) or at least {SHORTEST_SILENCE:g} "
            f"second, got {value:g}"
        )


@frozen
class VotePolicy:
    """How long members may be silent before they are demoted or removed."""

    #: After this many seconds without a response, a voter's vote may be given to
    #: another member. 0 means never, in which case each newcomer gets an additional
    #: vote at once.
    dead_after: float = field(default=0.0, validator=_check_seconds)
    #: After this many seconds without a response, a learner (but not a nonvoter) is
    #: removed. 0 means never.
    forget_after: float = field(default=0.0, validator=_check_seconds)


class VoterManager:
    """Demotes and removes unresponsive members while this server is the leader."""

    _log = Logger()

    def __init__(
        self,
        core: ConsensusModule,
        policy: VotePolicy,
        counts: ServerStats,
        is_linked: Callable[[str], bool],
    ) -> None:
        self._core = core
        self._policy = policy
        self._counts = counts
        self._is_linked = is_linked
        if policy.dead_after:
            core.promote_only_if(self._may_add_voter)

    def _may_add_voter(self) -> bool:
        voters = self._core.configuration.voters
        answering = sum(map(self._is_responsive, voters))
        majority = (len(voters) + 1) // 2 + 1
        return answering >= min(majority, len(voters))

    def _is_responsive(self, member: Server) -> bool:
        """Whether a member has answered this leader within an election timeout."""
        core = self._core
        if member.id == core.server_id:
            return True
        silence = core.ticks_since_contact(member.id)
        return silence is not None and silence < core.timing.election_timeout

    def poll(self, old_directories: Sequence[str] = ()) -> bool:
        """
        Start a membership change if one is due.

        :param old_directories: the voters that run from old data directories.
        :return: whether a change was started, in which case the driver has work to do.
        """
        if self._core.led_term is None:
            return False
        leader = self._core.check_leader()
        try:
            leader.check_change()
        except ChangeInProgress, TransferInProgress:
            return False
        return (
            any(map(self._demote_old_directory, old_directories))
            or self._demote_voter(leader)
            or self._forget(leader)
        )

    def _demote_old_directory(self, name: str) -> bool:
        """Demote a voter, if the others that respond can commit that."""
        after = self._core.configuration.without_vote(name)
        # A closed connection reveals a crash before a response is overdue.
        present = {
            voter.id
            for voter in after.voters
            if self._is_responsive(voter) and self._is_linked(voter.id)
        }
        if not after.is_majority(present | {self._core.server_id}):
            return False
        self._core.take_vote(name)
        self._counts.votes_taken += 1
        self._log.warn(
            "{id} has lost entries that it had acknowledged; was its data directory "
            "restored from an old copy? It loses its vote until it has caught up",
            id=name,
        )
        return True

    def _silent(
        self, leader: Leader, members: tuple[Server, ...], seconds: float
    ) -> Server | None:
        """
        Return the member that has gone longest without responding.

        Return ``None`` if no member has been silent for at least ``seconds``, or if
        ``seconds`` is 0.
        """
        last_contact = {
            member.id: leader.progress[member.id].last_contact
            for member in members
            if member.id in leader.progress
        }
        if not seconds or not last_contact:
            return None
        server_id = min(last_contact, key=last_contact.__getitem__)
        silence = (self._core.now - last_contact[server_id]) * TICK
        return self._core.configuration.get(server_id) if silence >= seconds else None

    def _demote_voter(self, leader: Leader) -> bool:
        configuration = self._core.configuration
        voters = configuration.voters
        dead = self._silent(leader, voters, self._policy.dead_after)
        waiting = self._waiting(leader)
        # With an odd number of voters, demote only if a learner is waiting. With an
        # even number, a waiting learner gets a vote anyway, so demote only if none is.
        if dead is None or (len(voters) % 2 == 1) != bool(waiting):
            return False
        self._core.take_vote(dead.id)
        self._counts.votes_taken += 1
        self._log.warn(
            "{id} has not responded for {seconds:g} s and loses its vote; it can "
            "become a voter again when it returns",
            id=dead.id,
            seconds=self._policy.dead_after,
        )
        return True

    def waiting(self) -> dict[str, str]:
        """
        Map each learner awaiting promotion to the unresponsive voter it will replace.

        :return: an empty dictionary unless this server is the leader.
        """
        core = self._core
        if core.led_term is None or core.may_add_voter():
            return {}
        silent = [
            voter
            for voter in core.configuration.voters
            if not self._is_responsive(voter)
        ]
        waiting = self._waiting(core.check_leader())
        return {member.id: silent[0].id for member in waiting}

    def _waiting(self, leader: Leader) -> list[Server]:
        """Return the learners that are responsive and caught up, but not yet voters."""
        return [
            member
            for member in self._learners
            if leader.progress[member.id].catch_up.is_caught_up
            and self._is_responsive(member)
        ]

    @property
    def _learners(self) -> tuple[Server, ...]:
        """The other members that are waiting to be promoted to voters."""
        return tuple(
            member
            for member in self._core.configuration.learners
            if member.suffrage is Suffrage.LEARNER and member.id != self._core.server_id
        )

    def _forget(self, leader: Leader) -> bool:
        gone = self._silent(leader, self._learners, self._policy.forget_after)
        if gone is None:
            return False
        self._core.remove_server(gone.id)
        self._counts.members_forgotten += 1
        self._log.warn(
            "non-voting member {id} has not responded for {seconds:g} s, so the "
            "leader is removing it from the cluster",
            id=gone.id,
            seconds=self._policy.forget_after,
        )
        return True

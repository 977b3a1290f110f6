"""
Who has a vote: those members that answer.

The vote of a member that has ended for good still counts for the size of a majority. So
each newcomer beside it would make the cluster depend on more servers than before.
:class:`VoterManager` has the leader follow three rules:

1. *A newcomer gets an additional vote* if the voters that answer are a majority without
   it: then it may fail at once, and the cluster continues. (If all voters answer, it
   always gets one. Otherwise no second voter could ever join the first.)
2. *Otherwise it waits for the vote of a silent voter.* When that has not answered for
   :attr:`VotePolicy.dead_after` seconds, it becomes a learner, and then the newcomer a
   voter.
3. *With an even number of voters, a dead one loses its vote even if nobody waits for
   it.* Whichever servers were a majority with it, are one without it too.

Each step is an ordinary change of one member (dissertation 4.1), and each configuration
on the way works with the same live servers as the one before. If the leader fails
between two steps, the next one continues by the same rules: it needs no memory.

A leader counts the ticks since a member's last answer. It steps down when no majority
answers, and a process that was suspended gets no ticks for that time. So silence counts
only while a majority answers this leader. What the algorithm does with learners is in
:mod:`hraftd.raft.leader`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen
from twisted.logger import Logger

from hraftd.raft.configuration import Suffrage
from hraftd.raft.errors import ChangeInProgress, TransferInProgress
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from attrs import Attribute

    from hraftd.raft.configuration import Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.leader import Leader
    from hraftd.server.status import ServerStats

#: No member may be taken for dead sooner, in seconds: it may have been restarted.
SHORTEST_SILENCE = 1.0


def _check_seconds(_: object, attribute: Attribute[float], value: float) -> None:
    if value != 0 and not value >= SHORTEST_SILENCE:
        raise ValueError(
            f"{attribute.name} is {value:g}; it has to be 0 for never, or at least "
            f"{SHORTEST_SILENCE:g} second"
        )


@frozen
class VotePolicy:
    """After how much silence members lose their vote, and their place."""

    #: After so many seconds without an answer, another member may take over a voter's
    #: vote. 0 for never; then each newcomer gets an additional vote at once.
    dead_after: float = field(default=0.0, validator=_check_seconds)
    #: After so many seconds without an answer, a member that is to vote but has no vote
    #: is removed. 0 for never.
    forget_after: float = field(default=0.0, validator=_check_seconds)


class VoterManager:
    """Moves votes from members that do not answer to members that do, at the leader."""

    _log = Logger()

    def __init__(
        self, core: ConsensusModule, policy: VotePolicy, counts: ServerStats
    ) -> None:
        self._core = core
        self._policy = policy
        self._counts = counts
        if policy.dead_after:
            core.may_add_voter = self._may_add_voter

    def _may_add_voter(self) -> bool:
        voters = self._core.configuration.voters
        answering = sum(map(self._answers, voters))
        majority = (len(voters) + 1) // 2 + 1
        return answering >= min(majority, len(voters))

    def _answers(self, member: Server) -> bool:
        """Whether a member has answered this leader within an election timeout."""
        core = self._core
        if member.id == core.server_id:
            return True
        silence = core.ticks_since_contact(member.id)
        return silence is not None and silence < core.timing.election_timeout

    def poll(self) -> bool:
        """
        Begin a change of the members if one is due.

        :return: whether the server has to take a turn for that.
        """
        if self._core.led_term is None:
            return False
        leader = self._core.check_leader()
        try:
            leader.check_change()
        except (ChangeInProgress, TransferInProgress):
            return False
        return self._take_vote(leader) or self._forget(leader)

    def _silent(
        self, leader: Leader, members: tuple[Server, ...], seconds: float
    ) -> Server | None:
        """Return the member that has been silent the longest, if long enough."""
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

    def _take_vote(self, leader: Leader) -> bool:
        configuration = self._core.configuration
        voters = configuration.voters
        dead = self._silent(leader, voters, self._policy.dead_after)
        waiting = self._waiting(leader)
        # With an even number somebody who waits gets a vote without this.
        if dead is None or (len(voters) % 2 == 1) != bool(waiting):
            return False
        self._core.take_vote(dead.id)
        self._counts.votes_taken += 1
        self._log.warn(
            "{id} has not answered for {seconds:g} s and loses its vote; it gets one "
            "again when it is back",
            id=dead.id,
            seconds=self._policy.dead_after,
        )
        return True

    def waiting(self) -> dict[str, str]:
        """
        Return which silent voter's vote each member waits for, by their ids.

        :return: nothing unless this server leads.
        """
        core = self._core
        if core.led_term is None or core.may_add_voter():
            return {}
        silent = [one for one in core.configuration.voters if not self._answers(one)]
        waiting = self._waiting(core.check_leader())
        return {member.id: silent[0].id for member in waiting}

    def _waiting(self, leader: Leader) -> list[Server]:
        """Return the learners that answer and have caught up, but have no vote yet."""
        return [
            member
            for member in self._learners
            if leader.progress[member.id].caught_up and self._answers(member)
        ]

    @property
    def _learners(self) -> tuple[Server, ...]:
        """The other members that are to vote, but have no vote yet or any more."""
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
            "{id} has no vote and has not answered for {seconds:g} s: the leader "
            "removes it from the cluster",
            id=gone.id,
            seconds=self._policy.forget_after,
        )
        return True

"""Votes move from members that do not answer to members that do."""

from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraftd.raft.configuration import Suffrage
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.timers import TICK
from tests.tools.servers import ServerGroup, member

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.server.raft_server import RaftServer

#: Seconds of silence after which a member counts as dead, and as gone for good.
DEAD = 2.0
GONE = 10.0


@pytest.mark.parametrize("seconds", [-1.0, 0.5, float("nan")])
def test_nonzero_dead_after_setting_below_one_second_is_rejected(
    seconds: float,
) -> None:
    """A restart must not be mistaken for death. 0 means never."""
    with pytest.raises(ValueError, match=r"dead_after must be .*at least 1 second"):
        VotePolicy(dead_after=seconds)
    assert VotePolicy() == VotePolicy(0, 0)


class VoterTestCase(SynchronousTestCase):
    """Three voters; a leads."""

    policy = VotePolicy(DEAD, GONE)

    def setUp(self) -> None:
        self.group = ServerGroup(votes=self.policy)
        self.a = self.group.first("a")
        self.b = self.group.join("b")
        self.c = self.group.join("c")

    def tearDown(self) -> None:
        assert not self.group.failures

    def add(self, server_id: str, leader: RaftServer | None = None) -> Deferred[int]:
        """Let a new server join."""
        leader = leader or self.a
        self.group.start(server_id)
        return leader.add_server(member(server_id))

    def die(self, server_id: str) -> None:
        self.group.kill(server_id)
        self.seconds(0.6)

    def seconds(self, seconds: float) -> None:
        self.group.ticks(round(seconds / TICK))

    def voters(self, server: RaftServer | None = None) -> str:
        configuration = (server or self.a).status().configuration
        return "".join(voter.id for voter in configuration.voters)


class VoteTests(VoterTestCase):
    @pytest.mark.medium
    def test_dead_members_are_replaced_one_after_the_other(self) -> None:
        """Members repeatedly die and others join, and the cluster keeps working."""
        self.die("c")
        for dead, newcomer in zip("cdef", "defg", strict=True):
            joined = self.add(newcomer)
            self.seconds(DEAD / 2)
            assert self.voters() == f"ab{dead}", (
                "a short silence does not demote a voter"
            )
            self.assertNoResult(joined)
            self.seconds(DEAD)
            assert self.voters() == f"ab{newcomer}"
            self.successResultOf(joined)
            assert self.a.status().failures_tolerated == 1
            self.die(newcomer)
        assert self.a.counts.votes_taken == 4

    def test_new_server_is_promoted_as_an_extra_voter_once_an_unreachable_voter_returns(
        self,
    ) -> None:
        self.group.cut("c")
        self.seconds(0.6)
        joined = self.add("d")
        self.seconds(DEAD / 2)
        [waiting] = [one for one in self.a.status().members if one.server.id == "d"]
        assert waiting.waits_for == "c"
        self.assertNoResult(joined)
        self.group.heal()
        self.seconds(1)
        self.successResultOf(joined)
        assert self.voters() == "abcd"
        assert not any(one.waits_for for one in self.a.status().members)

    def test_dead_voter_in_a_four_voter_cluster_is_demoted(self) -> None:
        """The cluster can then tolerate another failure, and another after that."""
        self.successResultOf(self.joined("d"))
        assert self.a.status().failures_tolerated == 1
        self.die("d")
        self.seconds(1)
        assert self.a.status().failures_tolerated == 0
        self.seconds(DEAD)
        assert self.voters() == "abc"
        assert self.a.status().failures_tolerated == 1

    def joined(self, server_id: str) -> Deferred[int]:
        joined = self.add(server_id)
        self.group.until(lambda: joined.called)
        return joined

    def test_returning_member_keeps_its_data_and_regains_a_vote(self) -> None:
        self.die("c")
        self.successResultOf(self.joined("d"))
        assert self.voters() == "abd"
        self.seconds(1)
        c = self.group.start("c")
        assert self.voters(c) == "abc", "it does not know yet"
        self.group.until(lambda: self.voters() == "abcd")
        assert self.group.failures == []

    def test_leader_does_not_consider_members_dead_after_resuming_from_suspension(
        self,
    ) -> None:
        joined = self.add("d")
        self.group.until(lambda: joined.called)
        term = self.a.status().term
        # All servers pause, so the leader stays the same.
        self.group.suspend("abcd", 100 * DEAD)
        self.seconds(1)
        assert self.voters(self.group.leader()) == "abcd"
        assert self.a.status().term == term
        assert self.a.counts.votes_taken == 0

    @pytest.mark.medium
    def test_long_unresponsive_member_is_removed_only_after_being_demoted(
        self,
    ) -> None:
        self.die("c")
        self.successResultOf(self.joined("d"))
        self.die("d")
        nonvoter = evolve(member("n"), suffrage=Suffrage.NONVOTER)
        self.group.start("n")
        self.a.add_server(nonvoter)
        self.seconds(1)
        self.die("n")
        self.seconds(GONE - 4)
        members = self.a.status().configuration
        assert list(members.by_id) == ["a", "b", "c", "d", "n"]
        self.seconds(5)
        members = self.a.status().configuration
        assert list(members.by_id) == ["a", "b", "d", "n"]
        assert self.voters() == "abd"
        assert self.a.counts.members_forgotten == 1


class LogTests(VoterTestCase):
    def test_log_reports_unresponsive_members_and_how_many_more_failures_are_tolerated(
        self,
    ) -> None:
        self.seconds(1)
        with capturedLogs() as events:
            self.die("c")
            self.seconds(1)
            self.add("d")
            self.seconds(DEAD + 1)
            self.die("d")
            self.seconds(1)
        lines = [str(formatEvent(event)) for event in events]
        assert [line for line in lines if "tolerates" in line or "vote" in line] == [
            "with c not responding, the cluster tolerates no failure",
            "c has not responded for 2 s and loses its vote; it can become a voter "
            "again when it returns",
            "with voters a, b, d, the cluster tolerates one more failure",
            "with d not responding, the cluster tolerates no failure",
        ]


class DisabledTests(SynchronousTestCase):
    """Without a policy, as in programs that do not ask for one."""

    @pytest.mark.medium
    def test_voters_are_never_replaced_automatically_without_a_policy(self) -> None:
        """A newcomer gets a vote immediately, and a dead member keeps its vote."""
        group = ServerGroup()
        a = group.first("a")
        for server_id in "bc":
            group.join(server_id)
        group.kill("c")
        group.join("d")
        group.ticks(round(100 / TICK))
        assert a.status().configuration.voter_ids == set("abcd")
        assert a.status().failures_tolerated == 0
        assert group.failures == []

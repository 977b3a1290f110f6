"""
What can be asked of a server, alone and in a group.

Its turns are tested in test_turn.
"""

from __future__ import annotations

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import (
    LeadershipLost,
    Overloaded,
    Stopped,
    UnreachableServer,
    WrongCluster,
)
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.messages import AppendEntries, RequestVote
from hraftd.server import proposals
from hraftd.server.raft_server import MAX_COMMAND_BYTES
from tests.servers import Group, member, set_command


class OneServerTests(SynchronousTestCase):
    """A cluster of one."""

    def setUp(self) -> None:
        self.group = Group()
        self.server = self.group.first("a")
        self.disk = self.group.disk("a")

    def test_too_large_a_command(self) -> None:
        """A command that no peer would take is refused at once."""
        with pytest.raises(ValueError, match="cannot exceed"):
            self.server.propose(bytes(MAX_COMMAND_BYTES + 1))

    def test_overload(self) -> None:
        """More proposals than allowed, in number or in bytes, are refused."""
        self.disk.hold()
        self.patch(proposals, "MAX_PENDING", 3)
        taken = [self.server.propose(set_command("k", "v")) for _ in range(3)]
        self.failureResultOf(self.server.propose(set_command("k", "v")), Overloaded)
        self.group.turn()
        self.disk.finish()
        for answer in taken:
            self.successResultOf(answer)
        self.patch(proposals, "MAX_PENDING_BYTES", 100)
        self.failureResultOf(self.server.propose(bytes(101)), Overloaded)
        self.server.propose(set_command("k", "v"))

    def test_restart_finds_everything(self) -> None:
        """A server that starts again applies its log when it leads again."""
        self.server.propose(set_command("k", "v"))
        self.group.turn()
        cluster_id, term = self.server.cluster_id, self.server.status().term
        self.successResultOf(self.group.settled(self.server.stopService()))
        again = self.group.start("a")
        assert again.cluster_id == cluster_id
        assert again.is_member
        self.group.until(lambda: self.group.stores["a"].get("k") is not None)
        assert again.status().term > term

    def test_bootstrap_only_once(self) -> None:
        """A server that has a log does not begin another cluster."""
        with pytest.raises(ValueError, match="already"):
            self.server.bootstrap(member("a"))

    def test_stopping_waits_for_the_save(self) -> None:
        """A stop answers who waits, and closes the storage after the save under way."""
        self.disk.hold()
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        stopping = self.server.stopService()
        again = self.server.stopService()
        self.failureResultOf(answer, LeadershipLost)
        self.assertNoResult(stopping)
        self.disk.finish()
        self.successResultOf(stopping)
        self.successResultOf(again)
        self.failureResultOf(self.server.propose(b""), Stopped)

    def test_drain(self) -> None:
        """A drained server has answered what it took, and takes no more."""
        self.disk.hold()
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        drained = self.server.drain(1.0)
        self.failureResultOf(self.server.propose(set_command("k", "w")), Stopped)
        self.assertNoResult(drained)
        self.disk.finish()
        self.successResultOf(answer)
        self.successResultOf(drained)

    def test_drain_gives_up(self) -> None:
        """A drain ends after its time, whatever the disk does."""
        self.disk.hold()
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        drained = self.server.drain(1.0)
        self.group.ticks(39)
        self.assertNoResult(drained)
        self.group.ticks(2)
        self.successResultOf(drained)
        self.assertNoResult(answer)
        self.disk.finish()

    def test_message_of_its_own_term(self) -> None:
        """A claim to lead the term that this server leads is refused, and survived."""
        term = self.server.status().term
        claim = AppendEntries(term, "b", 0, 0, (), 0)
        self.failureResultOf(self.server.handle(claim), ProtocolViolation)
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        self.successResultOf(answer)

    def test_before_turn(self) -> None:
        """The hook is called before each turn, which takes what the hook proposes."""
        proposed = []
        told = []

        def hook(has_stopped: bool) -> None:
            told.append(has_stopped)
            if not proposed:
                proposed.append(self.server.propose(set_command("k", "v")))
                saves.append(len(self.disk.saves))

        saves: list[int] = []
        self.server.before_turn(hook)
        self.server.wake()
        assert not told
        self.group.turn()
        self.successResultOf(proposed[0])
        assert len(self.disk.saves) == saves[0] + 1
        assert not any(told)
        self.server.stopService()
        assert told[-1]

    def test_before_turn_by_its_name_in_0_1(self) -> None:
        """``collect_with`` sets the same hook."""
        told: list[bool] = []
        self.server.collect_with(collect=told.append)
        self.server.wake()
        self.group.turn()
        assert told

    def test_not_running(self) -> None:
        """A server that has stopped answers nobody."""
        self.successResultOf(self.group.settled(self.server.stopService()))
        vote = RequestVote(9, "b", 9, 9)
        self.failureResultOf(self.server.handle(vote), Stopped)
        self.failureResultOf(self.server.admit("cluster"), Stopped)
        self.failureResultOf(self.server.add_server(member("a")), Stopped)


class JoiningTests(SynchronousTestCase):
    """How a server becomes a member."""

    def setUp(self) -> None:
        self.group = Group()
        self.a = self.group.first("a")

    def test_newcomer_of_another_cluster(self) -> None:
        """A server that began a cluster of its own is not taken into another."""
        platter = self.group.disk("b").platter
        platter.load()
        platter.save(None, (), "another")
        self.group.start("b").expect_cluster("")
        added = self.group.settled(self.a.add_server(member("b")))
        error = self.failureResultOf(added, UnreachableServer)
        assert "belongs to cluster" in str(error.value)

    def test_newcomer_that_does_not_want_to(self) -> None:
        """A server that asked for nothing is not taken in."""
        self.group.start("b").expect_cluster("")
        added = self.group.settled(self.a.add_server(member("b")))
        self.failureResultOf(added, UnreachableServer)

    def test_cluster_is_on_disk_before_the_welcome(self) -> None:
        """A joiner's cluster id is synced before its Hello is answered."""
        disk = self.group.disk("b")
        b = self.group.start("b")
        b.expect_cluster("one")
        disk.hold()
        first, second = b.admit("one"), b.admit("one")
        vote = b.handle(RequestVote(1, "x", 1, 1))
        self.group.turn()
        self.assertNoResult(first)
        self.assertNoResult(second)
        assert disk.saves[-1][2] == "one"
        disk.release()
        self.successResultOf(first)
        self.successResultOf(second)
        self.successResultOf(vote)
        assert b.cluster_id == "one"

    def test_a_joiner_may_change_its_mind(self) -> None:
        """A server without a log may expect another cluster than before."""
        b = self.group.start("b")
        b.expect_cluster("one")
        one = b.admit("one")
        self.group.turn()
        self.successResultOf(one)
        b.expect_cluster("two")
        two = b.admit("two")
        self.group.turn()
        self.successResultOf(two)
        self.failureResultOf(b.admit("three"), WrongCluster)
        assert b.cluster_id == "two"

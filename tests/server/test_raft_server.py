"""
The public interface of a server, alone and in a group.

Its turns are tested in ``test_driver.py`` and ``turn.txt``.
"""

import pytest
from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import (
    LeadershipLost,
    Overloaded,
    Stopped,
    UnreachableServer,
    WrongCluster,
)
from hraftd.interfaces import Applied
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.messages import AppendEntries, RequestVote
from hraftd.server.raft_server import MAX_COMMAND_BYTES, NOTICE_SECONDS
from tests.server.groups import unconnected
from tests.tools.servers import ServerGroup, member, set_command


class OneServerTests(SynchronousTestCase):
    """A cluster of one."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.server = self.group.first("a")
        self.disk = self.group.disk("a")

    def test_oversized_command_is_refused_immediately(self) -> None:
        """No peer would accept it."""
        with pytest.raises(ValueError, match="cannot exceed"):
            self.server.propose(bytes(MAX_COMMAND_BYTES + 1))

    def test_proposals_beyond_the_count_or_byte_limit_are_refused(self) -> None:
        self.disk.hold()
        self.patch(self.server._parts.proposals, "_max_count", 3)
        taken = [self.server.propose(set_command("k", "v")) for _ in range(3)]
        self.failureResultOf(self.server.propose(set_command("k", "v")), Overloaded)
        self.group.turn()
        self.disk.finish()
        for answer in taken:
            self.successResultOf(answer)
        self.patch(self.server._parts.proposals, "_max_size", 100)
        self.failureResultOf(self.server.propose(bytes(101)), Overloaded)
        self.server.propose(set_command("k", "v"))

    def test_repeated_command_gets_the_outcome_of_its_earlier_attempt(self) -> None:
        earlier = Applied(1, "done")
        self.server.admission.admit_command = lambda *_: succeed(earlier)
        assert self.successResultOf(self.server.propose(b"again")) == earlier

    def test_restarted_server_applies_its_log_once_it_is_reelected(self) -> None:
        self.server.propose(set_command("k", "v"))
        self.group.turn()
        cluster_id, term = self.server.cluster_id, self.server.status().term
        self.successResultOf(self.group.settled(self.server.stopService()))
        again = self.group.start("a")
        assert again.cluster_id == cluster_id
        assert again.health.is_member
        self.group.until(lambda: self.group.stores["a"].get("k") is not None)
        assert again.status().term > term

    def test_server_with_a_log_cannot_bootstrap_again(self) -> None:
        with pytest.raises(ValueError, match="already"):
            self.server.bootstrap(member("a"))

    def test_stopping_waits_for_the_save_in_progress(self) -> None:
        """Stopping answers waiting clients, and closes the storage after the save."""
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

    def test_drain_finishes_accepted_proposals_and_refuses_new_ones(self) -> None:
        self.disk.hold()
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        drained = self.server.drain(1.0)
        self.failureResultOf(self.server.propose(set_command("k", "w")), Stopped)
        self.assertNoResult(drained)
        self.disk.finish()
        self.successResultOf(answer)
        self.successResultOf(drained)

    def test_drain_times_out_even_if_the_disk_hangs(self) -> None:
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

    def test_leader_rejects_a_second_leader_in_its_term_and_keeps_running(self) -> None:
        term = self.server.status().term
        claim = AppendEntries(term, "b", 0, 0, (), 0)
        self.failureResultOf(self.server.handle(claim), ProtocolViolation)
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        self.successResultOf(answer)

    def test_proposal_made_in_a_driver_loop_hook_is_saved_in_the_same_iteration(
        self,
    ) -> None:
        proposed = []

        def hook() -> None:
            proposed.append(self.server.propose(set_command("k", "v")))
            saves.append(len(self.disk.saves))

        saves: list[int] = []
        self.server.at_next_turn(hook)
        assert not proposed
        self.group.turn()
        self.successResultOf(proposed[0])
        assert len(self.disk.saves) == saves[0] + 1

    def test_stopped_server_refuses_all_requests(self) -> None:
        self.successResultOf(self.group.settled(self.server.stopService()))
        vote = RequestVote(9, "b", 9, 9)
        self.failureResultOf(self.server.handle(vote), Stopped)
        self.failureResultOf(self.server.admit("cluster"), Stopped)
        self.failureResultOf(self.server.add_server(member("a")), Stopped)


class JoiningTests(SynchronousTestCase):
    """How a server becomes a member."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.a = self.group.first("a")

    def test_server_from_another_cluster_is_not_added(self) -> None:
        platter = self.group.disk("b").platter
        platter.load()
        platter.save(None, (), "another")
        self.group.start("b").expect_cluster("")
        added = self.group.settled(self.a.add_server(member("b")))
        error = self.failureResultOf(added, UnreachableServer)
        assert "belongs to cluster" in str(error.value)

    def test_server_that_did_not_ask_to_join_is_not_added(self) -> None:
        self.group.start("b").expect_cluster("")
        added = self.group.settled(self.a.add_server(member("b")))
        self.failureResultOf(added, UnreachableServer)

    def test_joining_server_saves_the_cluster_id_during_the_handshake(self) -> None:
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

    def test_joining_server_without_a_log_can_switch_to_another_cluster(self) -> None:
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


@pytest.mark.parametrize("is_founding", [True, False])
@pytest.mark.parametrize("has_client_urls", [True, False])
def test_founder_of_a_static_cluster_is_not_refused_before_its_cluster_is_noticed(
    has_client_urls: bool, is_founding: bool
) -> None:
    server, clock = unconnected(has_client_urls=has_client_urls)
    server.startService()
    if is_founding:
        server.health.take_part_in_founding()
    refusals = []
    server.admit("new").addErrback(refusals.append)
    server.expect_cluster("new")
    clock.advance(NOTICE_SECONDS)
    assert (not refusals) == (has_client_urls and is_founding)

"""Lease reads: when a leader may answer without contacting other servers."""

from typing import TYPE_CHECKING

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import ReadConfirmation
from hraftd.raft.messages import RequestVote, TimeoutNow
from hraftd.server.leadership.leases import LeasePolicy
from hraftd.server.timers import TICK
from hraftd.testing.testbed.peers import SimulatedPeers
from tests.server.groups import stored_cluster, unconnected
from tests.tools.servers import ServerGroup, set_command

if TYPE_CHECKING:
    from hraftd.server.raft_server import RaftServer
    from tests.tools.servers import Message

#: The election timeout and the duration of the lease, in ticks.
TIMEOUT = 20
LEASE_TICKS = 18


class LeaseTests(SynchronousTestCase):
    """Three servers; a leads."""

    def setUp(self) -> None:
        #: The servers that run a version without leases.
        self.earlier: set[str] = set()
        self.patch(
            SimulatedPeers, "honours_leases", lambda _, one: one not in self.earlier
        )
        self.group = ServerGroup()
        self.a = self.group.first("a")
        self.b = self.group.join("b")
        self.c = self.group.join("c")
        self.group.ticks(10)
        assert self.group.failures == []

    def reads_at_once(self, server: RaftServer) -> bool:
        """Return whether a lease read is answered before any message arrives."""
        indexes: list[int] = []
        index = server.read_index(ReadConfirmation.LEASE)
        index.addCallbacks(indexes.append, lambda failure: failure.trap(Exception))
        assert indexes in ([], [server.status().commit_index])
        return bool(indexes)

    def ticks_of_lease(self) -> int:
        """Return the number of ticks until an isolated leader loses its lease."""
        for ticks in range(2 * TIMEOUT):
            if not self.reads_at_once(self.a):
                return ticks
            self.group.ticks(1)
        raise AssertionError("the lease never ends")

    def test_leader_with_a_lease_answers_reads_immediately(self) -> None:
        """It does so even after a long time without any other request."""
        for _ in range(3 * TIMEOUT):
            assert self.reads_at_once(self.a)
            assert self.a.is_fresh()
            before = len(self.group.sent)
            self.group.turn()
            assert len(self.group.sent) == before
            self.group.ticks(1)

    def test_lease_expires_before_other_servers_can_vote(self) -> None:
        """It runs from the last acknowledged message, minus the clock drift."""
        self.group.cut("a")
        ticks = self.ticks_of_lease()
        # The last heartbeat was sent within the previous four ticks.
        assert (LEASE_TICKS - 4) / 1.05 - 1 <= ticks <= LEASE_TICKS / 1.05 + 1
        assert self.a.leads
        assert not self.a.is_fresh()

    def test_lease_is_not_trusted_after_the_process_was_paused(self) -> None:
        assert self.reads_at_once(self.a)
        # The timers that became due during the pause have not fired yet.
        self.group.world.pause(self.group.machines["a"].running.process)
        self.group.ticks(TIMEOUT)
        assert not self.reads_at_once(self.a)

    def test_lease_expires_while_the_machine_is_suspended(self) -> None:
        """The lease uses a clock that keeps running then, unlike the timers' clock."""
        asleep = [0.0]
        policy = LeasePolicy(seconds=lambda: group.clock.seconds() + asleep[0])
        group = ServerGroup(leases=policy)
        a = group.first("a")
        group.join("b")
        group.ticks(10)
        assert self.reads_at_once(a)
        asleep[0] = 10.0
        assert not self.reads_at_once(a)

    def test_new_leader_has_no_lease_until_it_commits_an_entry(self) -> None:
        group = ServerGroup()
        group.first("a")
        disks = [group.disk(server_id) for server_id in "bc"]
        for server_id in "bc":
            group.join(server_id)
        group.kill("a")
        for disk in disks:
            disk.hold()
        while not group.has_leader():
            for disk in disks:
                if disk.waits():
                    disk.finish()
            group.ticks(1)
        leader = group.leader()
        for _ in range(2 * TIMEOUT):
            assert not self.reads_at_once(leader)
            group.ticks(1)
        assert leader.leads
        for disk in disks:
            disk.release()
        group.ticks(10)
        assert self.reads_at_once(leader)

    def test_leader_gives_up_its_lease_before_transferring_leadership(self) -> None:
        assert self.reads_at_once(self.a)
        told = []

        def holds(message: Message) -> bool:
            if message.response is None and isinstance(message.request, TimeoutNow):
                told.append(self.reads_at_once(self.a))
            return False

        self.group.holds = holds
        self.a.transfer_leadership("b")
        self.group.until(lambda: self.b.leads)
        assert told == [False]
        assert not self.reads_at_once(self.a)

    def test_servers_without_lease_support_do_not_count_towards_the_lease(self) -> None:
        """They forget their leader when they restart."""
        self.earlier.add("b")
        assert self.reads_at_once(self.a)
        self.group.cut("a")
        self.ticks_of_lease()
        self.group.heal()
        self.earlier |= {"b", "c"}
        self.group.ticks(10)
        assert not self.reads_at_once(self.a)


@pytest.mark.parametrize("drift", [-0.1, float("inf"), float("nan")])
def test_negative_or_non_finite_clock_drift_is_rejected(drift: float) -> None:
    with pytest.raises(ValueError, match="drift"):
        LeasePolicy(drift)


def test_lease_survives_followers_with_slow_disks() -> None:
    """They keep answering heartbeats while they write."""
    group = ServerGroup()
    a = group.first("a")
    for server_id in "bc":
        group.join(server_id)
    group.ticks(10)
    disks = [group.disk(server_id) for server_id in "bc"]
    for disk in disks:
        disk.hold()
    written = a.propose(set_command("k", "v"))
    for _ in range(3 * TIMEOUT):
        group.ticks(1)
        assert a.is_fresh()
    assert not written.called
    for disk in disks:
        disk.release()
    group.ticks(5)
    assert written.called
    assert group.failures == []


@pytest.mark.parametrize("ticks", [1, TIMEOUT + 1])
def test_restarted_server_withholds_its_vote_while_a_lease_may_last(ticks: int) -> None:
    server, clock = unconnected(stored_cluster("abc"))
    responses = []
    server.startService()
    clock.pump([TICK] * ticks)
    server.handle(RequestVote(2, "b", 1, 1)).addCallback(responses.append)
    clock.advance(0)
    assert [it.vote_granted for it in responses] == [ticks > TIMEOUT]

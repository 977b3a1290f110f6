"""Reads by lease: when a leader may answer without asking anybody."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import ReadConfirmation, ReadIndex
from hraftd.raft.messages import TimeoutNow
from hraftd.server.leases import LeasePolicy
from hraftd.simulator.world.peers import SimulatedPeers
from tests.servers import Group, set_command

if TYPE_CHECKING:
    from hraftd.server.raft_server import RaftServer
    from tests.servers import Message

#: Ticks of an election timeout, and for how many of them the lease lasts.
TIMEOUT = 20
LEASE_TICKS = 18


class LeaseTests(SynchronousTestCase):
    """Three servers; a leads."""

    def setUp(self) -> None:
        #: The servers of a version that does not know leases.
        self.earlier: set[str] = set()
        self.patch(
            SimulatedPeers, "honours_leases", lambda _, one: one not in self.earlier
        )
        self.group = Group()
        self.a = self.group.first("a")
        self.b = self.group.join("b")
        self.c = self.group.join("c")
        self.group.ticks(10)
        assert self.group.failures == []

    def reads_at_once(self, server: RaftServer) -> bool:
        """Whether a read by lease is answered before any message arrives."""
        indexes: list[int] = []
        index = server.read_index(ReadConfirmation.LEASE)
        index.addCallbacks(indexes.append, lambda failure: failure.trap(Exception))
        assert indexes in ([], [server.status().commit_index])
        return bool(indexes)

    def ticks_of_lease(self) -> int:
        """Return after how many ticks a leader that hears nobody loses its lease."""
        for ticks in range(2 * TIMEOUT):
            if not self.reads_at_once(self.a):
                return ticks
            self.group.ticks(1)
        raise AssertionError("the lease never ends")

    def test_a_leader_asks_nobody(self) -> None:
        """It answers at once, also after a long time without any other request."""
        for _ in range(3 * TIMEOUT):
            assert self.reads_at_once(self.a)
            assert self.a.is_fresh()
            before = len(self.group.sent)
            self.group.turn()
            assert len(self.group.sent) == before
            self.group.ticks(1)

    def test_it_ends_before_others_can_vote(self) -> None:
        """It runs from the last message that was answered, less the drift."""
        self.group.cut("a")
        ticks = self.ticks_of_lease()
        # The last heartbeat was sent within the four ticks before.
        assert (LEASE_TICKS - 4) / 1.05 - 1 <= ticks <= LEASE_TICKS / 1.05 + 1
        assert self.a.leads
        assert not self.a.is_fresh()

    def test_a_leader_that_stood_still(self) -> None:
        """After a pause, the first read does not rely on what was known before."""
        assert self.reads_at_once(self.a)
        # Nothing that was due in the meantime has happened yet.
        self.group.world.pause(self.group.machines["a"].running.process)
        self.group.ticks(TIMEOUT)
        assert not self.reads_at_once(self.a)

    def test_a_machine_that_was_suspended(self) -> None:
        """The lease follows the clock that goes on then, not the one of the timers."""
        asleep = [0.0]
        policy = LeasePolicy(seconds=lambda: group.clock.seconds() + asleep[0])
        group = Group(leases=policy)
        a = group.first("a")
        group.join("b")
        group.ticks(10)
        assert self.reads_at_once(a)
        asleep[0] = 10.0
        assert not self.reads_at_once(a)

    def test_a_new_leader(self) -> None:
        """It has no lease before it has committed an entry, whoever answers it."""
        group = Group()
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

    def test_a_leader_that_hands_over(self) -> None:
        """It gives its lease up before it tells the next one to campaign."""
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

    def test_servers_of_an_earlier_version(self) -> None:
        """Their answers do not count, as they forget their leader when they restart."""
        self.earlier.add("b")
        assert self.reads_at_once(self.a)
        self.group.cut("a")
        self.ticks_of_lease()
        self.group.heal()
        self.earlier |= {"b", "c"}
        self.group.ticks(10)
        assert not self.reads_at_once(self.a)

    def test_a_follower_asks_for_what_the_leader_knows(self) -> None:
        """A leader of an earlier version is asked to make sure of a majority."""
        read = self.b.read_barrier(ReadConfirmation.LEASE)
        self.group.turn()
        self.successResultOf(read)
        assert (
            self.group.sent_by("b", ReadIndex)[-1].assurance is ReadConfirmation.LEASE
        )
        self.earlier.add("a")
        read = self.b.read_barrier(ReadConfirmation.LEASE)
        self.group.turn()
        self.successResultOf(read)
        assert (
            self.group.sent_by("b", ReadIndex)[-1].assurance
            is ReadConfirmation.MAJORITY
        )


@pytest.mark.parametrize("drift", [-0.1, float("inf"), float("nan")])
def test_a_policy_that_makes_no_sense(drift: float) -> None:
    """It is refused."""
    with pytest.raises(ValueError, match="drift"):
        LeasePolicy(drift)


def test_followers_that_write_for_a_long_time() -> None:
    """They answer heartbeats all the same, so that the leader and its lease remain."""
    group = Group()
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

"""What a server reports about itself and its cluster."""

from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.spelling import NATIVE
from hraftd.interfaces import ReadConfirmation, ReadIndex
from hraftd.raft.configuration import Suffrage
from hraftd.server.advice import advise
from hraftd.server.monitoring.stats import BOUNDS, Durations
from hraftd.server.problems import Removed
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from tests.tools.servers import ServerGroup, member, set_command

if TYPE_CHECKING:
    from hraftd.server.monitoring.status import MemberStatus, Status


class StatusTests(SynchronousTestCase):
    """Two voters and a member without a vote; a leads."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.a, self.b = self.group.first("a"), self.group.join("b")
        self.n = self.group.start("n")
        self.a.add_server(evolve(member("n"), suffrage=Suffrage.NONVOTER))
        self.group.ticks(5)

    def member_of(self, status: Status, server_id: str) -> MemberStatus:
        (found,) = [one for one in status.members if one.server.id == server_id]
        return found

    def test_leader_reports_each_members_progress_and_last_contact(self) -> None:
        status = self.a.status()
        assert (status.server_id, status.role) == ("a", "leader")
        assert status.cluster_id == self.a.cluster_id
        assert status.leader == member("a")
        assert status.last_contact == 0.0
        assert [one.server for one in status.members] == list(
            status.configuration.servers
        )
        roles = [one.role for one in status.members]
        assert roles == ["leader", "follower", "nonvoter"]
        assert [one.linked for one in status.members] == [None, True, True]
        assert [one.match_index for one in status.members] == [
            status.last_log_index
        ] * 3

    def test_time_since_last_contact_grows_while_a_member_is_silent(self) -> None:
        last = self.a.status().last_log_index
        self.group.cut("n")
        self.group.ticks(40)
        answer = self.a.propose(set_command("k", "v"))
        self.group.ticks(4)
        self.successResultOf(answer)
        gone = self.member_of(self.a.status(), "n")
        there = self.member_of(self.a.status(), "b")
        assert gone.last_contact is not None
        assert there.last_contact is not None
        assert 40 * TICK <= gone.last_contact <= 50 * TICK
        assert there.last_contact <= 5 * TICK
        assert (gone.linked, there.linked) == (False, True)
        assert (gone.match_index, there.match_index) == (last, last + 1)
        assert self.a.status().last_contact == 0.0

    def test_follower_reports_its_leader_its_last_contact_and_its_connections(
        self,
    ) -> None:
        self.group.cut("a")
        self.group.ticks(10)
        status = self.b.status()
        assert status.role == "follower"
        assert status.leader == member("a")
        assert status.last_contact is not None
        assert 10 * TICK <= status.last_contact <= 15 * TICK
        roles = [one.role for one in status.members]
        assert roles == ["leader", "follower", "nonvoter"]
        assert [one.linked for one in status.members] == [False, None, True]
        assert [one.match_index for one in status.members] == [None] * 3
        assert [one.last_contact for one in status.members] == [None] * 3

    def test_server_without_a_leader_reports_that_it_is_campaigning(self) -> None:
        self.group.cut("a")
        self.group.until(lambda: self.b.status().role == "pre-candidate")
        status = self.b.status()
        assert status.leader is None
        assert self.member_of(status, "a").role == "follower"
        assert self.n.status().role == "nonvoter"
        self.group.ticks(100)
        assert self.a.status().role in ("follower", "pre-candidate")
        assert self.n.status().role == "nonvoter"

    def test_new_leader_counts_a_member_as_healthy_only_after_hearing_from_it(
        self,
    ) -> None:
        """If a voter dies just before an election, the leader never counts it."""
        self.group.join("c")
        self.group.kill("c")
        self.a.transfer_leadership("b")
        self.group.until(lambda: self.b.status().role == "leader")
        while (tolerated := self.b.status().failures_tolerated) is None:
            self.group.ticks(1)
        assert tolerated == 0

    def test_listeners_are_notified_of_each_role_change(self) -> None:
        """They see the new role when they are called."""
        seen: list[tuple[str, str | None]] = []

        def tell() -> None:
            status = self.b.status()
            seen.append((status.role, status.leader and status.leader.id))

        self.b.on_change(tell)
        self.group.ticks(5)
        assert seen == []
        self.a.transfer_leadership("b")
        self.group.until(lambda: self.b.status().role == "leader")
        assert seen[0] == ("candidate", None)
        assert seen[-1] == ("leader", "b")


@pytest.mark.parametrize(
    ("seconds", "bound"),
    [(0.0, 0.0001), (0.0001, 0.0001), (0.00011, 0.00025), (10.0, 10.0), (10.1, inf)],
)
def test_duration_is_recorded_in_the_right_histogram_bucket(
    seconds: float, bound: float
) -> None:
    """A bucket holds durations up to its bound, like Prometheus' ``le``."""
    durations = Durations()
    durations.record(seconds)
    cumulated = durations.cumulated()
    assert next(n for n, count in cumulated if count) == bound
    assert durations.total == seconds


def test_histogram_buckets_are_cumulative() -> None:
    """Each bucket includes the earlier ones, and the last counts everything."""
    durations = Durations()
    for bound in (*BOUNDS, 11.0):
        durations.record(bound)
    counts = [count for _, count in durations.cumulated()]
    assert counts == list(range(1, len(BOUNDS) + 2))
    bounds = [bound for bound, _ in durations.cumulated()]
    assert all(one < other for one, other in pairwise(bounds))


class StatisticsTests(SynchronousTestCase):
    """The statistics and backlog of running servers."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.server = self.group.first("node0")
        self.disk = self.group.disk("node0")

    def test_elections_started_and_won_and_leaders_seen_are_counted(self) -> None:
        counts = self.server.counts
        assert (counts.elections_started, counts.elections_won) == (1, 1)
        assert counts.leader_changes == 1
        follower = self.group.join("node1")
        assert follower.counts.elections_started == 0
        assert follower.counts.leader_changes == 1
        moved = self.server.transfer_leadership("node1")
        self.group.until(lambda: bool(moved.called))
        assert follower.counts.elections_won == 1
        self.group.until(lambda: self.server.status().leader == member("node1"))
        assert (counts.elections_won, counts.leader_changes) == (1, 2)

    def test_sync_time_is_measured_per_batch_from_submission_to_completion(
        self,
    ) -> None:
        sync, before = self.server.counts.sync, self.server.counts.entries_synced
        times = sum(sync.counts)
        self.disk.hold()
        for key in "abc":
            self.server.propose(set_command(key, "1")).addErrback(lambda _: None)
        self.group.turn()
        self.group.ticks(12)
        assert self.server.backlog().save_seconds == pytest.approx(0.3)
        assert sum(sync.counts) == times
        total = sync.total
        self.disk.release()
        assert self.server.backlog().save_seconds == 0.0
        assert sync.total - total == pytest.approx(0.3)
        # All entries from one turn are in one batch.
        assert sum(sync.counts) == times + 1
        assert self.server.counts.entries_synced == before + 3

    def test_backlog_counts_unsynced_entries_and_pending_proposals(self) -> None:
        idle = self.server.backlog()
        assert (idle.proposals, idle.unsynced_entries, idle.unsynced_bytes) == (0, 0, 0)
        self.disk.hold()
        command = set_command("key", "value" * 100)
        written = [self.server.propose(command) for _ in range(3)]
        self.group.turn()
        backlog = self.server.backlog()
        assert (backlog.proposals, backlog.proposal_bytes) == (3, 3 * len(command))
        assert backlog.unsynced_entries == 3
        assert backlog.unsynced_bytes >= 3 * len(command)
        self.disk.release()
        for one in written:
            self.successResultOf(one)
        assert self.server.backlog() == idle

    def test_backlog_counts_waiting_reads(self) -> None:
        """The leader waits for a majority, and a follower waits for the leader."""
        follower = self.group.join("node1")
        assert follower.backlog().reads == 0
        self.group.holds = lambda message: isinstance(message.request, ReadIndex)
        barriers = [follower.read_barrier(ReadConfirmation.MAJORITY) for _ in range(3)]
        self.group.turn()
        assert follower.backlog().reads == 3
        self.group.holds = lambda _: False
        self.group.deliver()
        self.group.ticks(8)
        for barrier in barriers:
            self.successResultOf(barrier)
        assert follower.backlog().reads == 0

    def test_metrics_count_applied_entries_and_apply_batches(self) -> None:
        before = self.server.counts.entries_applied
        times = sum(self.server.counts.apply.counts)
        for key in "abcde":
            self.server.propose(set_command(key, "1"))
        self.group.turn()
        assert self.server.counts.entries_applied == before + 5
        assert sum(self.server.counts.apply.counts) == times + 1
        self.group.ticks(10)
        assert sum(self.server.counts.apply.counts) == times + 1

    def test_backlog_can_be_read_while_a_snapshot_is_being_installed(self) -> None:
        group = ServerGroup(policy=SnapshotPolicy(trailing_entries=0, trailing_bytes=0))
        leader = group.first("node0")
        for number in range(50):
            leader.propose(set_command(f"key{number}", "1"))
        group.turn()
        taken = leader.take_snapshot()
        group.until(lambda: bool(taken.called))
        disk = group.disk("node1")
        follower = group.start("node1")
        leader.add_server(member("node1")).addErrback(lambda _: None)
        disk.hold()
        installing = False
        for _ in range(400):
            group.ticks(1)
            status, backlog = follower.status(), follower.backlog()
            installing |= status.snapshot_index > status.last_applied
            assert backlog.unsynced_entries >= 0
            if disk.waits():
                disk.finish()
            if follower.counts.snapshots_restored:
                break
        assert installing
        assert follower.counts.snapshots_restored == 1
        assert follower.snapshots_taken == 0


def test_removed_server_is_told_to_join_another_member_with_a_known_address() -> None:
    members = member("me"), evolve(member("a"), http=""), member("b")
    assert member("b").http in advise(Removed("me", members), NATIVE)
    assert "ADDRESS" in advise(Removed("me", members[:2]), NATIVE)

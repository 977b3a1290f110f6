"""Snapshots that free space, and snapshots that do not fit on the disk."""

from math import inf
from types import SimpleNamespace

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.tuning import Tuning
from hraftd.errors import DiskStalled, SnapshotImpossible
from hraftd.interfaces import InsufficientSpace
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set, Timestamped
from hraftd.raft.messages import InstallSnapshot, Piece
from hraftd.server.capabilities import StorageCapabilities
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from tests.tools.servers import ServerGroup

#: More ticks than a snapshot waits for further deletes, or for another attempt.
A_WHILE = 200

VALUE_BYTES = 10_000


@pytest.mark.parametrize("name", ["room_to_take", "room_to_receive"])
def test_storage_may_have_either_measurement_without_the_other(name: str) -> None:
    found = StorageCapabilities.of(SimpleNamespace(**{name: succeed}))
    assert getattr(found, name) is succeed
    assert {found.room_to_take, found.room_to_receive} == {succeed, None}


class SpaceTestCase(SynchronousTestCase):
    """Servers whose limits are scaled down to a few values; a leads."""

    names = "a"
    policy = SnapshotPolicy()

    def setUp(self) -> None:
        tuning = Tuning(
            least_shrinkage_bytes=4 * VALUE_BYTES,
            unmeasured_bytes=VALUE_BYTES,
            least_gain_bytes=VALUE_BYTES,
            small_snapshot_bytes=VALUE_BYTES,
        )
        self.group = ServerGroup(
            policy=self.policy, chunk_bytes=VALUE_BYTES, tuning=tuning
        )
        self.a = self.group.first("a")
        for name in self.names[1:]:
            self.group.join(name)
        self.a.admission.allowed_when_full = lambda _: True
        self.events = self.enterContext(capturedLogs())

    def measure_with(self, name: str, **methods) -> None:
        """Make a server behave as if its storage had these optional methods."""
        space = self.group.servers[name]._parts.snapshots.space
        space._storage = StorageCapabilities.of(SimpleNamespace(**methods))

    def run_command(self, command) -> None:
        answer = self.a.propose(encode_command(command))
        self.successResultOf(self.group.settled(answer))

    def load(self, count: int) -> None:
        for key in range(count):
            self.run_command(Set(((str(key), "x" * VALUE_BYTES),)))

    def delete(self, keys: range) -> None:
        for key in keys:
            self.run_command(Delete(str(key)))

    def take(self):
        return self.group.settled(self.a.take_snapshot())

    def snapshots_after_a_while(self) -> int:
        before = self.a.snapshots_taken
        self.group.ticks(A_WHILE)
        return self.a.snapshots_taken - before

    def storage(self, name: str):
        return self.group.machines[name].running.storage

    def logged(self, text: str) -> int:
        return sum(text in formatEvent(event) for event in self.events)

    def assert_no_log_is_left(self) -> None:
        assert self.group.disk("a").platter.load().entries == ()


class ShrinkingTests(SpaceTestCase):
    @pytest.mark.medium
    def test_snapshot_follows_without_further_writes_once_the_data_has_halved(
        self,
    ) -> None:
        for has_snapshot in (False, True):
            self.load(20)
            if has_snapshot:
                self.take()
            self.delete(range(9))
            assert self.snapshots_after_a_while() == 0
            self.delete(range(9, 11))
            assert self.snapshots_after_a_while() == 1
            assert self.snapshots_after_a_while() == 0
        self.assert_no_log_is_left()

    def test_requested_snapshot_of_halved_data_keeps_no_trailing_entries(self) -> None:
        self.load(20)
        self.delete(range(20))
        self.take()
        self.assert_no_log_is_left()

    def test_expiry_counts_like_a_delete(self) -> None:
        pairs = tuple((str(key), "x" * VALUE_BYTES) for key in range(20))
        self.run_command(Timestamped(0, Set(pairs, ttl=1000)))
        self.group.until(lambda: not len(self.group.stores["a"]))
        assert self.snapshots_after_a_while() == 1

    def test_data_that_halved_before_a_restart_is_noticed(self) -> None:
        self.load(20)
        self.delete(range(20))
        self.group.kill("a")
        self.a = self.group.start("a")
        assert self.snapshots_after_a_while() == 1

    @pytest.mark.medium
    def test_small_stores_and_churn_cause_no_snapshot(self) -> None:
        self.load(3)
        self.delete(range(3))
        self.group.ticks(A_WHILE)
        for _ in range(3):
            self.load(20)
            self.group.ticks(A_WHILE // 4)
            self.delete(range(20))
            self.group.ticks(A_WHILE // 4)
        assert self.a.snapshots_taken == 0


class FullDiskTests(SpaceTestCase):
    def test_deleting_keys_frees_a_full_disk_once_the_snapshot_fits(self) -> None:
        self.load(20)
        self.take()
        self.a.health.free_disk_bytes = 16 * VALUE_BYTES
        self.a.health.record_disk_room(inf, inf, "buy a disk", can_shrink=False)
        self.delete(range(2))
        assert self.snapshots_after_a_while() == 0
        self.delete(range(2, 5))
        assert self.snapshots_after_a_while() == 1
        assert self.logged("cannot take a snapshot") == self.logged("buy a disk") == 1
        self.assert_no_log_is_left()

    def test_overwrites_cause_a_snapshot_only_when_it_frees_enough(self) -> None:
        self.load(20)
        self.a.health.free_disk_bytes = 64 * VALUE_BYTES
        self.take()
        self.load(2)
        assert self.snapshots_after_a_while() == 0
        self.load(3)
        assert self.snapshots_after_a_while() == 1


class CrowdedDiskTests(SpaceTestCase):
    """The disk is not full yet, but the log is using up the room for a snapshot."""

    def snapshots_with_room_for(self, values: int) -> int:
        before = self.a.snapshots_taken
        self.a.health.record_disk_room(values * VALUE_BYTES, inf, "enlarge it")
        self.group.turn()
        return self.a.snapshots_taken - before

    def test_garbage_is_freed_once_it_has_taken_half_of_the_spare_room(self) -> None:
        self.load(10)
        self.load(5)
        assert self.snapshots_with_room_for(10 + 6) == 0
        assert self.snapshots_with_room_for(10 + 4) == 1
        self.assert_no_log_is_left()

    def test_snapshot_must_free_a_minimum_and_a_share_of_its_own_size(self) -> None:
        self.run_command(Delete("absent"))
        assert self.snapshots_with_room_for(0) == 0
        self.load(40)
        self.take()
        self.load(2)
        assert self.snapshots_with_room_for(40) == 0
        self.load(1)
        assert self.snapshots_with_room_for(40) == 1

    def test_garbage_is_freed_for_new_data_unless_that_fits_twice(self) -> None:
        self.load(5)
        self.load(5)
        room = 20 * VALUE_BYTES
        self.measure_with("a", room_to_take=lambda _: succeed(room))
        for size, snapshots in [(room // 2, 0), (room // 2 + 1, 1)]:
            answer = self.group.settled(self.a.disk_room_for(size))
            assert self.successResultOf(answer) == room
            assert self.a.snapshots_taken == snapshots
        self.assert_no_log_is_left()


class OwnSnapshotTests(SpaceTestCase):
    policy = SnapshotPolicy(threshold_entries=20)

    def test_snapshot_is_postponed_until_it_fits(self) -> None:
        self.measure_with("a", room_to_take=lambda _: succeed(5 * VALUE_BYTES))
        self.load(20)
        assert self.snapshots_after_a_while() == 0
        refusal = self.failureResultOf(self.take(), SnapshotImpossible)
        assert "needs 0.2 MB, but the disk has only 0.1 MB" in str(refusal.value)
        assert self.logged("cannot take a snapshot") == 1
        self.measure_with("a", room_to_take=succeed)
        assert self.snapshots_after_a_while() == 1

    def test_small_snapshot_does_not_wait_for_a_measurement(self) -> None:
        self.measure_with("a", room_to_take=lambda _: Deferred())
        self.successResultOf(self.take())
        self.load(2)
        self.assertNoResult(self.take())

    @pytest.mark.medium
    def test_backoff_grows_with_the_failed_attempt_within_limits(self) -> None:
        for attempt_seconds, backoff_seconds in [(0, 2), (1, 10), (8, 60)]:
            self.setUp()
            measured = Deferred()
            self.measure_with("a", room_to_take=lambda _, answer=measured: answer)
            self.load(20)
            self.group.ticks(round(attempt_seconds / TICK))
            measured.errback(SnapshotImpossible("there is no room"))
            self.measure_with("a", room_to_take=succeed)
            self.group.ticks(round((backoff_seconds - 1) / TICK))
            assert self.a.snapshots_taken == 0
            self.group.until(lambda: self.a.snapshots_taken, ticks=round(2 / TICK))

    def test_disk_that_fills_up_during_a_snapshot_stops_nothing(self) -> None:
        attempts = []

        def write_piece(piece):
            attempts.append(piece)
            return fail(InsufficientSpace())

        self.storage("a").write_piece = write_piece
        self.load(30)
        assert len(attempts) == 1
        assert self.snapshots_after_a_while() == 0
        assert self.logged("cannot take a snapshot: the disk has filled up") == 1
        assert self.group.failures == []


class ReceivedSnapshotTests(SpaceTestCase):
    names = "abc"
    policy = SnapshotPolicy(trailing_entries=0)

    @pytest.mark.medium
    def test_follower_refuses_a_snapshot_until_a_smaller_one_fits(self) -> None:
        self.measure_with("c", room_to_receive=lambda _: succeed(15 * VALUE_BYTES))
        self.group.cut("c")
        self.load(20)
        self.group.ticks(25)
        self.take()
        self.group.heal()
        self.group.ticks(A_WHILE)
        status = self.group.servers["c"].status
        assert status().snapshot_index == 0
        assert self.logged("cannot receive a snapshot") == 1
        [slow] = self.a.status().slow
        assert "has no room for the leader's snapshot" in slow.message
        # The refused transfer does not keep the leader from taking another snapshot.
        self.delete(range(6))
        snapshot = self.successResultOf(self.take())
        self.group.until(lambda: status().last_applied == snapshot.last_index)
        assert self.group.failures == []

    def test_follower_needs_no_room_for_a_snapshot_whose_entries_it_has(self) -> None:
        self.measure_with("c", room_to_receive=lambda _: succeed(0))
        self.load(2)
        self.group.tell()
        known, c = self.successResultOf(self.take()), self.group.servers["c"]
        request = InstallSnapshot(
            known.last_term, "a", known, Piece(0, b"x"), done=False
        )
        self.successResultOf(self.group.settled(c.handle(request)))
        later = evolve(known, last_index=known.last_index + 1)
        self.failureResultOf(c.handle(evolve(request, snapshot=later)), DiskStalled)

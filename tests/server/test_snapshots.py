"""Snapshots of a running server: taken, sent, installed, and restored (Raft 7)."""

from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.tuning import Tuning
from hraftd.errors import SnapshotImpossible, Stopped
from hraftd.interfaces import StorageError
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.messages import Entry, HardState, InstallSnapshot, Piece, RequestVote
from hraftd.raft.outbox import MAX_COMMITTED
from hraftd.raft.ready import Timing
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.server.journal import Journal
from tests.tools.servers import ServerGroup, member

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from hraftd.raft.messages import Snapshot

#: Snapshots are taken only when a test asks for one, and keep no trailing entries.
ON_DEMAND = SnapshotPolicy(1 << 30, 1 << 40, 0, 0)


class SnapshotsTestCase(SynchronousTestCase):
    """A group of servers that keep journals; a leads."""

    #: The settings of every server.
    policy = ON_DEMAND
    timing = Timing()
    tuning = Tuning(small_snapshot_bytes=0, keep_up_bytes=100)
    names: Sequence[str] = "abc"

    def setUp(self) -> None:
        self.group = ServerGroup(
            policy=self.policy,
            timing=self.timing,
            make_store=Journal,
            tuning=self.tuning,
        )
        self.a = self.group.first("a")
        for server_id in self.names[1:]:
            self.group.join(server_id)
        self.group.ticks(5)
        self.disk = self.group.disk("a")

    @property
    def journal(self) -> Journal:
        return self.group.stores["a"]

    def write(self, count: int = 1) -> int:
        index = 0
        for _ in range(count):
            command = b"command %d" % self.a.status().last_log_index
            answer = self.group.settled(self.a.propose(command))
            index = self.successResultOf(answer).index
        self.group.tell()
        return index

    def propose(self, size: int) -> None:
        answer = self.a.propose(bytes(size))
        self.group.ticks(2)
        self.successResultOf(answer)

    def take(self, server_id: str = "a") -> Snapshot:
        taken = self.group.servers[server_id].take_snapshot()
        return self.successResultOf(self.group.settled(taken))

    def catch_up(self, ticks: int = 400) -> None:
        """Tick until all servers have applied the same entries; compare the states."""
        servers = self.group.servers.values()

        def is_caught_up() -> bool:
            last = {server.status().last_applied for server in servers}
            return last == {self.group.leader().status().last_log_index}

        self.group.until(is_caught_up, ticks)
        journal = self.group.stores[self.group.leader().server_id].applied
        for server_id, store in self.group.stores.items():
            assert store.applied == journal, server_id
        indexes = [index for index, _ in journal]
        assert indexes == sorted(set(indexes))


class SingleServerTestCase(SnapshotsTestCase):
    """A cluster of one."""

    names = "a"


class EntryThresholdTests(SingleServerTestCase):
    """A snapshot is due after a number of entries."""

    policy = SnapshotPolicy(10, 1 << 40, 3, 1 << 40)

    def test_snapshot_is_taken_whenever_the_entry_threshold_is_reached(self) -> None:
        status = self.a.status()
        self.write(9 - status.last_applied)
        self.group.ticks(5)
        assert self.a.status().snapshot_index == 0
        self.write()
        self.group.ticks(5)
        assert self.a.status().snapshot_index == 10
        assert self.a.status().snapshot_bytes > 0
        self.write(9)
        self.group.ticks(5)
        assert self.a.status().snapshot_index == 10
        self.write()
        self.group.ticks(5)
        assert self.a.status().snapshot_index == 20
        assert [one.last_index for one in self.disk.compacted] == [10, 20]

    def test_snapshot_has_the_term_configuration_and_state_of_its_last_entry(
        self,
    ) -> None:
        self.write(12)
        self.group.ticks(5)
        snapshot = self.disk.compacted[0]
        assert snapshot.last_term == self.a.status().term
        assert snapshot.configuration == Configuration((member("a"),))
        pieces = list(self.disk.load().pieces)
        assert sum(map(len, pieces)) == snapshot.size
        assert pieces[0] == b"journal"
        assert len(pieces) == 1 + sum(
            index <= snapshot.last_index for index, _ in self.journal.applied
        )
        assert self.journal.being_read == 0

    def test_no_second_snapshot_starts_while_one_is_being_taken(self) -> None:
        self.disk.hold("snapshot")
        self.write(40)
        assert self.journal.being_read == 1
        self.disk.release()
        self.group.ticks(10)
        # Enough entries arrived in the meantime for another snapshot.
        assert [one.last_index for one in self.disk.compacted] == [
            10,
            self.a.status().last_applied,
        ]

    def test_snapshot_on_a_full_disk_is_taken_only_if_it_fits(self) -> None:
        """It keeps no trailing entries."""
        self.a.health.free_disk_bytes, self.a.admission.allowed_when_full = (
            100,
            lambda _: True,
        )
        self.write(20)
        self.group.ticks(5)
        assert self.disk.compacted == []
        taken = self.a.take_snapshot()
        self.group.ticks(5)
        assert "has only" in str(self.failureResultOf(taken, SnapshotImpossible).value)
        self.a.health.free_disk_bytes = 10_000
        assert self.take().last_index + 1 == self.a.status().first_log_index


class ByteThresholdTests(SingleServerTestCase):
    """A snapshot is due after a number of bytes."""

    policy = SnapshotPolicy(1 << 30, 10_000, 1 << 30, 5_000, expansion_factor=0)

    def test_snapshot_is_taken_whenever_the_byte_threshold_is_reached(self) -> None:
        for _ in range(9):
            self.propose(1000)
        assert self.disk.compacted == []
        self.propose(1000)
        assert len(self.disk.compacted) == 1
        for _ in range(9):
            self.propose(1000)
        assert len(self.disk.compacted) == 1
        self.propose(1000)
        assert len(self.disk.compacted) == 2


class LargeStateTests(SingleServerTestCase):
    """A large state is not written again for a few changes."""

    policy = SnapshotPolicy(10, 1 << 40, 3, 1 << 40, expansion_factor=2.0)

    def test_next_snapshot_waits_until_the_log_is_twice_the_size_of_the_state(
        self,
    ) -> None:
        self.write(9 - self.a.status().last_applied)
        self.propose(20_000)
        (first,) = self.disk.compacted
        assert 20_000 < first.size < 20_200
        self.write(50)
        self.propose(25_000)
        self.group.ticks(5)
        assert self.disk.compacted == [first]
        self.write(5)
        self.group.ticks(5)
        assert len(self.disk.compacted) == 2


class OnDemandTests(SingleServerTestCase):
    """A snapshot is taken on request."""

    def test_snapshot_holds_all_applied_entries_and_replaces_the_log(self) -> None:
        last = self.write(5)
        taken = self.a.take_snapshot()
        self.assertNoResult(taken)
        self.group.turn()
        snapshot = self.successResultOf(taken)
        assert snapshot.last_index == last
        status = self.a.status()
        assert status.snapshot_index == last
        assert status.snapshot_bytes == snapshot.size
        assert status.first_log_index == last + 1
        assert self.disk.load().entries == ()

    def test_latest_snapshot_is_reused_if_no_newer_entries_were_applied(self) -> None:
        self.write()
        first = self.take()
        assert self.successResultOf(self.a.take_snapshot()) is first
        assert len(self.disk.compacted) == 1
        self.write()
        assert self.take().last_index == first.last_index + 1

    def test_snapshot_cannot_be_taken_before_any_entry_is_applied(self) -> None:
        fresh = self.group.start("x")
        self.failureResultOf(fresh.take_snapshot(), SnapshotImpossible)

    def test_concurrent_requests_share_one_snapshot(self) -> None:
        self.write(3)
        self.disk.hold("snapshot")
        first = self.a.take_snapshot()
        second = self.a.take_snapshot()
        assert self.journal.being_read == 1
        self.disk.release()
        self.group.turn()
        assert self.successResultOf(first) is self.successResultOf(second)
        assert len(self.disk.compacted) == 1

    def test_cancelling_one_snapshot_request_does_not_affect_the_others(self) -> None:
        self.write(3)
        first, second = self.a.take_snapshot(), self.a.take_snapshot()
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.group.turn()
        self.successResultOf(second)
        assert self.group.failures == []

    def test_snapshot_excludes_entries_applied_while_it_is_written(self) -> None:
        """Those entries stay in the log."""
        last = self.write(5)
        self.disk.hold("snapshot")
        taken = self.a.take_snapshot()
        self.write(5)
        while self.disk.waits("snapshot"):
            self.disk.finish("snapshot")
        snapshot = self.successResultOf(taken)
        assert snapshot.last_index == last
        stored = self.disk.load()
        assert len(list(stored.pieces)) == 1 + 5
        assert [entry.index for entry in stored.entries] == list(
            range(last + 1, last + 6)
        )

    def test_reactor_runs_between_chunks_however_fast_the_disk_is(self) -> None:
        self.write(5)
        beats: list[int] = []
        seen: list[int] = []

        def beat() -> None:
            beats.append(len(beats))
            if len(beats) < 100:
                self.group.clock.callLater(0, beat)

        storage = self.group.machines["a"].running.storage
        write = storage.write_piece

        def write_piece(piece: Piece) -> Deferred[bytes]:
            seen.append(len(beats))
            return write(piece)

        storage.write_piece = write_piece
        taken = self.a.take_snapshot()
        beat()
        self.group.turn()
        self.successResultOf(taken)
        assert len(seen) == 6
        assert sorted(set(seen)) == seen

    def test_stopping_aborts_the_snapshot_and_fails_pending_snapshot_requests(
        self,
    ) -> None:
        self.write(3)
        self.disk.hold("snapshot")
        taken = self.a.take_snapshot()
        self.group.turn()
        self.group.settled(self.a.stopService())
        failure = self.failureResultOf(taken, SnapshotImpossible)
        assert "stopping" in str(failure.value)
        assert self.journal.being_read == 0
        self.failureResultOf(self.a.take_snapshot(), Stopped)
        assert self.group.failures == []
        assert not self.disk.platter.is_loaded

    def test_stopping_between_chunks_closes_the_state_machines_iterator(self) -> None:
        self.write(3)
        taken = self.a.take_snapshot()
        assert self.journal.being_read == 1
        self.group.settled(self.a.stopService())
        self.failureResultOf(taken, SnapshotImpossible)
        assert self.journal.being_read == 0
        assert self.group.machines["a"].running.clock.getDelayedCalls() == []
        assert self.group.failures == []

    def test_several_chunks_are_written_at_a_time_if_the_log_grows_quickly(
        self,
    ) -> None:
        self.write(20)
        self.disk.hold("snapshot")
        taken = self.a.take_snapshot()
        self.group.turn()
        assert self.disk.waits("snapshot") == 1
        self.propose(1000)
        self.disk.finish("snapshot")
        self.group.turn()
        assert self.disk.waits("snapshot") > 1
        while self.disk.waits("snapshot"):
            self.disk.finish("snapshot")
        assert self.successResultOf(taken).last_index == self.a.status().snapshot_index
        # Chunks that are still pending when the server stops do no harm.
        self.propose(1000)
        taken = self.a.take_snapshot()
        self.propose(1000)
        self.disk.finish("snapshot")
        self.group.turn()
        assert self.disk.waits("snapshot") > 1
        self.group.settled(self.a.stopService())
        while self.disk.waits("snapshot"):
            self.disk.finish("snapshot")
        self.failureResultOf(taken, SnapshotImpossible)
        assert self.group.failures == []

    def test_disk_error_during_a_snapshot_stops_the_server_and_is_reported_once(
        self,
    ) -> None:
        """The error may affect one chunk or the snapshot as a whole."""
        for pieces in (0, 2):
            self.setUp()
            self.write(3)
            taken = self.take_until(pieces)
            self.disk.finish("snapshot", StorageError("the disk is full"))
            self.failureResultOf(taken, SnapshotImpossible)
            assert self.group.failures == ["the disk is full"]
            self.failureResultOf(self.a.propose(b"x"), Stopped)
            assert self.journal.being_read == 0
            self.group.ticks(50)
            assert self.group.failures == ["the disk is full"]

    def take_until(self, pieces: int) -> Deferred[Snapshot]:
        """Start a snapshot, write ``pieces`` of its chunks, and hold the next one."""
        self.disk.hold("snapshot")
        taken = self.group.settled(self.a.take_snapshot())
        for _ in range(pieces):
            self.disk.finish("snapshot")
        return taken

    def test_failed_snapshot_is_reported_to_its_caller_before_the_server_stops(
        self,
    ) -> None:
        self.write(3)
        taken = self.take_until(4)
        failed_before: list[str] = []
        taken.addErrback(lambda _: failed_before.extend(self.group.failures))
        self.disk.finish("snapshot", StorageError("the disk is full"))
        self.successResultOf(taken)
        assert failed_before == []
        assert self.group.failures == ["the disk is full"]

    def test_state_machine_error_during_a_snapshot_stops_the_server(self) -> None:
        """Without snapshots, its disk would fill up."""
        self.write(3)
        self.patch(self.journal, "snapshot", one_piece_and_no_more)
        taken = self.a.take_snapshot()
        self.group.turn()
        self.failureResultOf(taken, SnapshotImpossible)
        assert self.group.failures == ["no state"]


def one_piece_and_no_more() -> Generator[bytes]:
    yield b"journal"
    raise RuntimeError("no state")


class RestartTests(SingleServerTestCase):
    policy = SnapshotPolicy(10, 1 << 40, 3, 1 << 40)

    def test_restart_restores_the_same_state_and_configuration(self) -> None:
        """Each entry is applied once, and the server keeps working."""
        self.write(25)
        self.group.ticks(5)
        before, journal = self.a.status(), list(self.journal.applied)
        assert before.snapshot_index == 20
        self.group.settled(self.a.stopService())
        again = self.group.start("a")
        status = again.status()
        assert status.snapshot_index == status.last_applied == 20
        assert status.snapshot_bytes == before.snapshot_bytes
        assert status.first_log_index == before.first_log_index
        assert status.configuration == before.configuration
        self.group.until(lambda: again.status().role == "leader")
        self.group.ticks(2)
        assert self.group.stores["a"].applied == journal
        self.a = again
        self.write(10)
        assert self.group.stores["a"].applied[: len(journal)] == journal
        assert again.status().snapshot_index == 30

    @pytest.mark.medium
    def test_snapshot_is_taken_only_after_the_whole_log_is_replayed(self) -> None:
        group = ServerGroup(policy=self.policy, make_store=Journal)
        log = [Entry(index, 1, b"%d" % index) for index in range(2, 3 * MAX_COMMITTED)]
        first = Entry(1, 1, Configuration((member("a"),)))
        disk = group.disk("a")
        disk.load()
        disk.platter.save(HardState(1), [first, *log], "a cluster")
        again = group.start("a")
        group.until(lambda: again.status().snapshot_index > 0)
        assert [one.last_index for one in disk.compacted] == [log[-1].index + 1]

    def test_unreadable_snapshot_is_an_error_at_startup(self) -> None:
        self.write(3)
        self.take()
        self.group.settled(self.a.stopService())
        journal = Journal()
        journal.refused = b"journal"
        self.group.cluster.make_store = lambda: journal
        with pytest.raises(StorageError, match="newer hraftd"):
            self.group.start("a")
        assert journal.applied == []


class BehindTestCase(SnapshotsTestCase):
    def leave_behind(self, server_id: str = "c", count: int = 10) -> Snapshot:
        """Disconnect a server, and compact the entries that it misses."""
        self.group.cut(server_id)
        self.write(count)
        self.group.ticks(25)
        return self.take()

    def hold_pieces(self) -> None:
        """Hold the leader's chunks in transit until the test delivers them."""
        self.group.holds = lambda message: isinstance(message.request, InstallSnapshot)

    def release_pieces(self) -> None:
        self.group.holds = lambda _: False
        self.group.deliver()

    def pieces_sent(self) -> list[InstallSnapshot]:
        return self.group.sent_by("a", InstallSnapshot)

    def let_c_install_but_not_save(self) -> Snapshot:
        """Deliver the whole snapshot to c, but hold its last write to disk."""
        snapshot = self.leave_behind()
        disk, c = self.group.disk("c"), self.group.servers["c"]
        self.group.heal()
        disk.hold()
        for _ in range(100):
            self.group.ticks(1)
            if c.status().snapshot_index:
                break
            if disk.waits():
                disk.finish()
        assert c.status().snapshot_index == snapshot.last_index
        assert c.status().last_applied < snapshot.last_index
        return snapshot


class FollowerTests(BehindTestCase):
    """A follower that is too far behind is sent a snapshot; see ``snapshots.txt``."""

    def test_returning_follower_gets_the_snapshot_and_later_entries(self) -> None:
        """Writes continue during the transfer."""
        snapshot = self.leave_behind()
        self.group.heal()
        for _ in range(20):
            self.write()
        self.catch_up()
        status = self.group.servers["c"].status()
        assert status.snapshot_index == snapshot.last_index
        assert self.group.disk("c").load().snapshot == snapshot
        # Each chunk is sent once.
        offsets = [request.piece.offset for request in self.pieces_sent()]
        assert offsets == sorted(set(offsets))
        assert self.group.failures == []

    def test_snapshot_chunks_are_sent_without_waiting_for_a_heartbeat(self) -> None:
        """A transfer takes as long as disks and links do, and no longer."""
        self.leave_behind()
        self.disk.hold("read")
        self.group.heal()
        self.group.until(lambda: self.disk.waits("read") == 1)
        self.disk.release()
        self.group.turn()
        assert self.pieces_sent()[-1].done
        assert self.group.stores["c"].applied == self.group.stores["a"].applied

    def test_entries_after_a_snapshot_are_applied_as_soon_as_it_is_restored(
        self,
    ) -> None:
        # Without room to preload the snapshot, the follower reads it from its disk.
        self.group.cluster.tuning = evolve(self.tuning, preload_bytes=0)
        disk, c = self.group.disk("c"), self.group.start("c")
        snapshot = self.leave_behind()
        disk.hold("read")
        self.group.heal()
        index = self.write()
        self.group.until(lambda: c.status().commit_index == index)
        assert c.status().last_applied < snapshot.last_index
        self.group.ticks(3)
        assert c.health.lag > 0
        disk.release()
        assert c.status().last_applied == index

    def test_state_from_a_snapshot_is_no_independent_evidence_in_comparisons(
        self,
    ) -> None:
        checks = self.group.servers["c"].replica_checks
        self.leave_behind()
        assert checks.is_independent
        self.group.heal()
        self.catch_up()
        assert not checks.is_independent

    def test_server_that_joined_through_a_snapshot_logs_its_removal(self) -> None:
        """It never applies the entry that added it."""
        self.group.start("d")
        self.group.holds = lambda message: message.receiver == "d"
        self.a.add_server(evolve(member("d"), suffrage=Suffrage.NONVOTER))
        self.group.until(lambda: self.a.configuration.get("d"))
        self.write()
        self.take()
        self.release_pieces()
        self.catch_up()
        with capturedLogs() as events:
            self.a.remove_server("d")
            self.group.ticks(5)
        assert any("d was removed from the" in formatEvent(it) for it in events)

    def test_installing_a_snapshot_resets_the_byte_count_that_triggers_the_next_one(
        self,
    ) -> None:
        c, disk = self.group.servers["c"], self.group.disk("c")
        self.group.settled(c.stopService())
        policy = SnapshotPolicy(1 << 30, 5_000, 0, 0, expansion_factor=0)
        self.group.cluster.policy = policy
        self.group.start("c")
        self.propose(4_000)
        self.leave_behind()
        self.group.heal()
        self.catch_up()
        self.propose(4_000)
        assert disk.compacted == []
        self.propose(1_000)
        assert len(disk.compacted) == 1

    def test_no_snapshot_is_taken_while_an_installed_one_is_being_saved(self) -> None:
        """Even a snapshot that is due is skipped, because the leader's replaces it."""
        disk = self.group.disk("c")
        disk.hold("snapshot")
        self.group.settled(self.group.servers["c"].stopService())
        self.group.cluster.policy = SnapshotPolicy(1 << 30, 500, 0, 0)
        self.group.start("c")
        self.write(20)
        self.group.ticks(5)
        assert disk.waits("snapshot")
        self.let_c_install_but_not_save()
        disk.release()
        self.group.ticks(3)
        assert self.group.failures == []
        disk.release()
        self.catch_up()

    def test_next_snapshot_begins_to_arrive_before_the_previous_one_is_saved(
        self,
    ) -> None:
        """The follower's disk is slow, and the leader changes."""
        first = self.leave_behind()
        self.write()
        second = self.take("b")
        self.group.holds = lambda message: (
            isinstance(message.request, InstallSnapshot) and message.request.done
        )
        self.group.heal()
        self.group.until(lambda: any(each.done for each in self.pieces_sent()))
        c, disk = self.group.servers["c"], self.group.disk("c")
        disk.hold()
        # The new term keeps the disk busy while the two snapshots arrive.
        term = self.a.status().term + 1
        c.handle(RequestVote(term, "b", 0, 0, leadership_transfer=True))
        self.group.turn()
        last = evolve(self.pieces_sent()[-1], term=term, leader_id="b")
        c.handle(last)
        chunk = Piece(0, next(self.group.stores["b"].snapshot()))
        c.handle(InstallSnapshot(term, "b", second, chunk, False))
        disk.release()
        self.group.ticks(3)
        assert self.group.failures == []
        assert c.status().last_applied == first.last_index
        self.release_pieces()
        self.group.until(self.group.has_leader)
        self.catch_up()

    def test_chunk_that_cannot_be_restored_stops_the_server(self) -> None:
        """The error is reported once."""
        self.leave_behind()
        self.group.stores["c"].refused = b"journal"
        before = list(self.group.stores["c"].applied)
        self.group.heal()
        self.group.ticks(20)
        assert self.group.failures == ["b'journal' is no piece"]
        assert self.group.stores["c"].applied == before
        self.failureResultOf(self.group.servers["c"].take_snapshot(), Stopped)
        self.group.ticks(50)
        assert len(self.group.failures) == 1
        self.write()


class PreloadTests(BehindTestCase):
    """A follower decodes the leader's snapshot while the chunks are arriving."""

    def start_transfer(self) -> Journal:
        """Let c receive the first chunks of a snapshot, and hold the others."""
        self.leave_behind()
        self.group.holds = lambda message: (
            isinstance(message.request, InstallSnapshot)
            and message.request.piece.offset > 50
        )
        self.group.heal()
        c = self.group.stores["c"]
        self.group.until(lambda: bool(c.restoring))
        self.group.ticks(2)
        return c

    def test_snapshot_is_restored_without_reading_it_back(self) -> None:
        self.group.disk("c").hold("read")
        c = self.start_transfer()
        assert c.applied == []
        self.release_pieces()
        self.catch_up()
        assert c.applied == self.journal.applied
        assert c.restoring == []

    def test_chunks_that_do_not_fit_into_the_queue_are_read_from_disk(self) -> None:
        snapshots = self.group.servers["c"]._parts.snapshots
        self.patch(snapshots, "_tuning", Tuning(preload_bytes=1))
        disk = self.group.disk("c")
        disk.hold("read")
        c = self.start_transfer()
        self.release_pieces()
        self.group.until(lambda: disk.waits("read") == 1)
        disk.release()
        self.catch_up()
        assert c.applied == self.journal.applied

    def test_chunk_that_is_refused_before_it_is_verified_stops_nothing(self) -> None:
        self.group.stores["c"].refused = b"journal"
        c = self.start_transfer()
        assert self.group.failures == []
        c.refused = None
        self.release_pieces()
        self.catch_up()
        assert c.applied == self.journal.applied
        assert c.restoring == []

    def test_preload_is_abandoned_if_the_server_catches_up_from_a_log(self) -> None:
        """The new leader has not compacted its log."""
        c = self.start_transfer()
        self.group.cut("a")
        self.group.until(lambda: c.applied == self.group.stores["b"].applied)
        assert c.restoring == []

    def test_preload_is_abandoned_when_the_server_stops(self) -> None:
        c = self.start_transfer()
        self.group.settled(self.group.servers["c"].stopService())
        assert c.restoring == []


class SupersededTests(BehindTestCase):
    """A snapshot from the leader arrives while this server is taking its own."""

    def take_at_c(self, pieces: int) -> None:
        """Let c write ``pieces`` chunks of its own snapshot, and hold the next one."""
        self.write(3)
        self.group.disk("c").hold("snapshot")
        self.taken = self.group.servers["c"].take_snapshot()
        self.group.turn()
        for _ in range(pieces):
            self.group.disk("c").finish("snapshot")
            self.group.turn()
        assert self.group.disk("c").waits("snapshot")

    def install_at_c(self) -> Snapshot:
        """Deliver a later snapshot from the leader to c."""
        snapshot = self.leave_behind()
        self.group.heal()
        self.group.until(lambda: self.group.servers["c"].status().snapshot_index > 0)
        self.group.ticks(5)
        return snapshot

    def release_disk_of_c(self) -> None:
        self.group.disk("c").release()
        self.group.turn()

    def check(self, snapshot: Snapshot) -> None:
        failure = self.failureResultOf(self.taken, SnapshotImpossible)
        assert self.group.failures == []
        assert "a newer one arrived" in str(failure.value)
        assert self.group.stores["c"].being_read == 0
        self.catch_up()
        assert self.group.servers["c"].status().snapshot_index == snapshot.last_index
        self.write()
        assert self.take("c").last_index > snapshot.last_index

    @pytest.mark.medium
    def test_snapshot_from_the_leader_aborts_a_local_snapshot_at_any_stage(
        self,
    ) -> None:
        """The stages are before the first chunk, between chunks, and at the end."""
        for pieces in (0, 2, 4):
            self.setUp()
            self.take_at_c(pieces)
            snapshot = self.install_at_c()
            self.release_disk_of_c()
            self.check(snapshot)


class PostponementTests(BehindTestCase):
    """While a follower receives a snapshot, the next one is postponed for a time."""

    policy = SnapshotPolicy(20, 2_000, 0, 0)

    def test_next_snapshot_is_deferred_during_a_transfer_until_the_log_grows_too_large(
        self,
    ) -> None:
        """The log must exceed both four times the threshold and the snapshot's size."""
        self.leave_behind()
        self.hold_pieces()
        self.group.heal()
        self.group.ticks(6)
        snapshot = self.disk.compacted[-1]
        count = len(self.disk.compacted)
        applied = 0
        while applied + 1016 < 4 * 2_000 + snapshot.size:
            self.propose(1000)
            applied += 1016
            assert len(self.disk.compacted) == count
        self.propose(1000)
        self.propose(1000)
        assert len(self.disk.compacted) == count + 1
        self.release_pieces()
        self.catch_up()


class SlowFollowerTests(BehindTestCase):
    """A follower needs entries that are on the leader's disk only."""

    timing = Timing(memory_entries=4)

    def test_lagging_follower_is_sent_entries_from_disk_instead_of_a_snapshot(
        self,
    ) -> None:
        self.group.cut("c")
        behind = self.group.servers["c"].status().last_log_index
        self.disk.read.clear()
        self.write(30)
        self.group.ticks(25)
        self.group.heal()
        self.catch_up()
        firsts, _, sizes = zip(*self.disk.read, strict=True)
        assert min(firsts) == behind + 1
        assert set(sizes) == {self.timing.max_append_bytes}
        assert self.pieces_sent() == []

    def test_snapshot_is_sent_if_entries_are_compacted_before_they_are_read(
        self,
    ) -> None:
        self.group.cut("c")
        self.write(30)
        self.disk.hold("read")
        self.group.heal()
        self.group.ticks(10)
        assert self.disk.waits("read") == 1
        snapshot = self.take()
        self.disk.release()
        self.catch_up()
        assert self.group.failures == []
        assert self.group.servers["c"].status().snapshot_index == snapshot.last_index

    def test_leader_stops_if_it_cannot_read_its_own_log(self) -> None:
        """The error is reported once."""
        self.group.cut("c")
        self.write(30)
        self.disk.hold("read")
        self.group.heal()
        self.group.ticks(10)
        self.disk.finish("read", StorageError("the disk is gone"))
        assert self.group.failures == ["the disk is gone"]
        self.failureResultOf(self.a.propose(b"x"), Stopped)

    def test_pending_disk_read_causes_no_error_after_the_server_stops(self) -> None:
        self.group.cut("c")
        self.write(30)
        disk = self.disk
        disk.hold("read")
        self.group.heal()
        self.group.ticks(10)
        assert disk.waits("read") == 1
        self.group.settled(self.a.stopService())
        # The storage reports that it is closed.
        disk.release()
        self.group.ticks(2)
        assert self.group.failures == []

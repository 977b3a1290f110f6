"""
The contract that both storages, on disk and in memory, offer to a server.

This covers the log, term and vote, taking and receiving snapshots, and reading data
back while the node runs. Refusals and garbage are also tested without a storage, in
:mod:`tests.storage.test_generations`.
"""

from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from zope.interface.verify import verifyClass, verifyObject

from hraftd.common.encoding.entries import encode_payload
from hraftd.interfaces import IStorage, PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState, NoOp, Piece, Snapshot
from tests.tools.disks import (
    ALL,
    CLUSTER,
    LEADERS,
    MEMBERS,
    NODE,
    OWN,
    commands,
    contents,
    pieces_of,
    snapshot_of,
)

if TYPE_CHECKING:
    from tests.storage.conftest import Disk


def test_storage_provides_istorage(disk: Disk) -> None:
    assert verifyClass(IStorage, type(disk.storage))
    assert verifyObject(IStorage, disk.storage)


class TestLog:
    def test_saved_state_survives_a_restart(self, disk: Disk) -> None:
        """The term and vote are saved with the log (PySyncObj issues 84 and 201)."""
        assert disk.restart() == PersistentState()
        disk.save([Entry(1, 1, MEMBERS)], HardState(1, NODE), cluster_id=CLUSTER)
        disk.save([Entry(2, 1, NoOp()), *commands(3, 2)])
        disk.save((), HardState(7, None))
        disk.save()
        entries = (Entry(1, 1, MEMBERS), Entry(2, 1, NoOp()), *commands(3, 2))
        assert disk.restart() == PersistentState(CLUSTER, HardState(7), entries=entries)
        disk.save((), HardState(7, "node2"))
        assert disk.restart() == PersistentState(
            CLUSTER, HardState(7, "node2"), entries=entries
        )

    @pytest.mark.medium
    @pytest.mark.parametrize("first_index", [1, 3, 6])
    def test_conflicting_entries_are_replaced(
        self, disk: Disk, first_index: int
    ) -> None:
        """A save replaces everything from its index on, even with fewer entries."""
        disk.save(commands(1, 6))
        disk.save(commands(first_index, 1, term=2), HardState(2))
        disk.save(commands(first_index + 1, 1, term=2))
        assert disk.restart().entries == (
            *commands(1, first_index - 1),
            *commands(first_index, 2, term=2),
        )

    def test_entries_that_leave_a_gap_are_rejected_and_change_nothing(
        self, disk: Disk
    ) -> None:
        disk.save(commands(1, 3))
        for entries, what in (
            (commands(5, 1), "cannot write entry 5:"),
            (commands(0, 1), "cannot write entry 0:"),
            (commands(3, 2)[::-1], "expected entry 5, got entry 3"),
            ((*commands(4, 1), *commands(6, 1)), "expected entry 5, got entry 6"),
        ):
            with pytest.raises(ValueError, match=what):
                disk.save(entries, HardState(9))
        disk.save(commands(4, 1))
        assert disk.restart() == PersistentState(entries=commands(1, 4))

    def test_close_is_idempotent_and_later_calls_are_refused(self, disk: Disk) -> None:
        storage, snapshot = disk.storage, snapshot_of(OWN, 1)
        for _ in range(2):
            assert disk.wait_for(storage.close()) is None
        for closed in (
            storage.save(HardState(1), ()),
            storage.write_piece(OWN[0]),
            storage.compact(snapshot, 0, 0),
            storage.read_piece(snapshot, 0),
            storage.read_entries(1, 1, 1),
        ):
            with pytest.raises(StorageError, match="closed"):
                disk.wait_for(closed)
        assert disk.restart() == PersistentState()


class TestLocalSnapshots:
    """A snapshot of what this server has applied itself."""

    def test_snapshot_replaces_the_log_up_to_its_last_index(self, disk: Disk) -> None:
        disk.save(commands(1, 9), HardState(1, NODE), cluster_id=CLUSTER)
        snapshot = snapshot_of(OWN, 6)
        assert disk.write(*OWN) == [snapshot_of(OWN[:n], 1).digest for n in (1, 2, 3)]
        assert disk.compact(snapshot) == 7
        expected = PersistentState(
            CLUSTER, HardState(1, NODE), snapshot, contents(OWN), commands(7, 3)
        )
        assert disk.restart() == expected
        disk.save(commands(10, 2))
        assert disk.restart() == evolve(expected, entries=commands(7, 5))

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("trailing_entries", "trailing_bytes", "first"),
        [
            *[(0, ALL, 9), (1, ALL, 8), (3, ALL, 6), (8, ALL, 1), (100, ALL, 1)],
            *[(100, 0, 9), (100, 99, 9), (100, 100, 8), (100, 199, 8)],
            *[(100, 1000, 1), (2, 300, 7), (3, 200, 7)],
        ],
    )
    def test_compaction_keeps_trailing_entries_up_to_the_count_and_byte_limits(
        self, disk: Disk, trailing_entries: int, trailing_bytes: int, first: int
    ) -> None:
        """
        The latest entries up to the snapshot's last one are kept.

        The byte limit applies to payloads as stored on disk, which have 100 bytes each
        here. Entries after the snapshot count towards neither limit.
        """
        entries = tuple(Entry(index, 1, b"x" * 99) for index in range(1, 11))
        assert {len(encode_payload(entry.payload)) for entry in entries} == {100}
        disk.save(entries)
        disk.write(*OWN)
        snapshot = snapshot_of(OWN, 8)
        assert disk.compact(snapshot, trailing_entries, trailing_bytes) == first
        stored = disk.restart()
        assert (stored.entries, stored.snapshot) == (entries[first - 1 :], snapshot)

    @pytest.mark.medium
    def test_later_snapshot_replaces_the_previous_one(self, disk: Disk) -> None:
        """
        A later snapshot replaces the previous one and its trailing entries.

        A new snapshot may have the same last entry, even if that entry is gone. Entries
        before the current snapshot cannot be replaced, before or after a restart.
        """
        disk.save(commands(1, 10))
        for index, trailing_entries, first in (
            *[(4, 3, 2), (6, 50, 2), (9, 1, 9)],
            *[(9, 0, 10), (10, 0, 11), (10, 9, 11)],
        ):
            pieces = pieces_of(b"up to %d" % index, b", keeping %d" % trailing_entries)
            disk.write(*pieces)
            assert disk.compact(snapshot_of(pieces, index), trailing_entries) == first
            stored = disk.restart()
            assert stored.snapshot == snapshot_of(pieces, index)
            assert stored.pieces == contents(pieces)
            assert stored.entries == commands(first, 11 - first)
            for wrong in (index, 12):
                with pytest.raises(ValueError, match=f"cannot write entry {wrong}:"):
                    disk.save(commands(wrong, 2, term=2))
        disk.save(commands(11, 2))
        assert disk.restart().entries == commands(11, 2)

    @pytest.mark.medium
    @pytest.mark.parametrize(
        "wrong",
        [
            evolve(snapshot_of(OWN, 5), size=snapshot_of(OWN, 5).size + 1),
            evolve(snapshot_of(OWN, 5), digest=bytes(32)),
            snapshot_of(OWN[:2], 5),
            snapshot_of(OWN, 5, last_term=2),
            snapshot_of(OWN, 9),
            snapshot_of(OWN, 0),
            snapshot_of(OWN, 2),
            snapshot_of(OWN, 3, last_term=2),
        ],
        ids=["size", "digest", "part", "term", "ahead", "none", "older", "same"],
    )
    def test_snapshot_that_does_not_match_the_chunks_or_the_log_is_rejected(
        self, disk: Disk, wrong: Snapshot
    ) -> None:
        """
        A snapshot that was not written, or does not fit the log, is refused.

        Replacing a later snapshot with an older one would leave a gap in the log
        (camunda 3573).
        """
        before = pieces_of(b"before")
        disk.save(commands(1, 8))
        disk.write(*before)
        disk.compact(snapshot_of(before, 3))
        disk.write(*OWN)
        # The second time, the chunks are gone.
        for snapshot in (wrong, snapshot_of(OWN, 5)):
            with pytest.raises(ValueError, match=r"snapshot|term"):
                disk.compact(snapshot)
        disk.write(*OWN)
        assert disk.compact(snapshot_of(OWN, 5)) == 6
        assert disk.restart().entries == commands(6, 3)


class TestReceiving:
    def test_received_snapshot_replaces_the_old_snapshot_and_log(
        self, disk: Disk
    ) -> None:
        """
        Chunks arrive in any number of saves; only the entries after them remain.

        Nothing older is kept, so there is no gap. In camunda 3573, an older snapshot
        was kept along with a log that started long after it.
        """
        disk.save(commands(1, 30), HardState(1), cluster_id=CLUSTER)
        disk.write(*OWN)
        disk.compact(snapshot_of(OWN, 4), 2)
        disk.save(pieces=LEADERS[:1])
        disk.save(commands(31, 1), pieces=LEADERS[1:2])
        state, after = HardState(3, "node2"), commands(1001, 2, term=3)
        snapshot = snapshot_of(LEADERS, 1000, last_term=2)
        disk.save(after, state, pieces=LEADERS[2:], snapshot=snapshot)
        with pytest.raises(ValueError, match="cannot write entry 32:"):
            disk.save(commands(32, 1))
        expected = PersistentState(CLUSTER, state, snapshot, contents(LEADERS), after)
        assert disk.restart() == expected
        disk.save(commands(1003, 1, term=3))
        expected = evolve(expected, entries=commands(1001, 3, term=3))
        assert disk.restart() == expected

    def test_empty_storage_can_install_a_received_snapshot(self, disk: Disk) -> None:
        snapshot = snapshot_of(LEADERS, 50)
        disk.save(pieces=LEADERS, cluster_id=CLUSTER)
        disk.save(snapshot=snapshot)
        expected = PersistentState(CLUSTER, HardState(), snapshot, contents(LEADERS))
        assert disk.restart() == expected

    def test_chunks_inconsistent_with_the_snapshot_being_received_are_refused(
        self, disk: Disk
    ) -> None:
        """Chunks of two transfers are never mixed (smg 837)."""
        disk.save(commands(1, 3), pieces=LEADERS[:1])
        last, snapshot = LEADERS[1:], snapshot_of(LEADERS, 5)
        wrong = Piece(LEADERS[2].offset, b"?")
        for entries, pieces, finished, what in (
            ((), LEADERS[2:], None, "chunk at"),
            (commands(4, 1), (LEADERS[1], LEADERS[1]), None, "chunk at"),
            ((), LEADERS[1:2], snapshot, "do not add up to the snapshot"),
            (
                commands(6, 1),
                (LEADERS[1], wrong),
                snapshot,
                "do not add up to the snap",
            ),
            (commands(5, 1), last, snapshot, "cannot write entry 5:"),
            (commands(7, 1), last, snapshot, "cannot write entry 7:"),
        ):
            with pytest.raises(ValueError, match=what):
                disk.save(entries, HardState(9), pieces=pieces, snapshot=finished)
        disk.save(pieces=last, snapshot=snapshot)
        stored = PersistentState(None, HardState(), snapshot, contents(LEADERS))
        assert disk.restart() == stored

    def test_snapshot_can_be_received_while_another_is_being_taken(
        self, disk: Disk
    ) -> None:
        """
        Their chunks are kept apart, however they are interleaved (smg 837).

        An installed snapshot is newer than the one being taken, which is dropped.
        """
        disk.save(commands(1, 3))
        for own, leaders in zip(OWN, LEADERS, strict=True):
            disk.write(own)
            disk.save(pieces=[leaders])
        assert disk.compact(snapshot_of(OWN, 3)) == 4
        disk.write(OWN[0])
        disk.save(snapshot=snapshot_of(LEADERS, 9))
        with pytest.raises(ValueError, match="chunk at"):
            disk.write(OWN[1])
        disk.save(commands(10, 2))
        assert disk.restart().pieces == contents(LEADERS)

    def test_restart_discards_incomplete_snapshots(self, disk: Disk) -> None:
        """
        Nothing is left of an incomplete snapshot after a restart (LogCabin 174).

        Both the snapshot being taken and the one being received start over.
        """
        disk.save(commands(1, 9))
        disk.write(*OWN)
        disk.compact(snapshot_of(OWN, 4), 2)
        before = disk.restart()
        disk.save(pieces=LEADERS[:2])
        disk.write(*OWN[:2])
        assert disk.restart() == before
        with pytest.raises(ValueError, match="chunk at"):
            disk.write(OWN[2])
        with pytest.raises(ValueError, match="chunk at"):
            disk.save(pieces=LEADERS[2:])
        disk.save(pieces=LEADERS, snapshot=snapshot_of(LEADERS, 8))
        assert disk.restart().pieces == contents(LEADERS)


class TestReadingBack:
    """Reading data that is no longer in memory."""

    def test_only_chunks_of_the_latest_snapshot_can_be_read(self, disk: Disk) -> None:
        disk.save(commands(1, 5))
        snapshot = snapshot_of(OWN, 3)
        for _ in range(2):
            with pytest.raises(LookupError):
                disk.read_piece(snapshot, 0)
            disk.write(OWN[0])
        disk.write(*OWN)
        disk.compact(snapshot)
        for _ in range(2):
            read = [disk.read_piece(snapshot, piece.offset) for piece in OWN]
            assert tuple(read) == contents(OWN)
            for offset in (-1, 1, OWN[1].offset - 1, snapshot.size, snapshot.size + 1):
                with pytest.raises(LookupError):
                    disk.read_piece(snapshot, offset)
            disk.restart()
        later = pieces_of(b"what this server", b" has applied", b" later")
        disk.write(*later)
        disk.compact(snapshot_of(later, 4))
        with pytest.raises(LookupError):
            disk.read_piece(snapshot, 0)
        assert disk.read_piece(snapshot_of(later, 4), later[2].offset) == b" later"

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("first", "last", "max_bytes", "end"),
        [
            *[(3, 12, ALL, 12), (3, 99, ALL, 12), (5, 7, ALL, 7), (12, 12, ALL, 12)],
            *[(5, 12, 0, 5), (5, 12, -1, 5), (5, 12, 100, 5), (5, 12, 199, 5)],
            *[(5, 12, 200, 6), (5, 12, 450, 8), (5, 6, 450, 6)],
        ],
    )
    def test_read_respects_the_byte_limit_but_returns_at_least_one_entry(
        self, disk: Disk, first: int, last: int, max_bytes: int, end: int
    ) -> None:
        entries = tuple(Entry(index, index, b"x" * 99) for index in range(1, 13))
        disk.save(entries)
        disk.write(*OWN)
        disk.compact(snapshot_of(OWN, 8, last_term=8), 6)
        for _ in range(2):
            assert disk.read(first, last, max_bytes) == entries[first - 1 : end]
            disk.restart()

    @pytest.mark.medium
    @pytest.mark.parametrize("max_bytes", [ALL, 25_000, 20_480, 20_479])
    def test_byte_limit_is_exact_when_reading_many_entries(
        self, disk: Disk, max_bytes: int
    ) -> None:
        entries = tuple(Entry(n, 1, b"%09d" % n) for n in range(1, 3001))
        disk.save(entries)
        end = min(2990, max_bytes // 10 + 1)
        assert disk.read(2, 2990, max_bytes) == entries[1:end]

    def test_entries_of_all_kinds_are_read_back_unchanged(self, disk: Disk) -> None:
        entries = (
            Entry(1, 1, MEMBERS),
            Entry(2, 1, b""),
            Entry(3, 2, bytes(range(256)) * 50),
            Entry(4, 2, b"line\nline \x00 end"),
        )
        disk.save(entries)
        assert disk.read(1, 4) == entries

    def test_reading_compacted_truncated_or_unknown_entries_raises_lookup_error(
        self, disk: Disk
    ) -> None:

        def check_missing(*ranges: tuple[int, int]) -> None:
            for first, last in ranges:
                with pytest.raises(LookupError):
                    disk.read(first, last)

        check_missing((1, 1))
        disk.save(commands(1, 9))
        disk.save(commands(8, 1, term=2))
        disk.write(*OWN)
        disk.compact(snapshot_of(OWN, 5), 2)
        for _ in range(2):
            check_missing((3, 8), (9, 9), (0, 5), (-5, 5), (6, 5))
            assert disk.read(4, 20) == (*commands(4, 4), *commands(8, 1, term=2))
            disk.restart()
        disk.save(pieces=LEADERS, snapshot=snapshot_of(LEADERS, 20))
        check_missing((8, 20))
        disk.save(commands(21, 1))
        assert disk.read(21, 21) == commands(21, 1)

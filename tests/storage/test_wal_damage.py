"""
The write-ahead log after a kill: a torn tail is cut off, and damage is refused.

Each test starts with what a killed process leaves: the database as it was when the node
started, and a write-ahead log with one transaction for each state in a list. The test
then damages the log. The node must either refuse to start, or open in the latest of
those states that the damage allows.

Power cuts at arbitrary moments are tested in :mod:`tests.crashes`. This module has only
the two cases that those tests would need luck to find.
"""

import os
import shutil
import struct
from typing import TYPE_CHECKING

import pytest
from attrs import evolve, frozen

from hraftd.interfaces import PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.storage import database_file
from hraftd.storage.database import Database
from hraftd.storage.wal_damage import describe_damage
from tests.tools.disks import FILE, MARK, NODE, WAL, commands, crash_image, fill, reload

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

HEADER = 32
FRAME = 24 + 4096


@frozen
class Crash:
    """What a killed process left."""

    directory: Path
    #: The stored state at the start, and after each transaction.
    states: tuple[PersistentState, ...]
    #: The size of the write-ahead log after each of them.
    sizes: tuple[int, ...]

    @property
    def wal(self) -> bytes:
        return (self.directory / WAL).read_bytes()

    def with_wal(self, data: bytes) -> Path:
        """Return a directory that has this write-ahead log instead."""
        copy = self.directory.parent / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        shutil.copy(self.directory / FILE, copy)
        (copy / WAL).write_bytes(data)
        return copy


#: The saves between the start and the crash: transactions of one frame and of several,
#: with and without entries, one that truncates, and finally a large one.
SAVES: tuple[tuple[HardState | None, tuple[Entry, ...]], ...] = (
    (None, commands(22, 2, term=3)),
    (HardState(4, None), ()),
    (HardState(4, "node1"), commands(20, 3, term=4)),
    (None, (Entry(23, 4, b"large" * 2000),)),
    (None, commands(24, 1, term=4)),
    (None, commands(25, 1, term=4)),
    (HardState(5, NODE), ()),
    (None, (Entry(26, 5, b"large" * 2000),)),
)


def after(
    stored: PersistentState, hard_state: HardState | None, entries: Sequence[Entry]
) -> PersistentState:
    """Return the stored state after this save."""
    kept = stored.entries[: entries[0].index - 1] if entries else stored.entries
    return evolve(
        stored,
        hard_state=hard_state or stored.hard_state,
        entries=(*kept, *entries),
    )


@pytest.fixture(autouse=True)
def _no_growth(monkeypatch: pytest.MonkeyPatch) -> None:
    """Turn off preallocation, so the log is only as long as what SQLite writes."""
    monkeypatch.setattr(database_file, "_WAL_GROWTH", 0)


@pytest.fixture
def crash(tmp_path: Path) -> Crash:
    """Return what is left of a node that was killed after all saves."""
    database = Database(tmp_path / "node0", NODE)
    database.open()
    fill(database)
    database.close()
    states, sizes = [database.open()], [0]
    for hard_state, entries in SAVES:
        database.write(hard_state, entries, None)
        states.append(after(states[-1], hard_state, entries))
        sizes.append((tmp_path / "node0" / WAL).stat().st_size)
    image = crash_image(tmp_path / "node0", tmp_path / "image")
    database.close()
    return Crash(image, tuple(states), tuple(sizes))


def frames_of(data: bytes) -> range:
    return range(HEADER, len(data), FRAME)


def torn(crash: Crash) -> Path:
    """
    Return a directory in which a power cut lost one frame of the last save.

    The frames after it, including the commit mark, did reach the disk.
    """
    start = crash.sizes[-2]
    return crash.with_wal(crash.wal[:start] + bytes(FRAME) + crash.wal[start + FRAME :])


def refused(directory: Path) -> bool:
    """Return whether the node refuses to start because of a damaged write-ahead log."""
    before = (directory / WAL).read_bytes()
    try:
        reload(directory)
    except StorageError as error:
        sentence = str(error)
    else:
        return False
    # Refusing must not make SQLite clean up: the next start must refuse too.
    assert (directory / WAL).read_bytes() == before
    return f"is damaged (in {WAL}, " in sentence


class TestTornTail:
    """Nothing that a crash can leave is mistaken for damage."""

    def test_killed_process_loses_nothing_that_was_synced(self, crash: Crash) -> None:
        assert len({*crash.sizes}) == len(SAVES) + 1
        assert reload(crash.with_wal(crash.wal)) == crash.states[-1]

    @pytest.mark.medium
    def test_wal_truncated_at_any_point_keeps_exactly_its_complete_transactions(
        self, crash: Crash
    ) -> None:
        end = crash.sizes[-1]
        lengths = {*range(HEADER, HEADER + 3), *range(HEADER, end, 4001)}
        for start in frames_of(crash.wal):
            lengths |= {start - 1, start, start + 1, start + 23, start + 24}
        for length in sorted(lengths - {HEADER - 1}):
            whole = sum(size <= length for size in crash.sizes) - 1
            copy = crash.with_wal(crash.wal[:length])
            assert reload(copy) == crash.states[whole], length

    def test_save_after_a_torn_tail_survives_the_next_crash(self, crash: Crash) -> None:
        """A torn write must not hide the saves that follow it (amelie issue 17)."""
        copy = torn(crash)
        database = Database(copy, NODE)
        states = [database.open()]
        assert states == [crash.states[-2]]
        for entry in commands(26, 3, term=6):
            database.write(None, [entry], None)
            states.append(after(states[-1], None, [entry]))
            image = crash_image(copy, copy.with_name(f"image{entry.index}"))
            assert reload(image) == states[-1]
        database.close()

    def test_recovery_succeeds_after_two_torn_writes_at_the_same_position(
        self, crash: Crash
    ) -> None:
        """
        A second power cut in the same place finds no remains of the first.

        If new frames were written over the torn tail, its commit mark would follow them
        and look like part of a later transaction.
        """
        copy = torn(crash)
        database = Database(copy, NODE)
        database.open()
        before = (copy / WAL).read_bytes()
        database.write(HardState(6, NODE), commands(26, 1, term=6), None)
        image = crash_image(copy, copy.with_name("again"))
        database.close()
        # The power is cut before the sync finishes, so the sync mark is not updated.
        (image / MARK).unlink()
        data = (image / WAL).read_bytes()
        new = [
            start
            for start in frames_of(data)
            if data[start : start + FRAME] != before[start : start + FRAME]
        ]
        assert len(new) == 2
        (image / WAL).write_bytes(data[: new[0]] + bytes(FRAME) + data[new[1] :])
        assert reload(image) == crash.states[-2]

    def test_leftover_frames_from_before_a_wal_reset_are_ignored(
        self, crash: Crash
    ) -> None:
        database = Database(crash.directory, NODE)
        stored = database.open()
        image = crash.directory.with_name("later")
        for index in range(27, 60):
            entry = Entry(index, 6, b"page" * 1000)
            database.write(None, [entry], None)
            stored = after(stored, None, [entry])
        before = (crash.directory / WAL).stat().st_size
        database._file._renew_wal(database._file.connection)
        for entry in commands(60, 3, term=6):
            database.write(None, [entry], None)
            stored = after(stored, None, [entry])
        crash_image(crash.directory, image)
        database.close()
        assert (image / WAL).stat().st_size >= before
        assert reload(image) == stored


class TestPreallocation:
    """The file is preallocated beyond what has been written."""

    GROWTH = 40 * FRAME

    def test_wal_file_is_extended_only_when_it_is_nearly_full(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Extending the file loses nothing that was written."""
        monkeypatch.setattr(database_file, "_WAL_GROWTH", self.GROWTH)
        database = Database(tmp_path / "node0", NODE)
        stored = database.open()
        sizes = []
        for entry in commands(1, 100, term=1):
            database.write(None, [entry], None)
            stored = after(stored, None, [entry])
            sizes.append((tmp_path / "node0" / WAL).stat().st_size)
        image = crash_image(tmp_path / "node0", tmp_path / "image")
        database.close()
        assert 3 <= len({*sizes}) <= 5
        assert {size % self.GROWTH for size in sizes} <= {
            (HEADER + frames * FRAME) % self.GROWTH for frames in range(5)
        }
        assert reload(image) == stored

    @pytest.mark.medium
    def test_wal_file_is_not_extended_when_sqlite_reuses_it_from_the_start(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(database_file, "_WAL_GROWTH", self.GROWTH)
        database = Database(tmp_path / "node0", NODE)
        database.open()
        monkeypatch.setattr(database_file, "_CHECKPOINT_BYTES", 50 * FRAME)
        sizes = set()
        for entry in commands(1, 500, term=1):
            database.write(None, [entry], None)
            sizes.add((tmp_path / "node0" / WAL).stat().st_size)
        assert max(sizes) < HEADER + 50 * FRAME + 2 * self.GROWTH
        assert len(sizes) <= 3
        database.close()


class TestDamage:
    """Damage before a synced transaction is never taken as the end (unistore 567)."""

    @pytest.mark.slow
    @pytest.mark.parametrize("last", [-1, -2], ids=["large", "small"])
    @pytest.mark.parametrize("zero", [False, True], ids=["flipped", "zeroed"])
    def test_corruption_is_detected_unless_it_is_in_the_last_transaction(
        self, crash: Crash, last: int, zero: bool
    ) -> None:
        """
        A changed byte is refused, except in the last transaction.

        There it is indistinguishable from a torn tail, and only that transaction is
        lost.
        """
        data = crash.wal[: crash.sizes[last]]
        places = [*range(HEADER)]
        for start in frames_of(data):
            # Both ends of each field in the frame's header, the whole commit mark, and
            # part of the page.
            for place in (0, 3, 4, 5, 6, 7, 8, 11, 12, 15, 16, 19, 20, 23):
                places.append(start + place)
            places += [start + 24, start + 2000, start + FRAME - 1]
        for place in places:
            changed = bytearray(data)
            changed[place] = 0 if zero else data[place] ^ (1 << place % 8)
            if changed[place] == data[place]:
                continue
            copy = crash.with_wal(bytes(changed))
            if not refused(copy):
                assert place >= crash.sizes[last - 1], place
                assert reload(copy) == crash.states[last - 1], place

    @pytest.mark.medium
    def test_zeroed_or_duplicated_frame_in_the_middle_of_the_wal_is_detected(
        self, crash: Crash
    ) -> None:
        """
        A frame that is zeroed, or is a copy of the previous frame, is detected.

        The exception is a single-frame transaction followed by just one more, which
        looks like the start of a torn tail. :mod:`hraftd.storage.wal_damage` documents
        that limitation.
        """
        data = crash.wal
        boundaries = crash.sizes
        for start in frames_of(data):
            if start >= boundaries[-2]:
                break
            for content in (bytes(FRAME), data[start - FRAME : start]):
                if len(content) < FRAME:
                    continue
                copy = crash.with_wal(data[:start] + content + data[start + FRAME :])
                if not refused(copy):
                    assert start == boundaries[-3]
                    assert boundaries[-2] - start == FRAME
                    assert reload(copy) == crash.states[-3]

    def test_damaged_wal_header_is_ignored_if_there_are_no_frames(
        self, crash: Crash
    ) -> None:
        """A power cut can leave such a header before the database is stamped."""
        torn_headers = bytes(HEADER), b"x" * HEADER + bytes(5000), crash.wal[:31]
        assert reload(crash.directory) == crash.states[-1]
        for data in torn_headers:
            assert reload(crash.with_wal(data)) == crash.states[-1]

    def test_checksums_in_both_byte_orders_are_accepted(self, crash: Crash) -> None:
        """SQLite writes checksums in its machine's byte order and reads both."""
        data = other_byte_order(crash.wal)
        assert data != crash.wal
        copy = crash.with_wal(data)
        assert describe_damage(copy / WAL) is None
        assert reload(copy) == crash.states[-1]
        middle = bytearray(data)
        middle[crash.sizes[1] + 1000] ^= 1
        assert refused(crash.with_wal(bytes(middle)))

    def test_wal_in_use_by_another_connection_is_not_reported_as_damaged(
        self, crash: Crash
    ) -> None:
        """While another connection is writing, the bytes read are meaningless."""
        database = Database(crash.directory, NODE)
        database.open()
        for entry in commands(27, 3, term=6):
            database.write(None, [entry], None)
        with (crash.directory / WAL).open("r+b") as file:
            file.seek(HEADER + 1000)
            file.write(b"damage")
        assert describe_damage(crash.directory / WAL) is not None
        with pytest.raises(StorageError, match="in use by another process"):
            Database(crash.directory, NODE).open()
        database.close()

    @pytest.mark.skipif(os.name == "nt", reason="Windows opens no directory")
    def test_unreadable_write_ahead_log_raises_a_distinct_error(
        self, crash: Crash
    ) -> None:
        (crash.directory / WAL).unlink()
        (crash.directory / WAL).mkdir()
        with pytest.raises(StorageError, match="cannot be opened"):
            reload(crash.directory)


def other_byte_order(data: bytes) -> bytes:
    """Return the same write-ahead log with checksums in the other byte order."""
    magic = struct.unpack_from(">I", data)[0] ^ 1
    order = ">" if magic & 1 else "<"
    parts = [struct.pack(">I", magic) + data[4:24]]
    checksum = sqlite_checksum((0, 0), parts[0], order)
    parts.append(struct.pack(">II", *checksum))
    for start in frames_of(data):
        head, page = data[start : start + 8], data[start + 24 : start + FRAME]
        checksum = sqlite_checksum(checksum, head + page, order)
        salts = data[start + 8 : start + 16]
        parts += [head, salts, struct.pack(">II", *checksum), page]
    return b"".join(parts)


def sqlite_checksum(
    checksum: tuple[int, int], data: bytes, order: str
) -> tuple[int, int]:
    """Continue a checksum, as described in SQLite's file format documentation."""
    words = struct.unpack(f"{order}{len(data) // 4}I", data)
    s0, s1 = checksum
    for i in range(0, len(words), 2):
        s0 = (s0 + words[i] + s1) % 2**32
        s1 = (s1 + words[i + 1] + s0) % 2**32
    return s0, s1

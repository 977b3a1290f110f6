"""
The mark beside the write-ahead log, which records how far it has been synced.

Its use at startup is tested with damaged logs, in :mod:`tests.storage.test_wal_damage`.
"""

import struct
from contextlib import closing
from shutil import copytree, ignore_patterns
from typing import TYPE_CHECKING
from zlib import crc32

import pytest

from hraftd.interfaces import StorageError
from hraftd.raft.messages import Entry
from hraftd.storage.database import Database
from hraftd.storage.wal_mark import SyncMark
from tests.tools.disks import FILE, MARK, NODE, WAL, change, commands, refusal, reload

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.medium

HEADER = 32
FRAME = 24 + 4096


def check_mark(directory: Path) -> tuple[int, int]:
    """Check that the mark covers the last frame, and return the salts."""
    data = (directory / WAL).read_bytes()
    synced = SyncMark(directory / FILE).read()
    assert synced is not None
    end = HEADER + synced.frames * FRAME
    frame = data[end - FRAME : end]
    # In SQLite's format, the salts are at byte 16 of the header and byte 8 of a frame.
    # A frame starts with its page number, and its page is at byte 24.
    assert frame[8:16] == data[16:24] != data[end + 8 : end + 16]
    pages = {
        int.from_bytes(data[start : start + 4]): data[start + 24 : start + FRAME]
        for start in range(HEADER, end, FRAME)
    }
    assert synced.page_crc == crc32(pages[synced.page_number])
    return synced.salts


def test_sync_marker_points_to_the_last_wal_frame(tmp_path: Path) -> None:
    """It does so for transactions of any size, and even after the log is rewound."""
    database = Database(tmp_path, NODE)
    database.open()
    salts = set()
    for index in range(1, 60):
        size = index * 104_729 % 900_000
        database.write(None, [Entry(index, 1, b"x" * size)], None)
        salts.add(check_mark(tmp_path))
    assert len(salts) > 1
    database.close()


def test_sync_marker_is_correct_for_a_frame_beyond_the_memory_mapped_region(
    tmp_path: Path,
) -> None:
    """The mark holds the checksum of the whole page, wherever a transaction ends."""
    for more in range(-4, 5):
        directory = tmp_path / str(more)
        database = Database(directory, NODE)
        database.open()
        database.write(None, commands(1, 1), None)
        database.write(None, commands(2, 1), None)
        mark = database._file._mark
        pages = (mark.size - mark.end) // FRAME + more
        database.write(None, [Entry(3, 1, b"x" * 4092 * pages)], None)
        check_mark(directory)
        database.close()


def test_deleted_wal_is_noticed_even_if_its_last_page_is_unchanged(
    tmp_path: Path,
) -> None:
    """With entries of these sizes, SQLite rewrites a page as it was."""
    sizes = [10, 10, *[2000] * 5, 10, 10, 10, 2000]
    original = tmp_path / "original"
    with closing(Database(original, NODE)) as database:
        database.open()
        for index, size in enumerate(sizes, 1):
            database.write(None, [Entry(index, 2, bytes(size))], None)
    for index in range(1, len(sizes) + 1):
        running, killed = tmp_path / f"running{index}", tmp_path / f"killed{index}"
        with closing(Database(copytree(original, running), NODE)) as database:
            database.open()
            # This replaces all later entries.
            database.write(None, [Entry(index, 3, bytes(2000))], None)
            copytree(running, killed, ignore=ignore_patterns(WAL))
        with pytest.raises(StorageError, match="missing or has been replaced"):
            Database(killed, NODE).open()


def test_merged_database_does_not_excuse_the_lost_wal_of_an_earlier_release(
    tmp_path: Path,
) -> None:
    """Up to 0.6.0, the sentinel can be any page, and the database has no stamp."""
    running, killed = tmp_path / "running", tmp_path / "killed"
    with closing(Database(running, NODE)) as database:
        database.open()
        database.write(None, commands(1, 1))
        copytree(running, killed)
    change(killed, "PRAGMA wal_checkpoint")

    def mark_missing_page(number: int) -> None:
        fields = struct.pack(">6I", 1, 1, 1, 4096, number, 0)
        (killed / MARK).write_bytes(fields + crc32(fields).to_bytes(4))

    mark_missing_page(2)
    assert "missing or has been replaced" in refusal(killed)
    mark_missing_page(1)
    assert len(reload(killed).entries) == 1

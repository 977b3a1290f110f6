"""
The mark beside the write-ahead log, which records how far it has been synced.

Its use at startup is tested with damaged logs, in :mod:`tests.storage.test_wal_damage`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from zlib import crc32

from hraftd.raft.messages import Entry
from hraftd.storage.database import Database
from hraftd.storage.wal_mark import SyncMark
from tests.disks import FILE, NODE, WAL, commands

if TYPE_CHECKING:
    from pathlib import Path

HEADER = 32
FRAME = 24 + 4096


def check_mark(directory: Path) -> tuple[int, int]:
    """Check that the mark refers to the last frame, and return the salts."""
    data = (directory / WAL).read_bytes()
    synced = SyncMark(directory / FILE).read()
    assert synced is not None
    end = HEADER + synced.frames * FRAME
    frame = data[end - FRAME : end]
    assert frame[8:16] == data[16:24] != data[end + 8 : end + 16]
    assert synced.page_number == int.from_bytes(frame[:4])
    assert synced.page_crc == crc32(frame[24:])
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

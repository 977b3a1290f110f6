"""A snapshot leaves the space that writes need, as measured on the file system."""

from contextlib import closing
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from hraftd.interfaces import InsufficientSpace
from hraftd.raft.messages import Entry, Piece
from hraftd.storage import reserve
from hraftd.storage.database import Database
from tests.tools.disks import NODE

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.medium

MB = 1 << 20
CHUNK = bytes(100_000)
TOTAL = 32 * MB


class Disk:
    """A small file system that holds the database, and other files."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.others = 0

    @property
    def free(self) -> int:
        files = sum(file.stat().st_size for file in self.directory.iterdir())
        return TOTAL - self.others - files


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk(tmp_path)
    monkeypatch.setattr(
        reserve.shutil,
        "disk_usage",
        lambda _: SimpleNamespace(total=TOTAL, free=disk.free),
    )
    return disk


@pytest.fixture
def database(disk: Disk) -> Iterator[Database]:
    with closing(Database(disk.directory, NODE)) as database:
        database.open()
        assert database.check_free_space() is None
        yield database


def take(database: Database, start: int, end: int) -> None:
    for offset in range(start, end - len(CHUNK), len(CHUNK)):
        database.write_piece(Piece(offset, CHUNK))


def test_snapshot_that_is_said_to_fit_does_not_fill_the_disk(
    database: Database,
) -> None:
    room = database.room_to_take(TOTAL)
    assert room > TOTAL // 2
    take(database, 0, room)
    assert database.check_free_space() is None


def test_snapshot_is_discarded_if_the_disk_fills_up_meanwhile(
    database: Database, disk: Disk
) -> None:
    room, written = database.room_to_take(TOTAL), 30 * len(CHUNK)
    take(database, 0, written + 1)
    disk.others = room // 2
    with pytest.raises(InsufficientSpace):
        take(database, written, room)
    assert database.check_free_space() is None
    database.write(None, [Entry(1, 1, b"the log still has room")])
    # The pages of the discarded chunks count.
    assert database.room_to_take(room) == pytest.approx(room // 2, abs=MB)


def test_small_snapshot_is_taken_without_any_room(
    database: Database, disk: Disk
) -> None:
    disk.others = disk.free
    assert database.room_to_take(1) == 0
    database.write_piece(Piece(0, CHUNK))


def test_received_chunks_do_not_count_against_their_own_snapshot(
    database: Database,
) -> None:
    size = 8 * MB
    before = database.room_to_receive(size)
    # It may arrive in one save, which the write-ahead log has to hold as well.
    assert size < before < database.room_to_take(size)
    offsets = range(0, size, len(CHUNK))
    database.write(None, [], pieces=[Piece(offset, CHUNK) for offset in offsets])
    assert database.room_to_receive(size) == pytest.approx(before, abs=MB)

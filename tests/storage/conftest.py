"""Shared fixtures: an on-disk storage, and restartable storages of both kinds."""

from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve

from hraftd.storage import MemoryStorage, SqliteStorage
from tests.tools.disks import ALL, NODE, Turns, filled

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from hraftd.interfaces import PersistentState
    from hraftd.raft.messages import Entry, HardState, Piece, Snapshot


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return filled(tmp_path / "filled")


@pytest.fixture
def turns() -> Turns:
    return Turns()


@pytest.fixture
def storage(tmp_path: Path, turns: Turns) -> Iterator[SqliteStorage]:
    """Yield a loaded on-disk storage."""
    storage = SqliteStorage(tmp_path / "data", NODE, turns)
    storage.load()
    yield storage
    turns.wait_for(storage.close())


class Disk:
    """A storage that can be restarted. Each call blocks until it has a result."""

    def __init__(
        self, turns: Turns, make: Callable[[], SqliteStorage | MemoryStorage]
    ) -> None:
        self.wait_for = turns.wait_for
        self._make = make
        self.storage = make()
        self.storage.load()

    def save(
        self,
        entries: Sequence[Entry] = (),
        hard_state: HardState | None = None,
        **snapshot: Any,
    ) -> None:
        self.wait_for(self.storage.save(hard_state, entries, **snapshot))

    def write(self, *pieces: Piece) -> list[bytes]:
        """Write chunks of a snapshot that is being taken; return all digests."""
        return [self.wait_for(self.storage.write_piece(piece)) for piece in pieces]

    def compact(self, snapshot: Snapshot, entries: int = 0, size: int = ALL) -> Any:
        return self.wait_for(self.storage.compact(snapshot, entries, size))

    def read_piece(self, snapshot: Snapshot, offset: int) -> Any:
        return self.wait_for(self.storage.read_piece(snapshot, offset))

    def read(self, first: int, last: int, max_bytes: int = ALL) -> tuple[Entry, ...]:
        return tuple(self.wait_for(self.storage.read_entries(first, last, max_bytes)))

    def restart(self) -> PersistentState:
        """Close the storage, open a new one, and return the state that it loads."""
        self.wait_for(self.storage.close())
        self.storage = self._make()
        stored = self.storage.load()
        return evolve(stored, pieces=tuple(stored.pieces))


@pytest.fixture(params=["disk", "memory"])
def disk(
    request: pytest.FixtureRequest, tmp_path: Path, turns: Turns
) -> Iterator[Disk]:
    memory = MemoryStorage()

    def make() -> SqliteStorage | MemoryStorage:
        if request.param == "memory":
            return memory
        return SqliteStorage(tmp_path / "data", NODE, turns)

    disk = Disk(turns, make)
    yield disk
    turns.wait_for(disk.storage.close())

"""What a simulated power cut keeps depends on the real syncs, and on nothing else."""

import os
import sqlite3
from contextlib import closing
from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.simulator.whole.system.syncs import can_intercept_sqlite, intercepting
from hraftd.simulator.whole.system.volume import SECTOR, Volume, tear

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = pytest.mark.skipif(
    os.name == "nt" or not can_intercept_sqlite(), reason="needs POSIX and SQLite's VFS"
)


def outcomes(
    parent: Path, write: Callable[[Volume], None], read: Callable[[Path], object]
) -> set[object]:
    """Return what is read after writing and cutting the power, with several seeds."""
    found = set()
    for seed in range(20):
        with closing(Volume(parent / str(seed))) as volume:

            def sync(
                status: os.stat_result, written: range, volume: Volume = volume
            ) -> None:
                assert volume.knows(status, after_scan=True)
                volume.sync(status, written)

            with intercepting(sync):
                write(volume)
            with volume.releasing_files():
                pass
            volume.cut_power(Random(seed))
            with volume.releasing_files():
                pass
            found.add(read(volume.root))
    return found


@pytest.mark.parametrize(
    ("synced", "expected"),
    [
        (("file", "."), {b"data"}),
        (("file",), {b"data", None}),
        ((".",), {b"data", b"", bytes(4)}),
    ],
)
def test_file_needs_a_sync_of_its_content_and_of_its_name(
    tmp_path: Path, synced: tuple[str, ...], expected: set[object]
) -> None:
    def write(volume: Volume) -> None:
        (volume.root / "file").write_bytes(b"data")
        for name in synced:
            descriptor = os.open(volume.root / name, os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)

    def read(root: Path) -> bytes | None:
        return (root / "file").read_bytes() if os.listdir(root) else None

    assert outcomes(tmp_path, write, read) == expected


@pytest.mark.medium
@pytest.mark.parametrize(("setting", "expected"), [("FULL", {1}), ("NORMAL", {0, 1})])
def test_commit_survives_only_if_sqlite_really_synced_it(
    tmp_path: Path, setting: str, expected: set[object]
) -> None:
    def write(volume: Volume) -> None:
        connection = sqlite3.connect(volume.root / "db", isolation_level=None)
        connection.executescript(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL;"
            "PRAGMA synchronous = FULL; CREATE TABLE t (x);"
            f"PRAGMA synchronous = {setting}; INSERT INTO t VALUES (1)"
        )
        with volume.releasing_files():
            connection.close()

    def read(root: Path) -> object:
        with closing(sqlite3.connect(root / "db")) as connection:
            return connection.execute("SELECT count(*) FROM t").fetchone()[0]

    assert outcomes(tmp_path, write, read) == expected


def test_sectors_survive_whole_and_in_any_order() -> None:
    old, new = b"o" * 2 * SECTOR, b"n" * 2 * SECTOR
    files = {tear(old, new, Random(seed)) for seed in range(100)}
    sectors = old[:SECTOR], new[:SECTOR]
    assert files == {first + second for first in sectors for second in sectors}

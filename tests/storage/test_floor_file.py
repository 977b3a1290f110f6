"""The file that holds the members' floors."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.raft.messages import Position
from hraftd.storage.floor_file import FloorFile

if TYPE_CHECKING:
    from pathlib import Path


def floors(index: int) -> dict[str, Position]:
    return {"a": Position(2, index), "é": Position(1, 10 ** (9 - index))}


def reopened(directory: Path) -> FloorFile:
    file = FloorFile(directory / "db")
    file.read("cluster")
    return file


def test_latest_floors_are_read_only_for_their_cluster(tmp_path: Path) -> None:
    assert reopened(tmp_path).read("cluster") == {}
    for index in range(5):
        reopened(tmp_path).write("cluster", floors(index))
        assert reopened(tmp_path).read("cluster") == floors(index)
    assert reopened(tmp_path).read("recovered") == {}
    reopened(tmp_path).write("recovered", floors(1))
    assert reopened(tmp_path).read("recovered") == floors(1)


def test_write_that_is_torn_anywhere_leaves_the_previous_floors(tmp_path: Path) -> None:
    path, file = tmp_path / "db-floors", reopened(tmp_path)
    file.write("cluster", floors(0))
    for index in (1, 2, 3):
        before = path.read_bytes()
        file.write("cluster", floors(index))
        after = path.read_bytes()
        changed = [
            n
            for n, byte in enumerate(after)
            if byte and before[n : n + 1] != bytes([byte])
        ]
        for end in changed[:-1]:
            path.write_bytes(after[:end] + before[end:])
            assert reopened(tmp_path).read("cluster") == floors(index - 1)
        path.write_bytes(after)


def test_format_1_is_read(tmp_path: Path) -> None:
    line = (
        b'e9c0bc38 {"format":1,"number":0,"cluster":"cluster","floors":{"a":[2,7]}}\n'
    )
    (tmp_path / "db-floors").write_bytes(line)
    assert reopened(tmp_path).read("cluster") == {"a": Position(2, 7)}

"""The file that holds the members' floors."""

from typing import TYPE_CHECKING

import pytest

from hraftd.interfaces import Lineage, StorageError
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


def test_write_that_is_torn_anywhere_leaves_the_previous_floors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, file, synced = tmp_path / "db-floors", reopened(tmp_path), []
    file.write("cluster", floors(0))
    monkeypatch.setattr("os.fsync", lambda _: synced.append(path.read_bytes()))
    for index in (1, 2, 3):
        before = path.read_bytes()
        file.write("cluster", floors(index))
        after, final = synced[-1], path.read_bytes()
        pairs = enumerate(zip(before, after, strict=True))
        for end in [place for place, (old, new) in pairs if old != new][:-1]:
            path.write_bytes(after[:end] + before[end:])
            assert reopened(tmp_path).read("cluster") == floors(index - 1)
        path.write_bytes(after)
        assert reopened(tmp_path).read("cluster") == floors(index)
        path.write_bytes(final)


def test_damage_is_harmless_in_one_slot_and_refused_in_both(tmp_path: Path) -> None:
    path = tmp_path / "db-floors"
    for index in (0, 1):
        reopened(tmp_path).write("cluster", floors(index))
    intact = path.read_bytes()
    first, middle, last = intact.split(b"floors")
    for damaged in (b"fl00rs", b"floors"), (b"floors", b"fl00rs"):
        path.write_bytes(first + damaged[0] + middle + damaged[1] + last)
        assert reopened(tmp_path).read("cluster") == floors(1)
    path.write_bytes(intact.replace(b"floors", b"fl00rs"))
    with pytest.raises(StorageError, match=r"is damaged.*delete that file"):
        reopened(tmp_path)
    path.unlink()
    assert reopened(tmp_path).read("cluster") == {}


def test_format_1_is_read(tmp_path: Path) -> None:
    line = (
        b'e9c0bc38 {"format":1,"number":0,"cluster":"cluster","floors":{"a":[2,7]}}\n'
    )
    (tmp_path / "db-floors").write_bytes(line)
    assert reopened(tmp_path).read("cluster") == {"a": Position(2, 7)}
    assert reopened(tmp_path).lineage == Lineage()

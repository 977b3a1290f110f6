"""A node notices a full disk on any file system, with or without a reserve."""

import errno
import os
import shutil
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from hraftd.node.resources.disk_space import disk_space_monitor
from hraftd.raft.messages import Entry
from hraftd.storage.sqlite_storage import SqliteStorage
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MB = 1 << 20
TOTAL = 64 * MB

#: What the manual says that a node keeps for itself on a disk of this size.
RESERVE = TOTAL // 8


def _write_zeros(descriptor: int, offset: int, size: int) -> None:
    os.pwrite(descriptor, bytes(size), offset)


def _leave_a_hole(descriptor: int, offset: int, size: int) -> None:
    os.ftruncate(descriptor, offset + size)


def _refuse(*_: object) -> None:
    raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))


#: What ``os.posix_fallocate`` does on each kind of system.
FALLOCATE = {"usual": _write_zeros, "sparse": _leave_a_hole, "refused": _refuse}


class Machine:
    """A monitored storage on a small disk, which other programs use too."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.clock = directory, Clock()
        self.others = self._index = 0
        #: What the server was last told.
        self.is_full = False

        def run(work, *, is_urgent=False):
            return maybeDeferred(work)

        thread = SimpleNamespace(run=run, run_last=run, stop=lambda: None)
        self.storage = SqliteStorage(directory, "a", None, lambda _: thread)

    @property
    def free(self) -> int:
        files = sum(file.stat().st_size for file in self.directory.iterdir())
        return TOTAL - self.others - files

    def record_disk_room(self, snapshot: float, log: float, advice: str, **_) -> None:
        """Ignore the room, since no snapshot is taken here."""

    def record_disk_space(self, free_bytes: int | None) -> None:
        self.is_full = free_bytes is not None

    def start(self) -> None:
        self.storage.load()
        server = SimpleNamespace(health=self)
        disk_space_monitor(server, self.storage, self.clock).startService()

    def write(self, size: int) -> None:
        self._index += 1
        self.storage.save(None, [Entry(self._index, 1, bytes(size))])


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    monkeypatch.setattr(
        shutil, "disk_usage", lambda _: SimpleNamespace(total=TOTAL, free=machine.free)
    )
    yield machine
    machine.storage.close()


@pytest.mark.medium
@pytest.mark.skipif(not hasattr(os, "pwrite"), reason="imitates POSIX file systems")
@pytest.mark.parametrize(
    ("system", "age"),
    [("usual", 0), ("usual", 61), ("sparse", 61), ("refused", 61), ("missing", 61)],
)
def test_writes_stop_while_there_is_still_room_and_resume_with_more(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, system: str, age: int
) -> None:
    if system == "missing":
        monkeypatch.delattr(os, "posix_fallocate", raising=False)
    else:
        monkeypatch.setattr(os, "posix_fallocate", FALLOCATE[system], raising=False)
    random = Random(f"{SEED} {system} {age}")
    machine.others = random.randrange(36 * MB, 44 * MB)
    machine.start()
    machine.clock.advance(age)
    assert bool(machine.storage.reserve) == (system == "usual" and age > 0)
    for _ in range(2):
        while not machine.is_full:
            machine.write(random.randrange(MB // 2))
            assert machine.free > 0
        assert RESERVE < machine.free < 2 * RESERVE
        machine.others -= 12 * MB
        machine.clock.advance(1)
        assert not machine.is_full


def test_snapshot_leaves_as_much_room_without_a_reserve_as_with_one(
    machine: Machine,
) -> None:
    machine.start()
    rooms: list[int] = []
    machine.storage.room_to_take(TOTAL).addCallback(rooms.append)
    (machine.directory / "hraftd.sqlite3-reserve").write_bytes(bytes(RESERVE))
    machine.storage.room_to_take(TOTAL).addCallback(rooms.append)
    assert rooms[0] == rooms[1]


def test_disk_is_full_even_if_that_cannot_be_recorded(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.start()
    machine.others = TOTAL
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", lambda *_, **__: _refuse())
        machine.clock.advance(1)
    assert (machine.is_full, machine.storage.reserve) == (True, None)


@pytest.mark.parametrize("was_full", [False, True])
@pytest.mark.parametrize(
    "disk_usage",
    [_refuse, lambda _: SimpleNamespace(total=0, free=0)],
    ids=["error", "zeros"],
)
def test_unreported_free_space_restricts_nothing(
    machine: Machine,
    monkeypatch: pytest.MonkeyPatch,
    disk_usage: object,
    was_full: bool,
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    if was_full:
        (machine.directory / "hraftd.sqlite3-reserve").touch()
    machine.start()
    machine.clock.advance(61)
    assert not machine.is_full
    assert "the free space is unknown" in machine.storage.reserve_problem
    rooms: list[int] = []
    machine.storage.room_to_take(TOTAL).addCallback(rooms.append)
    machine.storage.room_to_receive(TOTAL).addCallback(rooms.append)
    assert rooms == [TOTAL, TOTAL]

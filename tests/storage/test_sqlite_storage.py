"""
How a storage uses the disk's thread, and what is left if its process ends badly.

The storages' Deferreds are fired by :class:`tests.disks.Turns`. The processes that
come to a bad end run a real reactor.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.interfaces import PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.storage.sqlite_storage import DiskThread, SqliteStorage
from hraftd.storage.wal_mark import POLL_SECONDS
from tests.crashes.recording import ROOT, plain_environment
from tests.disks import (
    ALL,
    DEADLINE,
    FILE,
    LEADERS,
    NODE,
    OWN,
    WAL,
    Turns,
    commands,
    reload,
    snapshot_of,
)
from tests.storage_process import entry_of_term

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from twisted.internet.defer import Deferred


@pytest.fixture(autouse=True)
def _no_thread_is_left() -> Iterator[None]:
    before = {*threading.enumerate()}
    yield
    assert {*threading.enumerate()} <= before


def noting(order: list[str], **asked: Deferred[Any]) -> None:
    """Add the name of each of these when it is answered."""
    for name, deferred in asked.items():
        deferred.addCallback(lambda _, name=name: order.append(name))


class TestTurn:
    """How everything goes through one thread, and back to the reactor's."""

    def test_order(self, storage: SqliteStorage, turns: Turns) -> None:
        """
        A save waits for one piece at most, and overtakes what has not begun.

        All that was asked for before the closing is answered before it, by turns of the
        reactor's thread.
        """
        turns.wait_for(storage.save(None, commands(1, 3)))
        begun, may_go_on = threading.Event(), threading.Event()

        def held() -> None:
            begun.set()
            assert may_go_on.wait(DEADLINE)

        order: list[str] = []
        noting(order, piece=storage._thread.run(held))
        assert begun.wait(DEADLINE)
        noting(
            order,
            reading=storage.read_entries(1, 3, ALL),
            again=storage.read_entries(2, 3, ALL),
            save=storage.save(HardState(1), ()),
            next_save=storage.save(None, commands(4, 1)),
            closed=storage.close(),
            closed_again=storage.close(),
        )
        may_go_on.set()
        assert order == []
        while len(order) < 7:
            turns.turn()
        assert order[:5] == ["piece", "save", "next_save", "reading", "again"]
        assert order[5:] == ["closed", "closed_again"]
        directory = storage._database.file.parent
        # The write-ahead log has become part of the database.
        assert [path.name for path in directory.iterdir()] == [FILE]
        assert reload(directory) == PersistentState(
            hard_state=HardState(1), entries=commands(1, 4)
        )

    def test_cancelled(self, storage: SqliteStorage, turns: Turns) -> None:
        """Whoever does not wait for an answer may ask for the next thing at once."""
        for cancelled in (
            storage.write_piece(OWN[0]),
            storage.save(None, commands(1, 1)),
        ):
            cancelled.addErrback(lambda _: None)
            cancelled.cancel()
        turns.wait_for(storage.save(None, commands(2, 1)))
        for piece in LEADERS:
            turns.wait_for(storage.write_piece(piece))
        assert turns.wait_for(storage.compact(snapshot_of(LEADERS, 2), 0, 0)) == 3

    def test_the_pieces_are_read_first(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """
        Reading the loaded snapshot beside something else is a mistake.

        It is read by the thread that loads it, perhaps not to its end.
        """
        snapshot = snapshot_of(LEADERS, 9)
        turns.wait_for(storage.save(None, (), pieces=LEADERS, snapshot=snapshot))
        turns.wait_for(storage.close())
        second = SqliteStorage(storage._database.file.parent, NODE, turns)
        pieces = iter(second.load().pieces)
        assert next(pieces) == LEADERS[0].data
        turns.wait_for(second.save(None, commands(10, 3)))
        with pytest.raises(RuntimeError, match="before any other call"):
            next(pieces)
        assert turns.wait_for(second.read_piece(snapshot, 0)) == LEADERS[0].data
        turns.wait_for(second.close())

    def test_loaded_once(self, tmp_path: Path, turns: Turns) -> None:
        """Before that nothing can be asked; one that never was loaded makes nothing."""
        storage = SqliteStorage(tmp_path / "new", NODE, turns)
        with pytest.raises(RuntimeError, match="must be loaded"):
            storage.save(HardState(1), ())
        turns.wait_for(storage.close())
        assert not (tmp_path / "new").exists()
        with pytest.raises(RuntimeError, match="not after closing"):
            storage.load()

    def test_in_use(self, storage: SqliteStorage, turns: Turns) -> None:
        """
        Another storage in the same process is refused, and so is another process.

        The refused one has not taken the lock with it, and gets its turn later.
        """
        file = storage._database.file
        for _ in range(2):
            second = SqliteStorage(file.parent, NODE, turns)
            with pytest.raises(StorageError, match="in use by another process"):
                second.load()
            turns.wait_for(second.close())
        output, _ = run_child("load", file.parent).communicate(timeout=DEADLINE)
        assert output.splitlines() == [f"refused: {file} is in use by another process"]
        turns.wait_for(storage.save(HardState(1), ()))
        turns.wait_for(storage.close())
        assert reload(file.parent).hard_state == HardState(1)

    def test_a_failed_write(self, storage: SqliteStorage, turns: Turns) -> None:
        """A number that is too large fails the save like any other reason."""
        for entry in (Entry(1, 2**63, b""), Entry(1, 1, b"")):
            with pytest.raises(StorageError, match="could not be written"):
                turns.wait_for(storage.save(None, [entry]))

    @pytest.mark.skipif(os.name == "nt", reason="Windows keeps open files")
    def test_somebody_deletes_the_write_ahead_log(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """It is noticed soon: what is written to a deleted file is lost at the end."""
        turns.wait_for(storage.save(None, commands(1, 1)))
        storage._database.file.with_name(WAL).unlink()
        deadline = time.monotonic() + 10 * POLL_SECONDS

        def go_on() -> None:
            for index in count(2):
                assert time.monotonic() < deadline, "it is not noticed"
                turns.wait_for(storage.save(None, commands(index, 1)))

        with pytest.raises(StorageError, match=WAL):
            go_on()


class Busy:
    """A disk's thread that notes what it does, and begins when a test says so."""

    def __init__(self) -> None:
        self.turns = Turns()
        self.notes: list[str] = []
        self.now = 0.0
        #: The idle work that is left, and how long each bit of it takes.
        self.left, self.idle_seconds = 0, 0.0
        self.is_idle = threading.Event()
        self.thread = DiskThread(self.turns, self._idle, lambda: self.now)
        started, self._may_begin = threading.Event(), threading.Event()

        def wait() -> None:
            started.set()
            assert self._may_begin.wait(DEADLINE)

        self.thread.run(wait)
        assert started.wait(DEADLINE)
        self.is_idle.clear()

    def _idle(self) -> bool:
        if not self.left:
            self.is_idle.set()
            return False
        self.left -= 1
        self.now += self.idle_seconds
        self.notes.append("idle")
        return True

    def ask(self, name: str, seconds: float = 0.0) -> None:
        """Ask for something that takes so long; it is urgent if it is in capitals."""

        def take() -> None:
            self.now += seconds
            self.notes.append(name)

        self.thread.run(take, is_urgent=name.isupper())

    def finish_all(self) -> list[str]:
        """Do as :meth:`finish`, and all of the idle work too."""
        self._may_begin.set()
        assert self.is_idle.wait(DEADLINE)
        return self.finish()

    def finish(self) -> list[str]:
        """Let all jobs be done, and return what was, in its order."""
        self._may_begin.set()
        self.thread.stop()
        return self.notes


@pytest.fixture
def busy() -> Iterator[Busy]:
    busy = Busy()
    yield busy
    busy.finish()


class TestThread:
    """What is done when, and who hears of it."""

    def test_order(self, busy: Busy) -> None:
        """
        What is urgent overtakes what has not begun; else, first come, first served.

        What nobody asked for is done when nothing else is left, and then all of it.
        """
        busy.left = 3
        for name in "abCD":
            busy.ask(name)
        assert busy.finish_all() == [*"CDab", *["idle"] * 3]

    def test_one_step_at_a_time(self, busy: Busy) -> None:
        """Between two bits of idle work, waiting jobs are done."""
        idle, busy.left = busy.thread._idle, 50

        def ask_meanwhile() -> bool:
            if busy.left == 50:
                busy.ask("asked")
            return idle()

        busy.thread._idle = ask_meanwhile
        assert busy.finish_all()[:3] == ["idle", "asked", "idle"]

    def test_idle_work_has_a_share(self, busy: Busy) -> None:
        """While there is always something else, it has half as much time."""
        busy.left, busy.idle_seconds = 5, 1.0
        for _ in range(3):
            busy.ask("long", 4.0)
        assert busy.finish() == ["long", "idle", "idle"] * 2 + ["long", "idle"]

    def test_others_have_a_share(self, busy: Busy) -> None:
        """Who waits while urgent jobs take long has as much time as these."""
        for _ in range(4):
            busy.ask("URGENT", 2.0)
            busy.ask("other", 1.0)
        done = busy.finish()
        assert done == [*["URGENT", "other", "other"] * 2, "URGENT", "URGENT"]

    def test_the_last_overtakes_nothing(self, busy: Busy) -> None:
        """A file is closed behind all else, whatever the shares are."""
        busy.ask("LONG", 5.0)
        busy.ask("other")
        busy.ask("SAVE")
        busy.thread.run_last(lambda: busy.notes.append("close"))
        assert busy.finish() == ["LONG", "SAVE", "other", "close"]

    def test_answers(self, busy: Busy) -> None:
        """What was returned or raised is told in the reactor's thread."""
        heard: list[object] = []
        busy.thread.run(threading.get_ident).addCallback(heard.append)
        busy.thread.run(lambda: 1 / 0).addErrback(lambda why: heard.append(why.type))
        busy.finish()
        assert heard == []
        for _ in range(3):
            busy.turns.turn()
        assert heard[1] is ZeroDivisionError
        assert heard[0] not in (None, threading.get_ident())


def run_child(task: str, data_dir: Path) -> subprocess.Popen[str]:
    """Start a process on that directory; see :mod:`tests.storage_process`."""
    return subprocess.Popen(
        [sys.executable, "-m", "tests.storage_process", task, str(data_dir)],
        cwd=ROOT,
        env=plain_environment(),
        stdout=subprocess.PIPE,
        text=True,
    )


@pytest.mark.slow
def test_killed(tmp_path: Path) -> None:
    """
    Whatever a killed process had reported as saved is there, its vote included.

    PySyncObj 84 and 201, NATS 2.12.1. Term, vote and entry are saved together, so the
    latest of them belong together, too. What a kill leaves at other moments is tested
    in :mod:`tests.crashes`.
    """
    for least in (1, 25, 120):
        child = run_child("save", tmp_path)
        assert child.stdout is not None
        said = [child.stdout.readline() for _ in range(least)]
        child.kill()
        # The last line may have been cut off by the kill.
        said += [line for line in child.stdout if line.endswith("\n")]
        child.stdout.close()
        assert child.wait(DEADLINE) != 0
        saved = int(said[-1].split()[1])
        stored = reload(tmp_path)
        last = stored.hard_state.current_term
        assert saved <= last <= saved + 1
        assert stored.hard_state.voted_for == f"node{last}"
        assert stored.entries == tuple(map(entry_of_term, range(1, last + 1)))

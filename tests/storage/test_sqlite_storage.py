"""
How a storage uses its disk thread, and what survives if its process is killed.

The storages' Deferreds are fired by :class:`tests.tools.disks.Turns`. The processes
that get killed run a real reactor.
"""

import os
import subprocess
import sys
import threading
import time
from itertools import count
from math import inf
from shutil import copytree
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.interfaces import PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.storage.sqlite_storage import DiskThread, SqliteStorage
from hraftd.storage.wal_mark import POLL_SECONDS
from tests.crashes.recording import ROOT, plain_environment
from tests.tools.disks import (
    ALL,
    DEADLINE,
    FILE,
    LEADERS,
    NODE,
    OWN,
    WAL,
    Turns,
    commands,
    files_in,
    reload,
    snapshot_of,
)
from tests.tools.storage_process import entry_of_term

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
    """Append each Deferred's name to ``order`` when it fires."""
    for name, deferred in asked.items():
        deferred.addCallback(lambda _, name=name: order.append(name))


class TestTurn:
    """All work runs in one thread, and results return to the reactor thread."""

    def test_save_runs_before_queued_jobs_but_after_the_current_one(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """
        A save waits for at most one chunk, and overtakes jobs that have not started.

        Everything requested before the close is answered before it, in the reactor
        thread.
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
        # The write-ahead log has been checkpointed into the database.
        assert files_in(directory) == [FILE]
        assert reload(directory) == PersistentState(
            hard_state=HardState(1), entries=commands(1, 4)
        )

    def test_storage_is_usable_immediately_after_an_operation_is_cancelled(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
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

    def test_snapshot_returned_by_load_must_be_read_before_any_other_operation(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """
        Reading the loaded snapshot during another operation is an error.

        The thread that loads the snapshot reads it, though not necessarily to the end.
        """
        snapshot = snapshot_of(LEADERS, 9)
        turns.wait_for(storage.save(None, (), pieces=LEADERS, snapshot=snapshot))
        turns.wait_for(storage.close())
        second = SqliteStorage(storage._database.file.parent, NODE, turns)
        pieces = iter(second.load().pieces)
        assert next(pieces) == LEADERS[0].data
        turns.wait_for(second.save(None, commands(10, 3)))
        with pytest.raises(RuntimeError, match="before any other storage method"):
            next(pieces)
        assert turns.wait_for(second.read_piece(snapshot, 0)) == LEADERS[0].data
        turns.wait_for(second.close())

    def test_storage_must_be_loaded_exactly_once_before_use(
        self, tmp_path: Path, turns: Turns
    ) -> None:
        """A storage that was never loaded creates no files."""
        storage = SqliteStorage(tmp_path / "new", NODE, turns)
        with pytest.raises(RuntimeError, match="must be loaded"):
            storage.save(HardState(1), ())
        turns.wait_for(storage.close())
        assert not (tmp_path / "new").exists()
        with pytest.raises(RuntimeError, match="not after it has been closed"):
            storage.load()

    @pytest.mark.medium
    def test_directory_in_use_is_refused(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """
        A second storage is refused, whether in this process or in another.

        The refused storage does not release the lock, and can be loaded later.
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

    def test_oversized_integer_fails_the_save_with_a_storage_error(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        for entry in (Entry(1, 2**63, b""), Entry(1, 1, b"")):
            with pytest.raises(StorageError, match="could not be written"):
                turns.wait_for(storage.save(None, [entry]))

    @pytest.mark.skipif(os.name == "nt", reason="Windows keeps open files")
    def test_deleted_write_ahead_log_is_detected_while_the_storage_is_running(
        self, storage: SqliteStorage, turns: Turns
    ) -> None:
        """Anything written to a deleted file would eventually be lost."""
        turns.wait_for(storage.save(None, commands(1, 1)))
        storage._database.file.with_name(WAL).unlink()
        deadline = time.monotonic() + 10 * POLL_SECONDS

        def go_on() -> None:
            for index in count(2):
                assert time.monotonic() < deadline, "it is not noticed"
                turns.wait_for(storage.save(None, commands(index, 1)))

        with pytest.raises(StorageError, match=WAL):
            go_on()

    @pytest.mark.skipif(os.name == "nt", reason="Windows keeps open files")
    def test_directory_that_is_replaced_by_its_copy_fails_the_next_save(
        self, storage: SqliteStorage, turns: Turns, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """An operator moves a node to a new disk, and forgets to stop it."""
        monkeypatch.setattr("hraftd.storage.wal_mark.monotonic", lambda: inf)
        turns.wait_for(storage.save(None, commands(1, 1)))
        directory = storage._database.file.parent
        copytree(directory.rename(f"{directory}.old"), directory)
        with pytest.raises(StorageError, match="was replaced while it was in use"):
            turns.wait_for(storage.save(None, commands(2, 1)))
        turns.wait_for(storage.close())
        assert tuple(reload(directory).entries) == commands(1, 1)


class Busy:
    """A disk thread that records its jobs, and starts when the test says so."""

    def __init__(self) -> None:
        self.turns = Turns()
        self.notes: list[str] = []
        self.now = 0.0
        #: The number of idle steps that are left, and the duration of each.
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
        """Queue a job that takes ``seconds``; an upper-case name makes it urgent."""

        def take() -> None:
            self.now += seconds
            self.notes.append(name)

        self.thread.run(take, is_urgent=name.isupper())

    def finish_all(self) -> list[str]:
        """Like :meth:`finish`, but also complete all of the idle work."""
        self._may_begin.set()
        assert self.is_idle.wait(DEADLINE)
        return self.finish()

    def finish(self) -> list[str]:
        """Run all jobs, and return their names in the order in which they ran."""
        self._may_begin.set()
        self.thread.stop()
        return self.notes


@pytest.fixture
def busy() -> Iterator[Busy]:
    busy = Busy()
    yield busy
    busy.finish()


class TestThread:
    """The order in which jobs run, and how their results are delivered."""

    def test_urgent_jobs_run_first_and_idle_work_runs_last(self, busy: Busy) -> None:
        """
        Urgent jobs overtake those that have not started; the rest run in order.

        Idle work runs when nothing else is queued, and then runs to completion.
        """
        busy.left = 3
        for name in "abCD":
            busy.ask(name)
        assert busy.finish_all() == [*"CDab", *["idle"] * 3]

    def test_waiting_jobs_run_between_steps_of_idle_work(self, busy: Busy) -> None:
        idle, busy.left = busy.thread._idle, 50

        def ask_meanwhile() -> bool:
            if busy.left == 50:
                busy.ask("asked")
            return idle()

        busy.thread._idle = ask_meanwhile
        assert busy.finish_all()[:3] == ["idle", "asked", "idle"]

    def test_idle_work_is_not_starved_when_the_thread_is_busy(self, busy: Busy) -> None:
        """While other jobs keep waiting, idle work gets half as much time."""
        busy.left, busy.idle_seconds = 5, 1.0
        for _ in range(3):
            busy.ask("long", 4.0)
        assert busy.finish() == ["long", "idle", "idle"] * 2 + ["long", "idle"]

    def test_slow_urgent_jobs_do_not_starve_normal_jobs(self, busy: Busy) -> None:
        for _ in range(4):
            busy.ask("URGENT", 2.0)
            busy.ask("other", 1.0)
        done = busy.finish()
        assert done == [*["URGENT", "other", "other"] * 2, "URGENT", "URGENT"]

    def test_close_runs_after_all_other_queued_jobs(self, busy: Busy) -> None:
        busy.ask("LONG", 5.0)
        busy.ask("other")
        busy.ask("SAVE")
        busy.thread.run_last(lambda: busy.notes.append("close"))
        assert busy.finish() == ["LONG", "SAVE", "other", "close"]

    def test_results_and_errors_are_delivered_in_the_reactor_thread(
        self, busy: Busy
    ) -> None:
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
    """Start a process on that directory; see :mod:`tests.tools.storage_process`."""
    return subprocess.Popen(
        [sys.executable, "-m", "tests.tools.storage_process", task, str(data_dir)],
        cwd=ROOT,
        env=plain_environment(),
        stdout=subprocess.PIPE,
        text=True,
    )


@pytest.mark.slow
def test_everything_reported_as_saved_survives_a_kill(tmp_path: Path) -> None:
    """
    A killed process keeps everything that it reported as saved, including its vote.

    See PySyncObj 84 and 201, and NATS 2.12.1. Term, vote and entry are saved together,
    so their latest values are consistent. Kills at other moments are tested in
    :mod:`tests.crashes`.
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

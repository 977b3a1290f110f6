"""
A storage workload with a bit of everything, including kills and clean closes.

``python -m tests.crashes.workload all ROOT`` runs it in ``ROOT/node0``, on the shim
from :mod:`tests.crashes.recording`. The recording gets a note whenever a step is
requested or acknowledged. :func:`states` returns what is stored after each step. With
``again`` instead of ``all``, each directory in ``ROOT`` holds a ``node0`` in which a
few more steps are run (:func:`steps_after_crash`). With ``badly``, the whole workload
is run once for each :class:`Fault` on the command line.
"""

import json
import os
import sys
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event, current_thread, main_thread
from typing import TYPE_CHECKING, Any

from attrs import astuple, evolve, frozen
from twisted.python.failure import Failure

from hraftd.interfaces import StorageError
from hraftd.raft.messages import Entry, HardState, NoOp
from hraftd.storage import database_file
from hraftd.storage.memory_storage import MemoryStorage
from hraftd.storage.sqlite_storage import DiskThread, SqliteStorage
from tests.crashes.recording import Shim
from tests.tools.disks import (
    ALL,
    CLUSTER,
    DEADLINE,
    MEMBERS,
    NODE,
    commands,
    pieces_of,
    snapshot_of,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import PersistentState
    from hraftd.raft.messages import Piece

#: One operation on a storage.
type Step = "Callable[[Any], Deferred[Any]]"

#: Bytes by which the write-ahead log grows at a time in these tests.
WAL_GROWTH = 20_000


@frozen
class ProcessRun:
    """What one process does between loading its storage and exiting."""

    steps: tuple[Step, ...]
    #: Whether the storage is closed at the end; otherwise the process is killed.
    is_closed: bool
    #: Pages after which the write-ahead log is copied into the database.
    checkpoint_pages: int = 1000
    #: The size in bytes above which the write-ahead log is then emptied, not reused.
    wal_limit: int = 1 << 26
    #: SQLite's cache size. With a small cache, pages reach the write-ahead log before
    #: their transaction commits.
    cached_pages: int = 2000


@frozen
class Fault:
    """Which calls fail: those of one kind, from a given call onwards."""

    #: The arguments of :meth:`tests.crashes.recording.Shim.fail`.
    operation: str
    path: str
    after: int
    times: int
    error: int
    #: Whether the storage is closed afterwards; otherwise the process is killed.
    is_closed: bool

    @classmethod
    def read(cls, words: str) -> Fault:
        return cls(*json.loads(words))

    def __str__(self) -> str:
        return json.dumps(astuple(self))


def save(
    hard_state: HardState | None = None,
    entries: Sequence[Entry] = (),
    cluster_id: str | None = None,
    **snapshot: Any,
) -> Step:
    return lambda storage: storage.save(hard_state, entries, cluster_id, **snapshot)


def take(piece: Piece) -> Step:
    """Return a step that writes a chunk of the server's own snapshot."""
    return lambda storage: storage.write_piece(piece)


def compact(
    pieces: Sequence[Piece], last_index: int, last_term: int, trailing: int
) -> Step:
    snapshot = snapshot_of(pieces, last_index, last_term)
    return lambda storage: storage.compact(snapshot, trailing, ALL)


FIRST = pieces_of(b"the first", b"\xa5" * 5000, b"snapshot")
SECOND = pieces_of(b"the second", b"\x5a" * 9000, b"one, from the leader")
THIRD = pieces_of(b"the third", b"one")

#: Starts with an empty directory, and does everything a member does on a small scale.
#: Along the way, the write-ahead log is reused from its start, with old frames still
#: after the new ones, and is also emptied.
LIVES = (
    ProcessRun(
        (
            save(HardState(1, NODE), [Entry(1, 1, MEMBERS)], CLUSTER),
            save(None, [Entry(2, 1, NoOp()), *commands(3, 4)]),
            save(HardState(2)),
            save(HardState(2, "node1")),
            save(HardState(3, NODE), commands(5, 3, term=3)),
            save(None, commands(8, 1, term=3)),
        ),
        is_closed=False,
    ),
    ProcessRun(
        (
            save(None, commands(7, 1, term=4)),
            save(HardState(5, "node2"), commands(6, 4, term=5)),
            save(None, [Entry(10, 5, b"large" * 2000)]),
            save(HardState(6)),
        ),
        is_closed=True,
    ),
    ProcessRun(
        (
            take(FIRST[0]),
            save(HardState(6, NODE), commands(11, 2, term=6)),
            take(FIRST[1]),
            take(FIRST[2]),
            save(None, commands(13, 1, term=6)),
            compact(FIRST, 11, 6, trailing=2),
            save(None, commands(14, 2, term=6)),
            save(None, (), pieces=SECOND[:1]),
            save(HardState(7), (), pieces=SECOND[:2]),
        ),
        is_closed=False,
        cached_pages=5,
    ),
    ProcessRun(
        (
            save(None, (), pieces=SECOND[:1]),
            take(FIRST[0]),
            save(None, commands(15, 2, term=7), pieces=SECOND[1:2]),
            save(
                HardState(8, "node1"),
                commands(41, 2, term=8),
                pieces=SECOND[2:],
                snapshot=snapshot_of(SECOND, 40, 8),
            ),
            save(None, commands(42, 3, term=8)),
        ),
        is_closed=False,
    ),
    ProcessRun(
        (
            *[save(None, commands(45 + n, 1, term=8)) for n in range(5)],
            save(HardState(9, NODE)),
            save(None, [Entry(50, 9, b"large" * 3000)]),
            save(None, commands(48, 4, term=10)),
            save(HardState(10, "node2")),
            save(None, commands(52, 1, term=10)),
            take(THIRD[0]),
            take(THIRD[1]),
            compact(THIRD, 50, 10, trailing=1),
            save(None, commands(53, 1, term=10)),
        ),
        is_closed=False,
        checkpoint_pages=8,
    ),
    ProcessRun(
        (
            *[save(HardState(11 + n), commands(54 + n, 1, term=11)) for n in range(4)],
            save(HardState(14, NODE), commands(55, 1, term=14)),
        ),
        is_closed=True,
        checkpoint_pages=6,
        wal_limit=24_000,
    ),
)


def states(lives: Sequence[ProcessRun] = LIVES) -> tuple[PersistentState, ...]:
    """Return the stored state at the start, and after each step of these runs."""
    steps = sum(len(life.steps) for life in lives)
    return tuple(_state_after(count, lives) for count in range(steps + 1))


def _state_after(count: int, lives: Sequence[ProcessRun]) -> PersistentState:
    storage = MemoryStorage()
    for life in lives:
        storage.load()
        for step in life.steps[:count]:
            failures: list[object] = []
            step(storage).addErrback(failures.append)
            assert not failures, failures
        count -= min(count, len(life.steps))
    return storage.load()


class LockstepReactor:
    """
    The part of a reactor that a storage needs, for two threads that take turns.

    The disk thread continues only once its result has been delivered. Anything that it
    does after reporting success is therefore recorded as too late.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Any, Any, Event]] = SimpleQueue()
        #: Whether the disk's thread waits.
        self.is_on = True

    def callFromThread(self, function: Callable[..., object], *args: object) -> None:
        """Call a function in the main thread, and wait until it returns."""
        assert current_thread() is not main_thread()
        heard = Event()
        if not self.is_on:
            heard.set()
        self._calls.put((function, args, heard))
        assert heard.wait(DEADLINE)

    def wait_for(self, deferred: Deferred[Any], then: Callable[[], object]) -> Any:
        """
        Return what a Deferred fires with, or raise what it fails with.

        :param then: called as soon as it has succeeded, while the other thread is still
            waiting.
        """
        results: list[object] = []
        deferred.addBoth(results.append)
        while not results:
            function, args, heard = self._calls.get(timeout=DEADLINE)
            function(*args)
            if results and not isinstance(results[0], Failure):
                then()
            heard.set()
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]


class RepeatableStorage(SqliteStorage):
    """
    A storage that makes the same calls in every run.

    Idle work would race with the next request. Here it is done between steps instead,
    a little at a time, so that requests still find it unfinished.
    """

    def __init__(self, data_dir: Path, reactor: LockstepReactor) -> None:
        thread = DiskThread(reactor, idle=lambda: False)
        super().__init__(data_dir, NODE, reactor, lambda _: thread)
        self._reactor = reactor

    def run_steps(self, steps: Sequence[Step], note: Callable[[str], object]) -> None:
        """Run the steps, and note when each is requested and acknowledged."""
        for number, step in enumerate(steps):
            note("asked")
            self._reactor.wait_for(step(self), lambda: note("done"))
            for _ in range(number % 3):
                sweeping = self._thread.run(self._database.sweep)
                self._reactor.wait_for(sweeping, lambda: None)


def steps_after_crash(stored: PersistentState) -> ProcessRun:
    """Return the steps to run after a crash that left this state."""
    return ProcessRun(
        tuple(save(state, entries) for state, entries in _saved_again(stored)),
        is_closed=False,
    )


def _saved_again(
    stored: PersistentState,
) -> list[tuple[HardState | None, tuple[Entry, ...]]]:
    term = stored.hard_state.current_term + 1
    last = 0 if stored.snapshot is None else stored.snapshot.last_index
    if stored.entries:
        last = stored.entries[-1].index
    return [
        (HardState(term, NODE), commands(last + 1, 2, term=term)),
        (None, commands(last + 2, 2, term=term + 1)),
    ]


def states_again(stored: PersistentState) -> tuple[PersistentState, ...]:
    """Return the states before and after each of :func:`steps_after_crash`."""
    (hard_state, first), (_, second) = _saved_again(stored)
    entries = (*stored.entries, *first)
    after = evolve(stored, hard_state=hard_state, entries=entries)
    return stored, after, evolve(after, entries=(*entries[:-1], *second))


def configure(storage: SqliteStorage, life: ProcessRun) -> None:
    """Apply the limits of a :class:`ProcessRun` to a loaded storage."""
    database_file._WAL_LIMIT, database_file._WAL_GROWTH = life.wal_limit, WAL_GROWTH
    database_file._CHECKPOINT_BYTES = life.checkpoint_pages * 4096
    connection = storage._database._file.connection
    assert connection is not None
    connection.execute(f"PRAGMA cache_size = {life.cached_pages}")


def live(
    choose: Callable[[PersistentState], ProcessRun],
    data_dir: Path,
    note: Callable[[str], object],
) -> None:
    """
    Run steps on a real storage in a directory.

    :param choose: given the loaded state, returns the steps to run.
    :param note: called when a step is requested, and when it is acknowledged.
    """
    meeting = LockstepReactor()
    storage = RepeatableStorage(data_dir, meeting)
    stored = storage.load()
    life = choose(evolve(stored, pieces=tuple(stored.pieces)))
    configure(storage, life)
    storage.run_steps(life.steps, note)
    if life.is_closed:
        meeting.is_on = False
        meeting.wait_for(storage.close(), lambda: None)


#: All runs combined into one process.
WHOLE = ProcessRun(
    tuple(step for life in LIVES for step in life.steps),
    is_closed=True,
    checkpoint_pages=8,
    wal_limit=48_000,
)


def run_with_fault(fault: Fault, data_dir: Path, shim: Shim) -> None:
    """
    Run the whole workload in one process, on a disk with one fault.

    The storage's error is recorded, and so are its responses to all later requests.
    """
    meeting = LockstepReactor()
    storage = RepeatableStorage(data_dir, meeting)
    shim.fail(fault.operation, fault.path, fault.after, fault.times, fault.error)
    try:
        storage.load()
        configure(storage, WHOLE)
        storage.run_steps(WHOLE.steps, shim.record)
    except StorageError as error:
        shim.record(f"error {error}")
        for again in (save(HardState(99, NODE)), save(), take(FIRST[0])):
            if storage._is_loaded:
                _ask_again(storage, again, meeting, shim)
    if fault.is_closed:
        meeting.is_on = False
        meeting.wait_for(storage.close(), lambda: None)


def _ask_again(
    storage: SqliteStorage, step: Step, meeting: LockstepReactor, shim: Shim
) -> None:
    try:
        meeting.wait_for(step(storage), lambda: shim.record("done"))
    except StorageError as error:
        shim.record(f"again {error}")


def fork(function: Callable[[], object]) -> None:
    """Call a function in a child process, which is then killed."""
    sys.stdout.flush()
    pid = os.fork()
    if pid == 0:
        try:
            function()
            sys.stdout.flush()
        except BaseException:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
        # Exit without closing or cleaning up anything.
        os._exit(0)
    _, status = os.waitpid(pid, 0)
    assert status == 0, status


def main(task: str, root: str, *faults: str) -> None:
    """Run the workload, or continue it in each directory."""
    shim = Shim()
    note = shim.record
    for number, words in enumerate(faults):
        note(f"in {number:06}")
        (Path(root) / f"{number:06}").mkdir()
        directory = Path(root) / f"{number:06}" / NODE
        fork(partial(run_with_fault, Fault.read(words), directory, shim))
    if task == "all":
        for life in LIVES:
            fork(partial(live, lambda _, life=life: life, Path(root) / NODE, note))  # type: ignore[misc]
    if task != "again":
        return
    for directory in sorted(Path(root).iterdir()):
        note(f"in {directory.name}")
        fork(partial(live, steps_after_crash, directory / NODE, note))


if __name__ == "__main__":
    main(*sys.argv[1:])

"""
A server's durable storage: one SQLite file, accessed from a dedicated thread.

:class:`SqliteStorage` runs the methods of its :class:`hraftd.storage.database.Database`
on a :class:`DiskThread`, so that a slow disk delays neither heartbeats nor reads.

The thread runs three kinds of work: urgent jobs, which are saves; other jobs, such as
writing a snapshot or reading entries back; and *idle work*, which deletes garbage and
which no caller waits for. Urgent jobs come first, and idle work runs when there is no
job. So that a constant stream of urgent jobs cannot starve them, the other two kinds
get a minimum share of the thread's time. Jobs of one kind run in the order in which
they were submitted, and a running job is never interrupted.
"""

from __future__ import annotations

from collections import deque
from functools import partial, wraps
from queue import SimpleQueue
from threading import Thread
from time import monotonic
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Protocol,
)

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger
from zope.interface import implementer

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.interfaces import IFloorStorage, IStorage, PersistentState, StorageError
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from twisted.internet.interfaces import IReactorFromThreads

    from hraftd.raft.messages import Entry, HardState, Piece, Snapshot
    from hraftd.storage.reserve import Room

#: Share of time for waiting jobs that are not urgent, relative to urgent ones. Such a
#: job may write a snapshot, and until that is done the log grows.
_OTHERS_SHARE = 1.0

#: Share of time for idle work, relative to all jobs. It deletes superseded rows, and
#: must not fall behind permanently.
_IDLE_SHARE = 0.5

#: How many bytes of entries are saved between calls of ``on_growth``.
_GROWTH_BYTES = 512 << 10

_log = Logger()


#: A function, and the Deferred for its result.
type _Job = "tuple[Callable[[], Any], Deferred[Any]]"


class Worker(Protocol):
    """Runs a storage's jobs; see :class:`DiskThread`."""

    def run[T](
        self, work: Callable[[], T], *, is_urgent: bool = False
    ) -> Deferred[T]: ...

    def run_last[T](self, work: Callable[[], T]) -> Deferred[T]: ...

    def stop(self) -> None: ...


def _on_thread[**P, T](
    method: Callable[Concatenate[Database, P], T], *, is_urgent: bool = False
) -> Callable[Concatenate[SqliteStorage, P], Deferred[T]]:
    """Wrap a method of the database so that it runs on the disk thread."""

    @wraps(method)
    def submit(
        self: SqliteStorage, /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]:
        if self._is_closed:
            return fail(StorageError(f"{self._database.file} is closed"))
        if not self._is_loaded:
            raise RuntimeError("the storage must be loaded before it is used")
        self._has_jobs = True
        work = partial(method, self._database, *args, **kwargs)
        return self._thread.run(work, is_urgent=is_urgent)

    return submit


@implementer(IStorage, IFloorStorage)
class SqliteStorage:
    """
    An :class:`~hraftd.interfaces.IStorage` in one file in the node's data directory.

    Deferreds fail with :exc:`ValueError` if the new data is not a valid continuation of
    the stored data. In that case nothing is written, and the storage can still be used.
    Until :meth:`load` has been called, all other methods except :meth:`close` raise
    :exc:`RuntimeError`.
    """

    def __init__(
        self,
        data_dir: Path,
        node_id: str,
        reactor: IReactorFromThreads,
        new_thread: Callable[[Callable[[], bool]], Worker] | None = None,
        *,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        """
        Store the data directory and node id; :meth:`load` opens the database.

        :param data_dir: created with mode 0700 if it is missing.
        :param node_id: this node's id. A directory that belongs to another node is
            rejected.
        :param reactor: the reactor whose thread calls this object and receives the
            results.
        :param new_thread: creates a substitute for the :class:`DiskThread`, given the
            function that does the idle work.
        :param tuning: internal limits, which only tests change.
        """
        self._database = Database(data_dir, node_id, tuning)
        self._loaded_bytes = tuning.loaded_bytes
        new_thread = new_thread or partial(DiskThread, reactor)
        self._thread = new_thread(self._database.sweep)
        #: Called whenever the log has grown enough to make a check of the space due.
        self.on_growth: Callable[[], object] = lambda: None
        self._unreported_bytes = 0
        self._is_loaded = False
        self._has_jobs = False
        self._is_closed = False
        #: Deferreds to fire when the database is closed; ``None`` unless it is being
        #: closed.
        self._closing: list[Deferred[None]] | None = None

    def load(self) -> PersistentState:
        """
        See :meth:`hraftd.interfaces.IStorage.load`.

        Locks the file until :meth:`close`, so that neither another process nor another
        storage in this process can load it.
        """
        if self._is_loaded or self._is_closed:
            raise RuntimeError(
                "the storage can be loaded only once, and not after it has been closed"
            )
        stored = self._database.open(loaded_bytes=self._loaded_bytes)
        self._is_loaded = True
        if self._database.warning is not None:
            _log.warn("{warning}", warning=self._database.warning)
        if stored.snapshot is None:
            return stored
        return evolve(stored, pieces=self._read_stored_chunks(stored.pieces))

    def _read_stored_chunks(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the stored snapshot's chunks; fail if another operation has started."""
        remaining = iter(chunks)
        while True:
            if self._has_jobs:
                raise RuntimeError(
                    "the snapshot chunks must be read before any other storage "
                    "method is called"
                )
            chunk = next(remaining, None)
            if chunk is None:
                return
            yield chunk

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None = None,
        pieces: Sequence[Piece] = (),
        snapshot: Snapshot | None = None,
    ) -> Deferred[None]:
        """See :meth:`hraftd.interfaces.IStorage.save`."""
        saving = self._save(hard_state, entries, cluster_id, pieces, snapshot)
        self._unreported_bytes += sum(
            len(entry.payload) for entry in entries if isinstance(entry.payload, bytes)
        )
        if self._unreported_bytes >= _GROWTH_BYTES:
            self._unreported_bytes = 0
            self.on_growth()
        return saving

    _save = _on_thread(Database.write, is_urgent=True)
    save_floors = _on_thread(Database.write_floors, is_urgent=True)
    write_piece = _on_thread(Database.write_piece)
    compact = _on_thread(Database.compact)
    trim_log = _on_thread(Database.trim_log)
    read_piece = _on_thread(Database.read_piece)
    read_entries = _on_thread(Database.read_entries)
    note_committed = _on_thread(Database.note_committed)
    room_to_take = _on_thread(Database.room_to_take)
    room_to_receive = _on_thread(Database.room_to_receive)
    check_free_space = _on_thread(Database.check_free_space)

    @property
    def reserve(self) -> int | None:
        """The reserve's size in bytes; 0 if released, ``None`` if there is none."""
        return self._database.reserve.size

    @property
    def reserve_problem(self) -> str | None:
        """The reason the last ``check_free_space`` could not reserve space, if any."""
        return self._database.reserve.problem

    @property
    def room(self) -> Room:
        """The room that the last ``check_free_space`` found."""
        return self._database.reserve.measured

    def close(self) -> Deferred[None]:
        """
        See :meth:`hraftd.interfaces.IStorage.close`.

        By the time the Deferred fires, the write-ahead log has been checkpointed into
        the database and the disk thread has exited.
        """
        if not self._is_closed:
            self._is_closed = self._has_jobs = True
            if self._is_loaded:
                self._closing = []
                self._thread.run_last(self._database.close).addBoth(self._closed)
        if self._closing is None:
            return succeed(None)
        closed = Deferred[None]()
        self._closing.append(closed)
        return closed

    def _closed(self, result: Any) -> None:
        self._thread.stop()
        waiting = self._closing or []
        self._closing = None
        for closed in waiting:
            closed.callback(result)


@define(eq=False)
class DiskThread:
    """A thread that runs jobs one at a time. The first job starts it."""

    #: The reactor in whose thread all Deferreds fire.
    _reactor: IReactorFromThreads
    #: Does a little of the idle work, and returns whether there is more. Never raises.
    _idle: Callable[[], bool]
    #: A clock that never goes back.
    _seconds: Callable[[], float] = monotonic
    #: Seconds by which the other jobs, and the idle work, lag behind their shares.
    _owed_to_others: float = 0.0
    _owed_to_idle: float = 0.0
    #: Whether :meth:`run_last` was called. Its job must not overtake urgent ones.
    _is_ending: bool = False
    _urgent: deque[_Job] = field(factory=deque)
    _others: deque[_Job] = field(factory=deque)
    #: One ``True`` for each job in the two queues; ``False`` ends the thread.
    _calls: SimpleQueue[bool] = field(factory=SimpleQueue)
    _thread: Thread | None = None

    def run[T](self, work: Callable[[], T], *, is_urgent: bool = False) -> Deferred[T]:
        """
        Add a job to its queue, and return a Deferred with its result.

        :param is_urgent: whether the job goes ahead of all waiting non-urgent jobs.
        """
        if self._thread is None:
            # A daemon thread does not block the exit of a process that never closes its
            # storage. SQLite recovers from such an exit.
            self._thread = Thread(target=self._run, name="hraftd disk", daemon=True)
            self._thread.start()
        done = Deferred[T]()
        (self._urgent if is_urgent else self._others).append((work, done))
        self._calls.put(True)
        return done

    def run_last[T](self, work: Callable[[], T]) -> Deferred[T]:
        """Add the last job, which runs after all others."""
        self._is_ending = True
        return self.run(work)

    def stop(self) -> None:
        """Wait until all jobs have run and the thread has ended."""
        if self._thread is not None:
            self._calls.put(False)
            self._thread.join()
            self._thread = None

    def _run(self) -> None:
        while self._next():
            queue = self._urgent or self._others
            overtakes = (
                bool(self._others) and self._owed_to_others > 0 and not self._is_ending
            )
            if overtakes:
                queue = self._others
            work, done = queue.popleft()
            began = self._seconds()
            try:
                result = work()
            except Exception as error:
                self._reactor.callFromThread(done.errback, error)
            else:
                self._reactor.callFromThread(done.callback, result)
                del result
            # Otherwise the thread would keep these entries, which may be large, in
            # memory until the next job.
            del work, done
            seconds = self._seconds() - began
            self._owed_to_idle += seconds * _IDLE_SHARE
            if overtakes:
                self._owed_to_others -= seconds
            elif queue is self._urgent and self._others:
                self._owed_to_others += seconds * _OTHERS_SHARE

    def _next(self) -> bool:
        """
        Wait for the next job, doing idle work in the meantime.

        :return: ``True`` if there is a job to run, ``False`` if the thread should exit.
        """
        while (is_free := self._calls.empty()) or self._owed_to_idle > 0:
            began = self._seconds()
            if not self._idle():
                self._owed_to_idle = 0.0
                break
            if not is_free:
                self._owed_to_idle -= self._seconds() - began
        return self._calls.get()

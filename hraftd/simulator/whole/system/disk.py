"""A node's real SQLite storage, with the disk thread's jobs run in virtual time."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.storage.sqlite_storage import SqliteStorage

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hraftd.simulator.whole.system.reactor import SimulatedReactor


#: The longest time that a job takes on a healthy disk, in seconds.
FAST = 0.002


class SimulatedStorage(SqliteStorage):
    """A storage whose program can be killed at any moment."""

    def __init__(
        self,
        data_dir: Path,
        node_id: str,
        reactor: SimulatedReactor,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        self.disk = Disk(reactor)
        super().__init__(data_dir, node_id, reactor, self.disk.attach, tuning=tuning)

    def crash(self) -> None:
        """Close the database at once, without waiting for the queued jobs."""
        self.close()
        self.disk.run_last_job()


class Disk:
    """
    The stand-in for :class:`~hraftd.storage.sqlite_storage.DiskThread`.

    :ivar slowest: the longest time that a job takes, in seconds.
    """

    def __init__(self, reactor: SimulatedReactor) -> None:
        self.slowest = FAST
        self._reactor = reactor
        self._rng = reactor.program.network.rng
        self._idle_work: Callable[[], bool] = bool
        self._urgent: deque[tuple[Callable[[], Any], Deferred[Any]]] = deque()
        self._others: deque[tuple[Callable[[], Any], Deferred[Any]]] = deque()
        self._last_job: Callable[[], Any] | None = None
        self._is_busy = self._is_hung = False
        #: When the disk was last hung, or at work on a slow job.
        self._late_until = -inf

    def attach(self, idle_work: Callable[[], bool]) -> Disk:
        self._idle_work = idle_work
        return self

    def run[T](self, work: Callable[[], T], *, is_urgent: bool = False) -> Deferred[T]:
        done = Deferred[T]()
        (self._urgent if is_urgent else self._others).append((work, done))
        self._begin_next()
        return done

    def run_last[T](self, work: Callable[[], T]) -> Deferred[T]:
        self._last_job = work
        return self.run(work)

    def run_last_job(self) -> None:
        """Close the database now, whatever else is waiting."""
        if self._last_job is not None:
            self._last_job()

    def stop(self) -> None:
        self._last_job = None

    def hang(self) -> None:
        """Begin no more jobs until :meth:`resume` is called."""
        self._is_hung = True

    def resume(self) -> None:
        self._is_hung = False
        self._record_lateness(self._reactor.program.network.world.now)
        self._begin_next()

    def was_late_since(self, time: float) -> bool:
        """Return whether the disk has been hung or slow at any moment since then."""
        return self._is_hung or self._late_until >= time

    def _record_lateness(self, until: float) -> None:
        self._late_until = max(self._late_until, until)

    def _begin_next(self) -> None:
        queue = self._urgent or self._others
        if self._is_busy or self._is_hung or not queue:
            return
        # The real thread also lets other jobs overtake the urgent ones now and then.
        if self._others and self._last_job is None and self._rng.random() < 0.3:
            queue = self._others
        self._is_busy = True
        # The program may be killed before the data is written, or after that but before
        # it has learned of it.
        self._later(self._work, *queue.popleft())

    def _later(self, step: Callable[..., None], *arguments: object) -> None:
        program = self._reactor.program
        began = max(program.now, program.network.world.now)
        seconds = self.slowest * self._rng.uniform(0.05, 0.5)
        if self.slowest > FAST:
            self._record_lateness(began + seconds)
        program.network.world.at(began + seconds, program.process, step, *arguments)

    def _work(self, work: Callable[[], Any], done: Deferred[Any]) -> None:
        try:
            result = work()
        except Exception:
            result = Failure()
        if not self._urgent and self._last_job is None:
            self._idle_work()
        self._later(self._report, done, result)

    def _report(self, done: Deferred[Any], result: object) -> None:
        self._reactor.callFromThread(done.callback, result)
        self._is_busy = False
        self._begin_next()

"""
Simulated disks, which can be slow, hang, lose unsynced writes, fail or fill up.

A :class:`Disk` belongs to a machine and outlives the machine's processes. The disk's
content is in a :class:`~hraftd.storage.memory_storage.MemoryStorage`, which checks each
write as the real storage does. A process uses the disk through a
:class:`SimulatedStorage`.

As in the real storage, operations run one at a time, a save takes priority over other
queued operations, and each write is one transaction. After a crash, every write whose
Deferred had fired is on the disk. Any prefix of the remaining writes may be there too:
they reached the disk, but the process died before it was notified.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from hraftd.common.encoding.entries import decode_payload, encode_payload
from hraftd.interfaces import IStorage, StorageError
from hraftd.raft.messages import Entry, Piece
from hraftd.raft.ready import Ready
from hraftd.storage.memory_storage import MemoryStorage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from hraftd.interfaces import PersistentState
    from hraftd.raft.messages import HardState, Snapshot
    from hraftd.testing.testbed.checks.monitor import Monitor
    from hraftd.testing.testbed.clock import Process, World

#: The maximum duration of an operation on a healthy disk, in seconds.
FAST = 0.002

#: Seconds between checks of whether a hung disk has recovered.
_RETRY_SECONDS = 0.1


class InjectedDiskError(StorageError):
    """A disk error injected by the simulator."""


@define(eq=False)
class Disk:
    """The contents, speed and current faults of one machine's disk."""

    server_id: str
    rng: Random
    monitor: Monitor
    #: The contents of the disk.
    platter: MemoryStorage = field(factory=MemoryStorage)
    #: The minimum and maximum latency of an operation that does not stall, in seconds.
    fastest: float = 0.0001
    slowest: float = FAST
    #: Bytes per second. The latency is added to the transfer time.
    rate: float = 50 << 20
    #: How many operations per thousand stall, and the longest stall in seconds.
    stalls: int = 0
    longest_stall: float = 0.0
    #: The next write fails.
    breaks: bool = False
    #: All writes fail.
    is_full: bool = False
    #: No operation completes.
    is_hung: bool = False

    def open(self, world: World, process: Process) -> SimulatedStorage:
        return SimulatedStorage(world, process, self)

    def time_for(self, size: int) -> float:
        """Return a random duration in seconds for transferring ``size`` bytes."""
        if self.stalls and self.rng.randrange(1000) < self.stalls:
            return self.rng.uniform(self.slowest, self.longest_stall)
        return self.rng.uniform(self.fastest, self.slowest) + size / self.rate


@define(eq=False)
class _Operation:
    work: Callable[[], Deferred[Any]]
    size: int
    #: Called with the result of a write; ``None`` for a read.
    on_written: Callable[[Any], object] | None
    done: Deferred[Any] = field(factory=Deferred)

    def execute(self) -> Any:
        """Run the operation; return its result, or a Failure."""
        results: list[Any] = []
        self.work().addBoth(results.append)
        (result,) = results
        if self.on_written is not None and not isinstance(result, Failure):
            self.on_written(result)
        return result


@implementer(IStorage)
class SimulatedStorage:
    """One process's storage, backed by its machine's simulated disk."""

    def __init__(self, world: World, process: Process, disk: Disk) -> None:
        self._world = world
        self._process = process
        self._disk = disk
        self._platter = disk.platter
        #: The running operation, and the queues of urgent and ordinary operations.
        self._current: _Operation | None = None
        self._urgent: deque[_Operation] = deque()
        self._others: deque[_Operation] = deque()
        #: If set, the error with which all further operations fail.
        self._refusal: InjectedDiskError | None = None
        #: Called once, during the next write.
        self.on_write: Callable[[], object] | None = None
        #: The chunks written so far of this server's own snapshot.
        self._taken: list[Piece] = []

    def load(self) -> PersistentState:
        stored = self._platter.load()
        entries = [
            Entry(
                entry.index, entry.term, decode_payload(encode_payload(entry.payload))
            )
            for entry in stored.entries
        ]
        return evolve(stored, entries=entries)

    def crash(self) -> int:
        """Simulate a crash; return how many pending writes reached the disk."""
        waiting = self._take_all()
        reached = waiting[: self._disk.rng.randint(0, len(waiting))]
        written = [one for one in reached if one.on_written is not None]
        if self._must_fail:
            return 0
        for operation in written:
            operation.execute()
        return len(written)

    def _take_all(self) -> list[_Operation]:
        current = [] if self._current is None else [self._current]
        waiting = [*current, *self._urgent, *self._others]
        self._current = None
        self._urgent.clear()
        self._others.clear()
        return waiting

    @property
    def _must_fail(self) -> bool:
        return self._disk.breaks or self._disk.is_full

    # The queue.

    def _do(
        self,
        work: Callable[[], Deferred[Any]],
        size: int = 0,
        on_written: Callable[[Any], object] | None = None,
        *,
        is_urgent: bool = False,
    ) -> Deferred[Any]:
        """
        Queue a disk operation.

        :param on_written: given only for writes; called with the result once the write
            has reached the disk.
        """
        if self._refusal is not None:
            return fail(self._refusal)
        operation = _Operation(work, size, on_written)
        (self._urgent if is_urgent else self._others).append(operation)
        if self._current is None:
            self._begin()
        return operation.done

    def _begin(self) -> None:
        queue = self._urgent or self._others
        if queue:
            self._current = queue.popleft()
            seconds = self._disk.time_for(self._current.size)
            self._world.after(seconds, self._process, self._end)
            if self.on_write is not None and self._current.on_written is not None:
                moment = self._disk.rng.uniform(0, seconds)
                self._world.after(moment, None, self.on_write)
                self.on_write = None

    def _end(self) -> None:
        operation = self._current
        assert operation is not None
        if self._disk.is_hung:
            self._world.after(_RETRY_SECONDS, self._process, self._end)
            return
        if operation.on_written is not None and self._must_fail:
            self._fail_permanently(operation)
            return
        self._current = None
        result = operation.execute()
        self._begin()
        operation.done.callback(result)

    def _fail_permanently(self, operation: _Operation) -> None:
        """
        Fail ``operation``, a write, and every operation after it.

        Despite the error, the failed write may still reach the disk.
        """
        disk = self._disk
        what = "is full" if disk.is_full else "failed to write"
        self._refusal = InjectedDiskError(f"the disk of {disk.server_id} {what}")
        if not disk.is_full and disk.rng.random() < 0.5:
            operation.execute()
        disk.breaks = False
        for one in self._take_all():
            one.done.errback(self._refusal)

    # IStorage.

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None = None,
        *,
        pieces: Sequence[Piece] = (),
        snapshot: Snapshot | None = None,
    ) -> Deferred[None]:
        saved = Ready(
            hard_state=hard_state,
            entries=tuple(entries),
            pieces=tuple(pieces),
            snapshot=snapshot,
            calls=(),
            early_calls=(),
            fetches=(),
            committed=(),
            confirmed_reads=(),
            servers=None,
        )
        return self._do(
            lambda: self._platter.save(
                hard_state, entries, cluster_id, pieces=pieces, snapshot=snapshot
            ),
            sum(len(chunk.data) for chunk in pieces),
            lambda _: self._disk.monitor.saved(self._disk.server_id, saved),
            is_urgent=True,
        )

    def write_piece(self, piece: Piece) -> Deferred[bytes]:
        def written(_: bytes) -> None:
            if piece.offset == 0:
                self._taken.clear()
            self._taken.append(piece)

        return self._do(
            lambda: self._platter.write_piece(piece), len(piece.data), written
        )

    def compact(
        self, snapshot: Snapshot, trailing_entries: int, trailing_bytes: int
    ) -> Deferred[int]:
        def compacted(first_index: int) -> None:
            self._disk.monitor.compacted(
                self._disk.server_id, snapshot, self._taken, first_index
            )

        return self._do(
            lambda: self._platter.compact(snapshot, trailing_entries, trailing_bytes),
            on_written=compacted,
        )

    def note_committed(self, index: int) -> Deferred[None]:
        """Check the index, which a storage is free to lose in a crash."""
        self._disk.monitor.noted_commit(self._disk.server_id, index)
        return succeed(None)

    def read_piece(self, *which: Any) -> Deferred[bytes]:
        return self._do(lambda: self._platter.read_piece(*which))

    def read_entries(self, *which: int) -> Deferred[Sequence[Entry]]:
        return self._do(lambda: self._platter.read_entries(*which))

    def close(self) -> Deferred[None]:
        if self._refusal is not None:
            # The storage is already closed or broken, so there is nothing to wait for.
            return succeed(None)
        closing = self._do(self._platter.close)
        self._refusal = InjectedDiskError("this storage is closed")
        return closing

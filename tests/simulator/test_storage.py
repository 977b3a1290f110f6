"""Simulated disks: what survives a crash, and how they fail."""

from random import Random
from typing import TYPE_CHECKING

import pytest
from attrs import define, field
from zope.interface.verify import verifyObject

from hraftd.interfaces import IStorage, StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.testing.testbed.checks.monitor import Monitor
from hraftd.testing.testbed.clock import Process, World
from hraftd.testing.testbed.storage import Disk, SimulatedStorage
from hraftd.testing.testbed.trace import Transcript

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure


class Blind(Monitor):
    """Counts what reaches the disk, whatever it is."""

    saves = 0

    def saved(self, *_: object) -> None:
        self.saves += 1


@define
class Bench:
    """One disk and the process that uses it."""

    seed: int = 0
    world: World = field(factory=World)
    process: Process = field(factory=lambda: Process("s1"))
    monitor: Blind = field(init=False)
    disk: Disk = field(init=False)
    storage: SimulatedStorage = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.monitor = Blind(Transcript(self.world))
        self.disk = Disk("s1", Random(self.seed), self.monitor)
        self.open()

    def open(self) -> list[int]:
        """Reopen the disk, and return the indexes of its entries."""
        self.storage = SimulatedStorage(self.world, self.process, self.disk)
        return [entry.index for entry in self.storage.load().entries]

    def save(self, index: int) -> Deferred[None]:
        return self.storage.save(HardState(1), [Entry(index, 1, b"x")])


def test_simulated_storage_provides_the_storage_interface() -> None:
    verifyObject(IStorage, Bench().storage)


def test_crash_keeps_acknowledged_writes_and_a_prefix_of_pending_ones() -> None:
    """Any prefix of the pending writes may survive too."""
    found = set()
    for seed in range(30):
        bench = Bench(seed)
        acknowledged = bench.save(1)
        bench.world.run_until(1.0)
        assert acknowledged.called
        under_way = [bench.save(2), bench.save(3), bench.save(4)]
        written = bench.storage.crash()
        bench.process.is_alive = False
        bench.world.run_until(2.0)
        assert not any(one.called for one in under_way)
        left = bench.open()
        assert left == list(range(1, len(left) + 1))
        assert len(left) == written + 1 == bench.monitor.saves
        found.add(len(left))
    assert found == {1, 2, 3, 4}


def test_save_is_asynchronous_and_runs_before_queued_reads() -> None:
    bench = Bench()
    ended: list[str] = []
    bench.save(1).addCallback(lambda _: ended.append("first"))
    for _ in range(2):
        reading = bench.storage.read_entries(1, 1, 100)
        reading.addCallback(lambda _: ended.append("read"))
    bench.save(2).addCallback(lambda _: ended.append("second"))
    assert not ended
    bench.world.run_until(1.0)
    assert ended == ["first", "second", "read", "read"]


@pytest.mark.parametrize("is_full", [False, True])
def test_failed_disk_refuses_everything_until_it_is_reopened(
    is_full: bool,
) -> None:
    """After a failed save all operations fail. A full disk has written nothing."""
    counts = set()
    for seed in range(20):
        bench = Bench(seed)
        bench.disk.breaks, bench.disk.is_full = not is_full, is_full
        errors: list[Failure] = []
        bench.save(1).addErrback(errors.append)
        bench.storage.read_entries(1, 1, 100).addErrback(errors.append)
        bench.world.run_until(1.0)
        bench.save(2).addErrback(errors.append)
        assert [error.check(StorageError) for error in errors] == [StorageError] * 3
        bench.disk.is_full = False
        counts.add(len(bench.open()))
        bench.save(1)
        bench.world.run_until(2.0)
        assert bench.open() == [1]
    # A failed save may or may not be on the disk, unless the disk was full.
    assert counts == ({0} if is_full else {0, 1})


def test_close_waits_for_pending_operations_and_refuses_new_ones() -> None:
    bench = Bench()
    saving, closed = bench.save(1), bench.storage.close()
    assert not closed.called
    bench.world.run_until(1.0)
    assert saving.called
    assert closed.called
    refused: list[Failure] = []
    bench.save(2).addErrback(refused.append)
    assert refused[0].check(StorageError)
    assert bench.storage.close().called

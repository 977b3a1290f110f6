"""The simulator's view of a synced log is what a node finds after a power cut."""

import os
import sqlite3
from contextlib import closing
from random import Random

import pytest

from hraftd.raft.messages import Entry, HardState
from hraftd.simulator.whole.checks.synced_log import SyncedLog
from hraftd.simulator.whole.system.syncs import can_intercept_sqlite, intercepting
from hraftd.simulator.whole.system.volume import Volume
from hraftd.storage.database import Database

pytestmark = pytest.mark.skipif(
    os.name == "nt"
    or not can_intercept_sqlite()
    or not hasattr(sqlite3.Connection, "deserialize"),
    reason="needs POSIX, and SQLite's VFS and serialization",
)


class Disk:
    """A database on a volume, whose synced log is read after each sync."""

    def __init__(self, volume):
        self.volume = volume
        self.before_sync = lambda: None
        self.errors = []

    def open(self):
        self.database = Database(self.volume.root, "s1")
        self.log = SyncedLog(self.volume, self.database.file)
        return self.database.open()

    def sync(self, status, written):
        self.before_sync()
        if not self.volume.is_frozen and self.volume.knows(status, after_scan=True):
            self.volume.sync(status, written)
            try:
                self.log.refresh(only_wal=self.volume.name_of(status).endswith("-wal"))
            except sqlite3.DatabaseError as error:
                self.errors.append(str(error))

    def restart(self):
        self.before_sync = lambda: None
        with self.volume.releasing_files():
            self.database.close()
        return self.open()


@pytest.fixture
def disk(tmp_path):
    with closing(Volume(tmp_path / "s1")) as volume:
        disk = Disk(volume)
        with intercepting(disk.sync):
            disk.open()
            yield disk
            disk.database.close()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_log_follows_appends_truncations_checkpoints_and_torn_writes(disk, seed):
    rng, terms = Random(seed), []
    for term in range(1, 40):
        first = rng.randint(max(len(terms) - 3, 1), len(terms) + 1)
        payload = rng.randbytes(rng.choice((10, 5000, 200_000)))
        entries = [Entry(first + n, term, payload) for n in range(rng.randint(1, 3))]
        if rng.random() < 0.15:
            disk.before_sync = lambda: disk.volume.cut_power(rng)
        disk.database.write(HardState(term, "s2"), entries)
        if disk.volume.is_frozen:
            terms = [entry.term for entry in disk.restart().entries]
        else:
            terms[first - 1 :] = [term] * len(entries)
            assert (disk.log.term, disk.log.vote) == (term, "s2")
        for index in range(1, len(terms) + 3):
            held = [each for each in range(1, term + 1) if disk.log.holds(index, each)]
            assert held == terms[index - 1 : index]
    assert not disk.errors


def test_kill_before_a_sync_keeps_the_write_and_nothing_after_it(disk):
    disk.database.write(HardState(1), [Entry(1, 1, b"first")])
    disk.before_sync = disk.volume.freeze
    disk.database.write(None, [Entry(2, 1, b"second")])
    disk.database.write(None, [Entry(3, 1, b"after the kill")])
    assert not disk.log.holds(2, 1)
    assert [entry.payload for entry in disk.restart().entries] == [b"first", b"second"]


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ('DELETE FROM log WHERE "index" = 1', "entry 1 is missing"),
        ("UPDATE hard_state SET current_term = 1", "entry 2 is from a later term"),
        ("UPDATE snapshot SET last_index = 1, size = 9", "snapshot at 1 is incomplete"),
    ],
)
def test_data_that_no_node_could_start_from_is_reported(disk, sql, error):
    disk.database.write(HardState(2), [Entry(1, 1, b"a"), Entry(2, 2, b"b")])
    assert not disk.errors
    disk.database._file.execute([(sql, ())])
    assert error in disk.errors[0]

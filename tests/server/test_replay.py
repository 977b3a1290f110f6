"""A server starts from a long log without holding it in memory."""

import tracemalloc
from contextlib import closing, contextmanager
from itertools import chain
from math import inf
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hraftd.common.tuning import Tuning
from hraftd.interfaces import StorageError
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.log import size_of
from hraftd.raft.messages import Entry, HardState, NoOp, Piece
from hraftd.server.capabilities import MachineCapabilities
from hraftd.server.raft_server import RaftServer
from hraftd.server.replay import Replay
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.snapshots.space import Waste
from hraftd.storage import SqliteStorage
from hraftd.storage.database import Database
from tests.tools.disks import ALL, CLUSTER, MEMBERS, NODE, Turns, snapshot_of
from tests.tools.peers import build_links
from tests.tools.servers import ServerGroup

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

pytestmark = pytest.mark.medium

KIB = 1 << 10


def setting(key: str, value: str) -> bytes:
    return encode_command(Set(((key, value),)))


def log_of(payloads: Sequence[bytes | NoOp]) -> list[Entry]:
    """Return a log that begins with the members; each term has ten entries."""
    numbered = enumerate([MEMBERS, *payloads], 1)
    return [Entry(index, 1 + index // 10, payload) for index, payload in numbered]


def state_after(entries: Sequence[Entry]) -> list[bytes]:
    store = KeyValueStore()
    for entry in entries:
        if isinstance(entry.payload, bytes):
            store.apply(entry.index, entry.payload)
    return list(store.snapshot())


def write(path: Path, log: Sequence[Entry], covered: int, committed: int) -> None:
    """Store a log, all of which is kept beside the snapshot of its first entries."""
    with closing(Database(path, NODE, Tuning(row_bytes=100))) as database:
        database.open()
        database.write(HardState(log[-1].term), log, CLUSTER)
        if covered:
            chunk = Piece(0, *state_after(log[:covered]))
            database.write_piece(chunk)
            snapshot = snapshot_of([chunk], covered, log[covered - 1].term)
            database.compact(snapshot, ALL, ALL)
        database.note_committed(committed)


@contextmanager
def recovered(
    path: Path, loaded_bytes: float
) -> Iterator[tuple[RaftServer, KeyValueStore]]:
    tuning = Tuning(
        loaded_bytes=loaded_bytes,
        history_bytes=16 * KIB,
        undo_bytes=16 * KIB,
        unmeasured_bytes=KIB,
        least_shrinkage_bytes=KIB,
    )
    clock, turns, store = Clock(), Turns(), KeyValueStore(tuning)
    storage = SqliteStorage(path, NODE, turns, tuning=tuning)
    peers = build_links(NODE, clock, clock=clock)
    policy = SnapshotPolicy(threshold_bytes=100 * KIB)
    try:
        server = RaftServer(
            NODE, storage, store, peers, clock, snapshots=policy, tuning=tuning
        )
        yield server, store
    finally:
        turns.wait_for(storage.close())


@pytest.mark.parametrize("seed", range(30))
def test_each_entry_is_either_applied_or_loaded(tmp_path: Path, seed: int) -> None:
    rng = Random(seed)
    log = log_of(
        [
            setting(rng.choice("abc"), "x" * rng.randrange(80))
            if number % 7
            else NoOp()
            for number in range(40)
        ]
    )
    covered = rng.choice([0, len(log), rng.randrange(len(log))])
    committed = rng.choice([0, len(log), rng.randrange(len(log))])
    write(tmp_path, log, covered, committed)
    with recovered(tmp_path, rng.choice([0, 1000, 5000, inf])) as (server, store):
        applied, core = server.last_applied, server.consensus
        assert covered <= applied <= core.commit_index == max(covered, committed)
        assert list(store.snapshot()) == state_after(log[:applied])
        assert list(core.log.between(applied + 1, len(log))) == log[applied:]
        assert core.log.configuration == MEMBERS
        assert all(core.log.matches(entry.index, entry.term) for entry in log)
        following = core.ready().committed
        assert list(following) == log[applied : core.commit_index]


@pytest.mark.parametrize("covered", [0, 200, 400])
def test_start_needs_a_fraction_of_the_log_in_memory(
    tmp_path: Path, covered: int
) -> None:
    log = log_of([setting("key", "x" * 20 * KIB)] * 400)
    write(tmp_path, log, covered, committed=len(log))
    tracemalloc.start()
    try:
        with recovered(tmp_path, loaded_bytes=100 * KIB):
            _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 400 * 20 * KIB / 8


@pytest.mark.parametrize(("covered", "committed"), [(0, 0), (0, 9), (9, 0), (5, 12)])
def test_older_entries_are_the_committed_ones_that_were_not_loaded(
    tmp_path: Path, covered: int, committed: int
) -> None:
    log = log_of([setting("key", "x" * 200)] * 11)
    write(tmp_path, log, covered, committed)
    for loaded_bytes, older in (0, max(covered, committed)), (inf, 0):
        with closing(Database(tmp_path, NODE)) as database:
            stored = database.open(loaded_bytes=loaded_bytes)
            assert [*chain.from_iterable(stored.older_entries)] == log[:older]
            assert [*stored.entries] == log[older:]
            assert bool(stored.older_entries) == bool(older)


class Recorder:
    """A state machine without any of the optional methods."""

    def __init__(self) -> None:
        self.applied: list[int] = []

    def apply(self, index: int, command: bytes) -> None:
        self.applied.append(index)


class NoOpRecorder(Recorder):
    """It asks for a snapshot after the no-op at index 5."""

    def apply_no_op(self, index: int, term: int) -> bool:
        self.applied.append(index)
        return index == 5


@pytest.mark.parametrize("covered", range(8))
def test_replay_applies_each_entry_after_the_snapshot_once(covered: int) -> None:
    log = log_of([b"a", NoOp(), b"b", NoOp(), b"c", NoOp()])
    batches = [log[:3], log[3:]]
    snapshot = snapshot_of([], covered, 1) if covered else None
    stored = SimpleNamespace(snapshot=snapshot, older_entries=batches)
    for machine, known in (Recorder(), [2, 4, 6]), (NoOpRecorder(), range(2, 8)):
        capabilities = MachineCapabilities.of(machine)
        waste = Waste(capabilities.least_snapshot_size, Tuning())
        replay = Replay(machine, capabilities, waste)
        assert [*replay.apply(stored)] == batches
        assert machine.applied == [index for index in known if index > covered]
        assert replay.must_cover == (5 if 5 in machine.applied else 0)
        assert replay.size == sum(map(size_of, log[covered:]))


@pytest.mark.parametrize("asks", [False, True])
def test_replayed_no_op_can_make_a_snapshot_necessary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asks: bool
) -> None:
    monkeypatch.setattr(KeyValueStore, "apply_no_op", lambda *_: asks)
    log = log_of([NoOp(), setting("key", "x")])
    write(tmp_path, log, covered=0, committed=len(log))
    with recovered(tmp_path, loaded_bytes=0) as (server, _):
        assert server._parts.snapshots.is_needed == asks


def test_commit_index_is_recorded_whenever_enough_has_been_applied() -> None:
    """A start has to load all later entries, however quickly they were written."""
    command = setting("key", "x" * KIB)
    period = 3
    limit = period * size_of(Entry(1, 1, command))
    group = ServerGroup(tuning=Tuning(unrecorded_bytes=limit))
    server = group.first("a")
    group.clock.advance(2)
    began, recorded = server.last_applied, []
    group.monitor.noted_commit = lambda _, index: recorded.append(index - began)
    for _ in range(3 * period):
        group.settled(server.propose(command))
    assert recorded == [period, 2 * period, 3 * period]


def test_replayed_entries_count_towards_the_next_snapshot(tmp_path: Path) -> None:
    log = log_of([setting("key", "x" * 20 * KIB)] * 6)
    write(tmp_path, log, covered=0, committed=len(log))
    with recovered(tmp_path, loaded_bytes=0) as (server, _):
        assert server._parts.snapshots.is_needed


@pytest.mark.parametrize("covered", [0, 11, 21])
@pytest.mark.parametrize(("deleted", "has_halved"), [(9, False), (11, True)])
def test_data_that_halved_in_the_replayed_entries_is_noticed(
    tmp_path: Path, covered: int, deleted: int, has_halved: bool
) -> None:
    """Otherwise every later start would pass through the larger state again."""
    sets = [setting(str(key), "x" * 2 * KIB) for key in range(20)]
    log = log_of([*sets, *(encode_command(Delete(str(it))) for it in range(deleted))])
    write(tmp_path, log, covered, committed=len(log))
    with recovered(tmp_path, loaded_bytes=0) as (server, _):
        assert server._parts.snapshots._is_wasteful == has_halved


def test_unknown_command_stops_the_start_and_leaves_the_file_unlocked(
    tmp_path: Path,
) -> None:
    log = log_of([b"\xff", *[setting("key", "x" * 200)] * 5])
    write(tmp_path, log, covered=0, committed=len(log))
    for _ in range(2):
        with (
            pytest.raises(StorageError, match=r"entry 2 .* by a newer hraftd"),
            recovered(tmp_path, loaded_bytes=0),
        ):
            pass

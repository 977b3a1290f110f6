"""
What a follower would find on its disk if it crashed at any moment of a slow save.

A real server follows made-up leaders that keep replacing its entries. The test decides
when each of the disk's jobs runs, and when the server learns of that. After each job
and each response, it checks what a restart would load.
"""

from collections import deque
from copy import copy
from functools import partial
from hashlib import blake2b
from random import Random
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import pytest
from attrs import define, evolve
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.task import Clock
from zope.interface import implementer

from hraftd.errors import DiskStalled, Stopped
from hraftd.interfaces import IFloorChecks
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import (
    AppendEntries,
    Entry,
    InstallSnapshot,
    Piece,
    Position,
    RequestVote,
    Snapshot,
)
from hraftd.raft.ready import STALL_TICKS
from hraftd.server.raft_server import RaftServer
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.disks import CLUSTER
from tests.tools.seeds import SEED
from tests.tools.servers import member

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from hraftd.interfaces import PersistentState

pytestmark = pytest.mark.medium

#: With five voters, the others can elect leaders and commit without the follower.
ME, OTHERS = "a", "bcde"
MEMBERS = Configuration(tuple(map(member, ME + OTHERS)))


class Platter(MemoryStorage):
    """What is on the disk, including the parts that a storage need not support."""

    committed = 0
    floors: Mapping[str, Position] = MappingProxyType({})

    def load(self) -> PersistentState:
        return evolve(super().load(), committed=self.committed, floors=self.floors)

    def note_committed(self, index: int) -> None:
        self.committed = index

    def save_floors(self, _: str, floors: Mapping[str, Position]) -> None:
        self.floors = floors


class SlowStorage:
    """Queues each call as a job, as the disk thread does."""

    def __init__(self, platter: Platter) -> None:
        self.load = platter.load
        self.urgent: deque[Any] = deque()
        self.others: deque[Any] = deque()
        #: The jobs that have run, but whose results the server has not been given.
        self.reports: deque[Any] = deque()
        for name in ("save", "save_floors"):
            setattr(self, name, partial(_queue, self.urgent, getattr(platter, name)))
        self.close = partial(_queue, self.others, bool)
        for name in ("note_committed", "write_piece", "read_piece", "compact"):
            setattr(self, name, partial(_queue, self.others, getattr(platter, name)))


def _queue(jobs: deque[Any], *call: Any, **options: Any) -> Deferred[Any]:
    done: Deferred[Any] = Deferred()
    jobs.append((partial(*call, **options), done))
    return done


class Commands:
    """A state machine that only collects its commands."""

    def __init__(self) -> None:
        self.data = b"."

    def apply(self, index: int, command: bytes) -> None:
        self.data += command

    def snapshot(self) -> Iterator[bytes]:
        return (chunk for chunk in [self.data])

    def restore(self) -> Restoration:
        return Restoration(self)


@define
class Restoration:
    commands: Commands
    data: bytes = b""

    def add(self, piece: bytes) -> None:
        self.data += piece

    def finish(self) -> None:
        self.commands.data = self.data


@implementer(IFloorChecks)
class NoPeers:
    """Links that never open. The test passes the leaders' requests in directly."""

    def configure(self, *_: object) -> None:
        """Connect to nobody."""

    def is_linked(self, _: str) -> bool:
        return False

    def call(self, *_: object) -> Deferred[Any]:
        return fail(ConnectionError())

    ask = probe = call

    def enforce_floors(self, floors: Any) -> None:
        floors.enforce()


def state_after(entries: Sequence[Entry]) -> bytes:
    return b"." + b"".join(entry.payload for entry in entries[1:])


class Follower:
    """The server, the leaders' history, and what the server has promised them."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.platter = rng, Platter()
        #: The log of each term's leader.
        self.logs = {1: [Entry(1, 1, MEMBERS)]}
        self.term, self.committed = 1, 1
        #: The latest vote, and the latest leader's term with its highest entry.
        self.vote, self.acknowledged = (0, ""), (0, 0)
        #: The leaders' floor for another voter, and what it was before each entry.
        self.floor = Position(1, 1)
        self.floors: dict[Entry, Position] = {}
        self.errors: list[Any] = []
        self.start()

    @property
    def log(self) -> list[Entry]:
        return self.logs[self.term]

    @property
    def leader(self) -> str:
        return OTHERS[self.term % len(OTHERS)]

    # The server's life.

    def start(self) -> None:
        """Start the server, after a crash unless this is the first time."""
        self.clock, self.commands = Clock(), Commands()
        self.storage = SlowStorage(self.platter)
        self.server = RaftServer(
            ME,
            self.storage,
            self.commands,
            NoPeers(),
            self.clock,
            rng=Random(self.rng.random()),
            snapshots=SnapshotPolicy(self.rng.choice((3, 1000)), 1 << 30, 0, 0),
            on_failure=self.errors.append,
        )
        self.server.expect_cluster(CLUSTER)
        self.server.startService()
        self.is_admitted = False
        admitted = self.server.admit(CLUSTER)
        admitted.addCallback(lambda _: setattr(self, "is_admitted", True))
        admitted.addErrback(lambda failure: failure.trap(Stopped))
        self.read_disk()

    def stop(self) -> None:
        """Begin to shut down, and crash before the disk has finished."""
        self.server.stopService()
        self.run_job()
        self.start()

    def wait(self) -> None:
        [ticks] = self.rng.choices((2, 10, 20, STALL_TICKS), (10, 20, 10, 1))
        self.clock.pump([TICK] * ticks)

    # The disk.

    def run_job(self) -> None:
        disk = self.storage
        queues = [queue for queue in (disk.urgent, disk.others) if queue]
        if queues:
            work, done = self.rng.choice(queues).popleft()
            disk.reports.append((maybeDeferred(work), done))
            self.read_disk()
        while disk.reports and self.rng.random() < 0.7:
            result, done = disk.reports.popleft()
            result.chainDeferred(done)

    def read_disk(self) -> None:
        self.stored = copy(self.platter).load()
        self.check()

    # The other servers.

    def elect(self) -> None:
        """Begin a term whose leader may lack any entry that is not committed."""
        committed = self.log[: self.committed]
        logs = [log for log in self.logs.values() if log[: self.committed] == committed]
        log = self.rng.choice(logs)
        self.term += 1
        self.logs[self.term] = log[: self.rng.randint(self.committed, len(log))]
        last = self.log[-1]
        self.append()
        if self.rng.random() < 0.5:
            for name in self.rng.sample([self.leader, "x"], 2):
                self.send(
                    RequestVote(self.term, name, last.index, last.term, False, True)
                )

    def append(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            index = len(self.log) + 1
            self.log.append(Entry(index, self.term, b"%d/%d " % (index, self.term)))

    def replicate(self) -> None:
        rng, log = self.rng, self.log
        if rng.random() < 0.5:
            self.append()
        if rng.random() < 0.3:
            own = [entry.index for entry in log if entry.term == self.term]
            self.committed = max(self.committed, rng.choice(own))
        theirs = self.server.consensus.log
        known = [it.index for it in log if theirs.contains(Position(it.term, it.index))]
        previous = max(max(known, default=0) - rng.choice((0, 0, 0, 2)), 0)
        entries = tuple(log[previous : previous + rng.choice((0, 1, 9, 9))])
        self.send_floors(entries)
        term = log[previous - 1].term if previous else 0
        self.send(
            AppendEntries(
                self.term, self.leader, previous, term, entries, self.committed
            )
        )

    def send_floors(self, entries: Sequence[Entry]) -> None:
        if self.rng.random() < 0.2:
            self.floor = Position(self.log[self.committed - 1].term, self.committed)
        self.server.voter_floors.receive({"b": self.floor}, self.term)
        for entry in entries:
            self.floors.setdefault(entry, self.floor)

    def send_snapshot(self) -> None:
        if self.rng.random() < 0.7:
            self.append()
            self.committed = self.rng.randint(len(self.log) - 1, len(self.log))
        entries = self.log[: self.committed]
        data, last = state_after(entries), entries[-1]
        digest = blake2b(data, digest_size=32).digest()
        snapshot = Snapshot(last.index, last.term, MEMBERS, len(data), digest)
        self.send(
            InstallSnapshot(self.term, self.leader, snapshot, Piece(0, data), True)
        )

    def send(self, request: Any) -> None:
        response = self.server.handle(request)
        response.addCallback(self.record, request)
        response.addErrback(lambda failure: failure.trap(DiskStalled, Stopped))
        response.addErrback(self.errors.append)

    def record(self, response: Any, request: Any) -> None:
        """Record what a response promises, and check that at once."""
        index = 0
        match request:
            case RequestVote() if response.vote_granted:
                assert request.term > self.vote[0], "it has voted twice"
                self.vote = request.term, request.candidate_id
            case AppendEntries() if response.success:
                index = request.prev_log_index + len(request.entries)
                assert self.stored.hard_state.votes_from is not None
            case InstallSnapshot() if response.next_offset == request.snapshot.size:
                index = request.snapshot.last_index
        if index:
            self.acknowledged = max(self.acknowledged, (request.term, index))
        self.check()

    # The judge.

    def check(self) -> None:
        """Check the stored data against the history and the server's promises."""
        stored, committed = self.stored, self.log[: self.committed]
        term, vote = stored.hard_state.current_term, stored.hard_state.voted_for
        covered = stored.snapshot.last_index if stored.snapshot else 0
        assert covered <= self.committed, "the snapshot is not committed"
        if covered:
            assert b"".join(stored.pieces) == state_after(committed[:covered])
        log = committed[:covered] + [it for it in stored.entries if it.index > covered]
        if log:
            assert log[-1].term <= term, "an entry is stored without its term"
            assert log == self.logs[log[-1].term][: len(log)], "no leader had this log"
        assert log[: stored.committed] == committed[: stored.committed], (
            "a restart would apply an entry that is not committed"
        )
        assert stored.committed <= self.committed
        if self.is_admitted:
            assert stored.cluster_id == CLUSTER, "the cluster's id would be lost"
        if self.vote[0] >= term > 0:
            assert (term, vote) == self.vote, "a vote would be lost"
        leader_term, index = self.acknowledged
        assert term >= max(leader_term, self.vote[0]), "a term would be lost"
        if index:
            # Only a later leader may replace entries, and only those that it lacks.
            promised = self.logs[leader_term][:index]
            for later in range(leader_term + 1, term + 1):
                pairs = zip(promised, self.logs[later], strict=False)
                promised = [entry for entry, theirs in pairs if entry is theirs]
            assert log[: len(promised)] == promised, (
                "an acknowledged entry would be lost"
            )
        for entry in stored.entries:
            if entry in self.floors:
                floor = stored.floors.get("b", Position(0, 0))
                assert floor >= self.floors[entry], (
                    "an entry is stored before its floor"
                )
        assert state_after(committed).startswith(self.commands.data)


def run(seed: int) -> None:
    rng = Random(seed)
    follower = Follower(rng)
    steps = {
        follower.replicate: 20,
        follower.run_job: rng.choice((8, 16)),
        follower.wait: 8,
        follower.elect: 5,
        follower.send_snapshot: rng.choice((0, 3, 8)),
        follower.start: 1,
        follower.stop: 0.5,
    }
    for step in rng.choices([*steps], [*steps.values()], k=200):
        step()
        if rng.random() < 0.7:
            follower.clock.advance(0)
        for failure in follower.errors:
            failure.raiseException()
        follower.check()


@pytest.mark.parametrize("number", range(20))
def test_follower_could_crash_at_any_moment(number: int) -> None:
    run(SEED + number)

"""
The simulator's cluster, under the direct control of a test.

Nothing is random here, and neither messages nor disks take time. A test can hold back
messages or disk operations (:attr:`ServerGroup.holds`, :meth:`HeldDisk.hold`) and
release them later. The simulator's monitor checks all servers after each event.
"""

from functools import partial
from itertools import permutations
from math import inf
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field, frozen
from twisted.internet.defer import Deferred, fail

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.peers.outbound import NotConnected
from hraftd.raft.configuration import Server
from hraftd.raft.ready import Timing
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import ANNOUNCE_SECONDS, TICK
from hraftd.testing.testbed.checks.monitor import Monitor, MonitoredStore
from hraftd.testing.testbed.clock import Process, ProcessClock, World
from hraftd.testing.testbed.machines import Machine, SimulatedCluster
from hraftd.testing.testbed.network import Connection, MessageStream
from hraftd.testing.testbed.storage import Disk, SimulatedStorage
from hraftd.testing.testbed.trace import Transcript

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.python.failure import Failure

    from hraftd.interfaces import PersistentState
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.raft.messages import Entry, HardState, Snapshot
    from hraftd.server.leadership.leases import LeasePolicy
    from hraftd.server.raft_server import RaftServer

#: A delay of up to this many seconds counts as instant. Every timer is at least twice
#: as long.
_AT_ONCE = 0.0005


def member(server_id: str) -> Server:
    return Server(server_id, f"{server_id}:12000", f"{server_id}:11000")


def documented(server_id: str) -> Server:
    """Return a server such as ``node0`` with the addresses used in the docs."""
    number = server_id.removeprefix("node")
    return Server(server_id, f"localhost:1200{number}", f"localhost:1100{number}")


def set_command(key: str, value: str) -> bytes:
    return encode_command(Set(((key, value),)))


class HeldWorld(World):
    """A world in which the test advances time."""

    def settle(self) -> None:
        """Let everything happen that takes no time."""
        queue = self._queue
        while queue and queue[0][0] < self.now + _AT_ONCE:
            self.run_until(queue[0][0])

    def advance_except(self, clocks: Sequence[ProcessClock], seconds: float) -> None:
        """Advance time, except for the processes that use these clocks."""
        stopped = [clock.process for clock in clocks]
        waiting = [
            (time, event)
            for time, place, event in self._queue
            if event.place == place and event.process in stopped
        ]
        for _, event in waiting:
            event.place = -1
        self.run_until(self.now + seconds)
        for clock in clocks:
            clock.began += seconds
        for time, event in waiting:
            if event.place == -1:
                self.put(time + seconds, event)


class WorldClock(ProcessClock):
    """The test's own clock, which drives all the others."""

    def __init__(self, world: HeldWorld) -> None:
        super().__init__(world, Process("the test"))
        self._moves = world
        #: The nominal time. The world is ahead of it by the delays that counted as
        #: instant.
        self._due = 0.0

    def advance(self, seconds: float) -> None:
        self._due = max(self._due + seconds, self._moves.now - _AT_ONCE)
        self._moves.run_until(self._due)
        self._moves.settle()

    def pump(self, steps: Sequence[float]) -> None:
        for seconds in steps:
            self.advance(seconds)


class _HeldStorage(SimulatedStorage):
    def __init__(self, world: HeldWorld, process: Process, disk: HeldDisk) -> None:
        super().__init__(world, process, disk)
        self._held = disk

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None = None,
        **received: Any,
    ) -> Deferred[None]:
        self._held.saves.append((hard_state, entries, cluster_id))
        return super().save(hard_state, entries, cluster_id, **received)

    def compact(self, snapshot: Snapshot, *trailing: int) -> Deferred[int]:
        def compacted(first_index: int) -> int:
            self._held.compacted.append(snapshot)
            return first_index

        return super().compact(snapshot, *trailing).addCallback(compacted)

    def read_entries(self, *which: int) -> Deferred[Sequence[Entry]]:
        self._held.read.append(which)
        return super().read_entries(*which)

    def crash(self) -> int:
        self._held.waiting.clear()
        return super().crash()

    def _do(
        self,
        work: Callable[[], Deferred[Any]],
        size: int = 0,
        on_written: Callable[[Any], object] | None = None,
        *,
        is_urgent: bool = False,
    ) -> Deferred[Any]:
        begin = partial(super()._do, work, size, on_written, is_urgent=is_urgent)
        kind = "save" if is_urgent else "snapshot" if on_written else "read"
        if kind not in self._held.kinds or work == self._platter.close:
            return begin()
        done: Deferred[Any] = Deferred()
        self._held.waiting.append((kind, begin, done))
        return done


@define(eq=False)
class HeldDisk(Disk):
    """A disk that takes no time, unless a test holds back its operations."""

    world: HeldWorld = field(kw_only=True)
    fastest: float = 0.0
    slowest: float = 0.0
    rate: float = inf
    #: The kinds of operations to hold back: ``save``, ``read`` and ``snapshot`` (each
    #: chunk, and the final step).
    kinds: set[str] = field(factory=set)
    waiting: list[tuple[str, Callable[[], Deferred[Any]], Deferred[Any]]] = field(
        factory=list
    )
    #: The content of each save, the server's own snapshots, and which entries were
    #: read.
    saves: list[tuple[HardState | None, Sequence[Entry], str | None]] = field(
        factory=list
    )
    compacted: list[Snapshot] = field(factory=list)
    read: list[tuple[int, ...]] = field(factory=list)

    def open(self, world: World, process: Process) -> SimulatedStorage:
        return _HeldStorage(self.world, process, self)

    def load(self) -> PersistentState:
        return self.platter.load()

    def hold(self, *kinds: str) -> None:
        self.kinds.update(kinds or ["save"])

    def waits(self, kind: str = "save") -> int:
        """Return how many operations of a kind are being held back."""
        return sum(kind == one for one, _, _ in self.waiting)

    def finish(self, kind: str = "save", error: Exception | None = None) -> None:
        """Complete the oldest held operation of a kind, or fail it."""
        oldest = next(one for one in self.waiting if one[0] == kind)
        self.waiting.remove(oldest)
        _, begin, done = oldest
        (begin() if error is None else fail(error)).chainDeferred(done)
        self.world.settle()

    def release(self) -> None:
        """Release all held operations, and stop holding new ones."""
        self.kinds.clear()
        while self.waiting:
            self.finish(self.waiting[0][0])


@frozen(eq=False)
class Message:
    """A request from one server to another, or the answer to it."""

    request: object
    #: ``None`` for a request.
    response: object
    _connection: Connection
    _number: int
    _arrive: Callable[[], object]

    @property
    def sender(self) -> str:
        ends = self._connection
        return (ends.asker if self.response is None else ends.answerer).name

    @property
    def receiver(self) -> str:
        return self._receiver.name

    @property
    def is_lost(self) -> bool:
        return self._connection.is_over

    def deliver(self) -> None:
        self._connection.network.world.after(0, self._receiver, self._arrive)

    def lose(self) -> None:
        """Tell the sender of the request that no answer will come."""
        self._connection.answered(self._number, NotConnected("it was lost"))

    @property
    def _receiver(self) -> Process:
        ends = self._connection
        return ends.answerer if self.response is None else ends.asker


class _Machine(Machine):
    cluster: _Machines
    #: The machine's address, if it is not the default for its id.
    elsewhere = ""

    @property
    def member(self) -> Server:
        usual = self.cluster.member(self.server_id)
        return evolve(usual, raft=self.address)

    @property
    def address(self) -> str:
        return self.elsewhere or self.cluster.member(self.server_id).raft

    def new_store(self) -> MonitoredStore:
        make = self.cluster.make_store
        if make is not None:
            return make()
        tuning = evolve(self.cluster.tuning, chunk_bytes=self.cluster.chunk_bytes)
        return MonitoredStore(self.server_id, self.cluster.monitor, tuning)

    def failed(self, failure: Failure) -> None:
        """Leave the server as it is, for the test to inspect."""
        self.cluster.failures.append(failure.getErrorMessage())


class _Machines(SimulatedCluster):
    member: Callable[[str], Server]
    make_store: Callable[[], Any] | None = None

    def __init__(self, *parts: Any) -> None:
        super().__init__(*parts)
        self.failures: list[str] = []

    def machine_at(self, address: str) -> str | None:
        """Also match a former address, at which the machine refuses connections."""
        for name in self.machines:
            if address == self.member(name).raft:
                return name
        return super().machine_at(address)

    def listening_at(self, address: str) -> tuple[Process, RaftServer] | None:
        for machine in self.running:
            if machine.address == address:
                return machine.running.process, machine.running.server
        return None

    def new_machine(self, server_id: str, rate: float) -> Machine:
        disk = HeldDisk(server_id, Random(0), self.monitor, world=self.world)
        return _Machine(self, server_id, disk, rate)


class ServerGroup:
    """Servers by id, and the messages between them."""

    def __init__(
        self,
        member: Callable[[str], Server] = member,
        *,
        policy: SnapshotPolicy | None = None,
        timing: Timing | None = None,
        votes: VotePolicy | None = None,
        leases: LeasePolicy | None = None,
        chunk_bytes: int = DEFAULT_TUNING.chunk_bytes,
        make_store: Callable[[], Any] | None = None,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        """
        Start without servers.

        :param member: returns the member with a given id.
        :param policy: when they take snapshots.
        :param make_store: their state machines, instead of the key-value store.
        """
        self.world = HeldWorld()
        self.clock = WorldClock(self.world)
        transcript = Transcript(self.world)
        self.monitor = Monitor(transcript)
        self.cluster = _Machines(
            self.world,
            self.monitor,
            transcript,
            "a test",
            timing or Timing(),
            policy or SnapshotPolicy(),
            chunk_bytes,
            votes or VotePolicy(),
        )
        self.cluster.leases = leases or self.cluster.leases
        self.cluster.tuning = tuning
        self.cluster.member, self.cluster.make_store = member, make_store
        if make_store is not None:
            # The monitor can only compare key-value stores.
            self.monitor._compare_snapshot = lambda *_: None
        # Tests may propose bytes that are not valid commands.
        self.cluster.stamps = SimpleNamespace(recorded=lambda _, stamp: stamp)
        self.machines = self.cluster.machines
        self.failures = self.cluster.failures
        self.network = self.cluster.network
        self.network.fastest = self.network.slowest = 0.0
        self.network.rate = inf
        self.network.on_send = self._sent
        self.world.happened = self._after_event
        #: All messages that were sent, and those that are being held back.
        self.sent: list[Message] = []
        self.waiting: list[Message] = []
        #: Whether to hold back a message. Other messages overtake it.
        self.holds: Callable[[Message], bool] = lambda _: False
        self._cut: set[str] = set()
        self._requests: dict[tuple[Connection, int], object] = {}

    def _after_event(self, process: Process) -> None:
        self.monitor.poll(process.name)
        if self.monitor.violation is not None:
            raise self.monitor.violation

    # Servers.

    @property
    def timing(self) -> Timing:
        return self.cluster.timing

    @property
    def servers(self) -> dict[str, RaftServer]:
        return {
            name: machine.running.server
            for name, machine in self.machines.items()
            if machine.running is not None
        }

    @property
    def stores(self) -> dict[str, KeyValueStore]:
        return {
            name: machine.running.store
            for name, machine in self.machines.items()
            if machine.running is not None
        }

    def disk(self, server_id: str) -> HeldDisk:
        """Return the disk of a server, which need not exist yet."""
        machine = self.machines.get(server_id) or self.cluster.add(server_id)
        assert isinstance(machine.disk, HeldDisk)
        return machine.disk

    def start(self, server_id: str, *, begins: bool = False) -> RaftServer:
        """
        Start a server with what its disk holds.

        It either creates a cluster, or expects to be added to the existing one.
        """
        self.disk(server_id)
        self.kill(server_id)
        self.machines[server_id].start(begins=begins)
        self._connect()
        return self.servers[server_id]

    def first(self, server_id: str) -> RaftServer:
        """Start a server that creates a cluster."""
        server = self.start(server_id, begins=True)
        self.until(lambda: server.leads)
        return server

    def join(self, server_id: str, leader: RaftServer | None = None) -> RaftServer:
        """Start a server, and have the leader add it."""
        leader = leader or self.leader()
        server = self.start(server_id)
        added = leader.add_server(self.cluster.member(server_id))
        self.until(lambda: bool(added.called))
        assert isinstance(added.result, int), added.result
        return server

    def kill(self, server_id: str) -> None:
        """Kill a server. Operations that its disk held back are lost."""
        self.machines[server_id].kill()
        self.turn()

    def leader(self) -> RaftServer:
        """Return the leader with the highest term that is not cut off."""
        return max(self._leaders(), key=lambda server: server.status().term)

    def _leaders(self) -> list[RaftServer]:
        return [
            server
            for server_id, server in self.servers.items()
            if server_id not in self._cut and server.leads
        ]

    def has_leader(self) -> bool:
        return bool(self._leaders())

    # Time.

    def turn(self) -> None:
        """Let everything happen that takes no time."""
        self.world.settle()

    def settled(self, answer: Deferred[Any]) -> Deferred[Any]:
        """Run all instant events, and then return the Deferred."""
        self.turn()
        return answer

    def tell(self) -> None:
        """Advance time until followers have learned the commit index."""
        self.clock.advance(ANNOUNCE_SECONDS)

    def tick(self, server_id: str) -> None:
        """Advance time for one server only."""
        others = [
            one.running.clock
            for one in self.cluster.running
            if one.server_id != server_id
        ]
        self.world.advance_except(others, TICK)
        self.turn()

    def ticks(self, count: int) -> None:
        for _ in range(count):
            self.clock.advance(TICK)

    def suspend(self, server_ids: str, seconds: float) -> None:
        """Stop the processes of these servers for a while, as by ``SIGSTOP``."""
        processes = [self.machines[one].running.process for one in server_ids]
        for process in processes:
            self.world.pause(process)
        self.clock.advance(seconds)
        for process in processes:
            self.world.resume(process, timers_first=True)
        self.turn()

    def until(self, condition: Callable[[], bool], ticks: int = 400) -> None:
        self.turn()
        for _ in range(ticks):
            if condition():
                return
            self.ticks(1)
        raise AssertionError(f"not so after {ticks} ticks")

    # Messages.

    def _sent(
        self,
        stream: MessageStream,
        run: Callable[..., object],
        arguments: tuple[Any, ...],
    ) -> Callable[..., object]:
        connection = getattr(run, "__self__", None)
        if not isinstance(connection, Connection) or len(arguments) != 2:
            # A Hello, or the end of a connection.
            return run
        number, content = arguments
        which, response = (connection, number), None
        if stream is connection.there:
            self._requests[which] = content
        else:
            response = content
        message = Message(
            self._requests[which], response, *which, partial(run, *arguments)
        )
        self.sent.append(message)
        if not self.holds(message):
            return run
        return lambda *_: self.waiting.append(message)

    def deliver(self) -> None:
        """Deliver all messages that were held back."""
        waiting, self.waiting = self.waiting, []
        for message in waiting:
            message.deliver()
        self.turn()

    def sent_by(self, server_id: str, kind: type = object) -> list[Any]:
        """Return the requests of a kind that a server has sent."""
        return [
            message.request
            for message in self.sent
            if message.sender == server_id
            and message.response is None
            and isinstance(message.request, kind)
        ]

    def cut(self, *server_ids: str) -> None:
        """Cut these servers off in both directions, until :meth:`heal`."""
        self._cut.update(server_ids)
        for one, other in permutations(self.machines, 2):
            if self._cut & {one, other}:
                self.network.block(one, other)
        self.disconnect(*server_ids)

    def disconnect(self, *server_ids: str) -> None:
        """Break all connections of these servers."""
        for connection in list(self.network.connections):
            if {connection.asker.name, connection.answerer.name} & {*server_ids}:
                connection.end("the connection is lost")

    def heal(self) -> None:
        """Let all servers reach each other, at once."""
        self._cut.clear()
        self.network.heal()
        self._connect()

    def _connect(self) -> None:
        """Open all missing connections now, without waiting for the backoff."""
        self.turn()
        for machine in self.cluster.running:
            for link in machine.running.peers._links.values():
                if link._pause is not None:
                    link._pause.reset(0.0)
        self.turn()

"""
The simulated machines, and the servers that run on them.

:class:`SimulatedCluster` holds the state that the machines share. A :class:`Machine`
has a disk and an address. It starts a server from the contents of its disk, as a node
does, and can stop the server in every possible way: a graceful shutdown, a kill, a
power cut or a disk error.
"""

from __future__ import annotations

from math import inf
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field, frozen

from hraftd.common.releases import CURRENT
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.gateway.application import ApplicationSlot
from hraftd.node.gateway.expiry import Expiry
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.invariants import require
from hraftd.raft.messages import Entry, HardState
from hraftd.server.leadership.leases import LeasePolicy
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.raft_server import RaftServer
from hraftd.storage.memory_storage import MemoryStorage
from hraftd.testing.testbed.checks.histories import Stamps
from hraftd.testing.testbed.checks.monitor import MonitoredStore, record_questions
from hraftd.testing.testbed.checks.vote_rules import VoteRules
from hraftd.testing.testbed.clock import Process, ProcessClock
from hraftd.testing.testbed.network import Network
from hraftd.testing.testbed.peers import SimulatedPeers
from hraftd.testing.testbed.storage import Disk, InjectedDiskError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.raft.ready import Timing
    from hraftd.server.snapshots.lifecycle import SnapshotPolicy
    from hraftd.testing.testbed.checks.monitor import Monitor
    from hraftd.testing.testbed.clock import World
    from hraftd.testing.testbed.storage import SimulatedStorage
    from hraftd.testing.testbed.trace import Transcript

#: The timeout for client requests in seconds, after which the server reports that the
#: outcome is unknown.
CLIENT_SECONDS = 4.0

#: Seconds allowed for handing over leadership, and again for answering clients, during
#: a graceful shutdown.
_HAND_OVER_SECONDS = 1.0


class NoQuota:
    """The quota of a simulated server, whose data may grow without a limit."""

    def limit(self) -> float:
        return inf

    def exempt_bytes(self) -> int:
        return 0


@define(eq=False)
class SimulatedCluster:
    """The settings and state shared by all simulated machines."""

    world: World
    monitor: Monitor
    transcript: Transcript
    #: The seed for the random numbers of the servers, the network and the disks.
    seed: str
    timing: Timing
    policy: SnapshotPolicy
    #: The size of a snapshot chunk.
    chunk_bytes: int
    #: When unresponsive voters are demoted; by default, never.
    votes: VotePolicy = field(factory=VotePolicy)
    #: What leaders assume about clock drift, and the actual maximum drift between two
    #: machines.
    leases: LeasePolicy = field(factory=LeasePolicy)
    #: The other internal limits of the servers and their stores.
    tuning: Tuning = DEFAULT_TUNING
    drift: float = 0.0
    #: The election timeouts, in ticks, that a server chooses from each time it starts.
    #: By default, all servers use the timeout in ``timing``.
    election_timeouts: Sequence[int] = ()
    #: The maximum total size of the values in the results of one write batch.
    batch_result_bytes: int = DEFAULT_TUNING.batch_result_bytes
    machines: dict[str, Machine] = field(factory=dict)
    #: The cluster that new servers expect to join.
    cluster_id: str | None = None
    #: Callbacks for when a server starts on a machine, and for when a process ends.
    on_start: Callable[[Machine], object] = lambda _: None
    on_end: Callable[[Running], object] = lambda _: None
    stamps: Stamps = field(init=False)
    network: Network = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.stamps = Stamps(self.world)
        self.network = Network(self.world, Random(f"{self.seed} network"), self)

    def add(self, server_id: str) -> Machine:
        """Add a machine with an empty disk."""
        rng = Random(f"{self.seed} clock of {server_id}")
        # A slow leader clock among fast follower clocks is the worst case for leases.
        rate = 1 + self.drift * rng.choice((1, 1, rng.random())) if self.machines else 1
        machine = self.machines[server_id] = self.new_machine(server_id, rate)
        return machine

    def new_machine(self, server_id: str, rate: float) -> Machine:
        chance = Random(f"{self.seed} disk of {server_id}")
        return Machine(self, server_id, Disk(server_id, chance, self.monitor), rate)

    def found(self, server_ids: list[str]) -> None:
        """
        Create a cluster of new machines, with its configuration already on disk.

        All of the new servers are voters.
        """
        members = Configuration(tuple(self.add(one).member for one in server_ids))
        self.cluster_id = "simulated"
        for server_id in server_ids:
            platter = self.machines[server_id].disk.platter
            platter.load()
            platter.save(HardState(1), [Entry(1, 1, members)], self.cluster_id)

    @property
    def running(self) -> list[Machine]:
        """The machines with a running server, including paused servers."""
        return [one for one in self.machines.values() if one.running is not None]

    def leader(self) -> Machine | None:
        """Return the machine of the leader with the highest term, or ``None``."""
        cores = {one: one.server.consensus for one in self.running}
        leaders = [one for one, core in cores.items() if core.led_term is not None]
        return max(leaders, key=lambda one: cores[one].current_term, default=None)

    # Used by the network.

    def machine_at(self, address: str) -> str | None:
        for machine in self.machines.values():
            if machine.address == address:
                return machine.server_id
        return None

    def is_up(self, machine: str) -> bool:
        return self.machines[machine].is_up

    def listening_at(self, address: str) -> tuple[Process, RaftServer] | None:
        name = self.machine_at(address)
        running = None if name is None else self.machines[name].running
        return None if running is None else (running.process, running.server)


@define(eq=False)
class Machine:
    """A simulated machine, which has a disk and an address, and hosts one server."""

    cluster: SimulatedCluster
    server_id: str
    disk: Disk
    #: The clock rate of the next process to start.
    rate: float = 1.0
    #: Whether the machine has power. If so, it refuses connections while no server
    #: runs.
    is_up: bool = True
    running: Running | None = None
    #: Whether its server is shutting down gracefully.
    is_stopping: bool = False
    suffrage: Suffrage = Suffrage.VOTER
    _moves: int = 0
    _starts: int = 0

    @property
    def address(self) -> str:
        return f"{self.server_id}:{12000 + self._moves}"

    def move(self, address: str | None = None) -> None:
        """Kill the server, and move the machine to ``address`` or a new address."""
        self.kill()
        self._moves += 1
        if address is not None:
            self._moves = int(address.rpartition(":")[2]) - 12000

    @property
    def member(self) -> Server:
        return Server(
            self.server_id, self.address, f"{self.server_id}:11000", self.suffrage
        )

    @property
    def server(self) -> RaftServer:
        assert self.running is not None
        return self.running.server

    @property
    def store(self) -> MonitoredStore:
        assert self.running is not None
        return self.running.store

    @property
    def members(self) -> Sequence[Server]:
        """The cluster members known to this machine's server."""
        return self.server.status().configuration.servers

    def start(self, *, begins: bool = False) -> None:
        """
        Start the server unless it is already running.

        :param begins: whether the server bootstraps a new cluster.
        """
        if self.running is not None:
            return
        cluster = self.cluster
        world = self.cluster.world
        self._starts += 1
        self.is_up = True
        self.is_stopping = False
        chance = f"{cluster.seed} {self.server_id} {self._starts}"
        process = Process(self.server_id, self.rate)
        clock = ProcessClock(world, process)
        storage = self.disk.open(world, process)
        store = self.new_store()
        peers = SimulatedPeers(
            self.server_id,
            cluster.network,
            cluster.monitor,
            process,
            clock,
            Random(f"{chance} links"),
        )
        timing = cluster.timing
        if cluster.election_timeouts:
            ticks = Random(f"{chance} timeout").choice(cluster.election_timeouts)
            timing = evolve(timing, election_timeout=ticks)
        server = RaftServer(
            self.server_id,
            storage,
            store,
            peers,
            clock,
            rng=Random(chance),
            timing=timing,
            snapshots=cluster.policy,
            on_failure=self.failed,
            votes=cluster.votes,
            leases=cluster.leases,
            tuning=cluster.tuning,
        )
        gateway = Gateway(
            server,
            store,
            clock,
            gate=VersionGate(server, store, lambda _: CURRENT),
            quota_limit=NoQuota(),
            application=ApplicationSlot(None),
            rng=Random(chance),
            time_of_day=clock.seconds,
            write_timeout=CLIENT_SECONDS,
            change_timeout=CLIENT_SECONDS,
            read_timeout=CLIENT_SECONDS,
            snapshot_timeout=CLIENT_SECONDS,
        )
        gateway.batcher.result_bytes = cluster.batch_result_bytes
        expiry = Expiry(server, store, clock)
        server.admission.stamp_with(cluster.stamps.recorded(process, expiry.stamp))
        self.running = Running(
            process,
            clock,
            storage,
            store,
            peers,
            server,
            gateway,
            expiry,
            record_questions(server),
        )
        cluster.monitor.enter(server.consensus, store, server.is_fresh)
        if cluster.votes.dead_after:
            core = server.consensus
            transcript = cluster.transcript
            VoteRules(core, cluster.votes, clock, transcript).watch()
        cluster.transcript.count("started", self.server_id, f"starts at {self.address}")
        if begins:
            server.bootstrap(self.member)
            cluster.cluster_id = server.cluster_id
        elif cluster.cluster_id is not None:
            server.expect_cluster(cluster.cluster_id)
        server.startService()
        expiry.startService()
        cluster.on_start(self)
        cluster.monitor.poll(self.server_id)

    def new_store(self) -> MonitoredStore:
        """Return an empty state machine for the next start of the server."""
        # Some servers apply every command in steps, and the others apply none in steps.
        many_keys = 1 if self.server_id[-1] in "13579" else DEFAULT_TUNING.many_keys
        cluster = self.cluster
        tuning = evolve(
            cluster.tuning, chunk_bytes=cluster.chunk_bytes, many_keys=many_keys
        )
        return MonitoredStore(self.server_id, cluster.monitor, tuning)

    def failed(self, failure: Failure) -> None:
        """Exit after the current event, as a real node does when its disk fails."""
        if failure.check(InjectedDiskError) is None:
            self.cluster.monitor.failed(failure)
        self._end_soon(self.running, "failed", "exits because its disk failed")

    def _end_soon(self, running: Running | None, kind: str, what: str) -> None:
        def end() -> None:
            if running is not None and self.running is running:
                self.cluster.transcript.count(kind, self.server_id, what)
                self._end(says_so=True)

        self.cluster.world.after(0, None, end)

    def kill(self) -> None:
        """Kill the process. The machine stays up and closes its connections."""
        self._crash("is killed", says_so=True)

    def wipe(self) -> None:
        """Replace the disk with an empty one. The server must not be a member."""
        self.kill()
        self.cluster.transcript.count("replaced", self.server_id, "has an empty disk")
        self.disk.platter = MemoryStorage()
        self.cluster.monitor.observer.forget(self.server_id)

    def cut_power(self) -> None:
        """Cut the power: the process ends, and its connections are not closed."""
        self.is_up = False
        self._crash("loses power", says_so=False)

    def _crash(self, what: str, *, says_so: bool) -> None:
        if self.running is not None:
            unheard = self.running.storage.crash()
            if unheard:
                what += f" after {unheard} unacknowledged writes"
                self.cluster.transcript.seen["unheard writes"] += unheard
            self.cluster.transcript.say(self.server_id, what)
            self._end(says_so=says_so)

    def _end(self, *, says_so: bool) -> None:
        running, self.running = self.running, None
        assert running is not None
        running.process.is_alive = False
        self.cluster.monitor.leave(self.server_id)
        self.cluster.network.process_ended(running.process, says_so=says_so)
        self.cluster.on_end(running)

    def stop(self) -> None:
        """Shut down gracefully: transfer leadership, answer clients, then exit."""
        running = self.running
        if running is None or self.is_stopping:
            return
        self.is_stopping = True

        def ended(_: object) -> None:
            running.peers.stopService()
            require(
                not running.unanswered,
                lambda: (
                    f"{self.server_id} stopped without responding to "
                    f"{sorted(running.unanswered.values())}"
                ),
            )
            self._end_soon(running, "stopped", "has stopped")

        handed_over = running.server.hand_over(_HAND_OVER_SECONDS)
        handed_over.addCallback(lambda _: running.server.drain(_HAND_OVER_SECONDS))
        handed_over.addCallback(lambda _: running.expiry.stopService())
        handed_over.addCallback(lambda _: running.server.stopService())
        handed_over.addCallback(ended).addErrback(self.failed)


@frozen(eq=False)
class Running:
    """A running server and the other components of its process."""

    process: Process
    clock: ProcessClock
    storage: SimulatedStorage
    store: MonitoredStore
    peers: SimulatedPeers
    server: RaftServer
    gateway: Gateway
    expiry: Expiry
    #: The requests that the server has not answered yet (:func:`.record_questions`).
    unanswered: dict[Deferred[Any], str]

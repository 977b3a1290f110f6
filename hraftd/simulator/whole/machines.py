"""A machine with a data directory, and the real node that may be running on it."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import nullcontext
from enum import Enum
from functools import cached_property, partial
from math import inf
from typing import TYPE_CHECKING, Any, Protocol

from attrs import define, evolve, field, frozen

from hraftd.cli.etcd.translation import EtcdOptions
from hraftd.cli.node.options import Options
from hraftd.node.kv.codec import kind_of
from hraftd.node.kv.commands import NEWEST_VERSION, BackupChunk
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.listening import CannotStart
from hraftd.node.node import Node
from hraftd.node.resources.memory import MemoryLimit
from hraftd.node.system import System
from hraftd.peers.links import PeerLinks
from hraftd.raft.configuration import Server
from hraftd.simulator.whole.checks.acknowledgements import Acknowledgements
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.snapshots import CheckedRestoration, checked_snapshot
from hraftd.simulator.whole.checks.states import FLOOR, State
from hraftd.simulator.whole.checks.storage import SavedData
from hraftd.simulator.whole.checks.timeline import (
    ETCD,
    LOCKS,
    Cause,
    Step,
    apply_and_observe,
    cause_of,
)
from hraftd.simulator.whole.long_work import LongWork
from hraftd.simulator.whole.probes import Probes, after, alongside, before
from hraftd.simulator.whole.security import (
    directory_of,
    leaving_out_tls,
    without_security,
)
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.system.disk import SimulatedStorage
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from hraftd.simulator.whole.system.volume import SIZE
from hraftd.storage.memory_storage import MemoryStorage

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Generator, Sequence
    from pathlib import Path
    from random import Random

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.common.tuning import Tuning
    from hraftd.interfaces import PersistentState, Restoration
    from hraftd.node.settings import Settings
    from hraftd.raft.messages import Entry, HardState
    from hraftd.simulator.whole.checks.history import History
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.quota import QuotaChecks
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.simulator.whole.small_limits import SmallLimits
    from hraftd.simulator.whole.system.network import Network
    from hraftd.simulator.whole.system.program import Program
    from hraftd.simulator.whole.system.volume import Volume
    from hraftd.testing.testbed.trace import Transcript

HTTP_PORT = 11000
RAFT_PORT = 12000

#: The name that resolves to all members.
ALL_MEMBERS = "all.test"

#: The time of day at which every simulation begins: January 2027.
_EPOCH = 1_800_000_000.0

_LOWEST_BCRYPT_COST = 4


class Moment(Enum):
    """An event that opens a narrow window for a fault or a request."""

    START = "started"
    CANDIDACY = "begins to save its vote for itself"
    ELECTION = "elected"
    HAND_OVER = "told another node to campaign"
    DEPOSITION = "stopped leading"
    PROPOSAL = "begins to save a new entry as the leader"
    MEMBERSHIP = "changed the members"
    FIRST_WRITE = "applied the first write"
    WRITE = "applied a write"
    LOCK = "applied a change to a lock"
    RENEWAL = "applied the renewal of a lock"
    UPLOAD = "applied a chunk of a backup"
    RESTORE = "restored a backup"
    SNAPSHOT = "began to load a snapshot"
    VOTE = "saved its vote"
    COMPACTION = "saved a snapshot"
    LONG_COMMAND = "has taken a step of a long command"
    LONG_READ = "has taken a step of a long read"
    SNAPSHOT_CHUNK = "has written a chunk of its own snapshot"
    BATCH = "begins to save several entries at once"
    #: These three are announced just before each sync, and again just after it.
    LOG_SYNC = "syncs its write-ahead log"
    OTHER_SYNC = "syncs another file or a directory"
    REWRITE_SYNC = "syncs during a compaction, or a save that is not a plain append"

    @cached_property
    def is_frequent(self) -> bool:
        changes = Moment.PROPOSAL, Moment.WRITE, Moment.LOCK, Moment.RENEWAL
        return self.is_sync or self in (*changes, Moment.BATCH, *_LONG_WORK)

    @cached_property
    def is_sync(self) -> bool:
        return self in (Moment.LOG_SYNC, Moment.OTHER_SYNC, Moment.REWRITE_SYNC)


_LONG_WORK = Moment.LONG_COMMAND, Moment.LONG_READ, Moment.SNAPSHOT_CHUNK


@frozen
class NodeOptions:
    """How all nodes of one schedule are configured."""

    #: Command-line options.
    words: tuple[str, ...]
    #: The seconds that a system call takes.
    cost: float
    #: Whether nodes run their main loop for Linux, instead of Twisted's.
    is_optimized: bool
    #: Which internal limits are small.
    limits: SmallLimits
    #: The name of the replicated class, if the nodes are members with one.
    application: str | None
    #: Whether nodes start as ``hraftd-etcd``, and without :attr:`words`.
    has_etcd_flags: bool = False
    #: Whether nodes have a security directory; see :mod:`.security`.
    is_secure: bool = False

    @property
    def is_in_memory(self) -> bool:
        return "--inmem" in self.words

    @property
    def stop_seconds(self) -> float:
        """The seconds within which a node stops, as the manual promises."""
        # A member has three seconds to encode its object, and three to write it.
        return 5.0 if self.application is None else 11.0


class Surroundings(Protocol):
    """What a machine needs of its :class:`~hraftd.simulator.whole.cluster.Cluster`."""

    network: Network
    rng: Random
    options: NodeOptions
    history: History
    quota: QuotaChecks
    verdict: Verdict
    transcript: Transcript
    members: list[Machine]
    acknowledged: Counter[tuple[str, int, str]]
    exited_at: dict[str, float]

    def announce(self, moment: Moment, machine: Machine) -> None: ...

    def has_deposed_leader(self) -> bool: ...


def time_of_day(network: Network) -> float:
    return _EPOCH + network.world.now


@define(eq=False)
class Machine:
    """A host on the network, and the command line with which it starts its node."""

    cluster: Surroundings
    id: str
    host: str
    volume: Volume
    #: The timeline of the cluster that the node's data belongs to.
    timeline: Timeline
    #: Whether the node starts with ``--join``, and its ``--expect`` or 0.
    joins: bool = True
    expects: int = 0
    #: The only address in its ``--join``, instead of the name of all members.
    joins_through: str = ""
    #: The host names that it advertises instead of its IP address, if any.
    raft_name: str = ""
    http_name: str = ""
    raft_port: int = RAFT_PORT
    #: Whether it starts with ``--nonvoter``, which matters only for its first join.
    is_nonvoter: bool = False
    #: Whether the node should be running, so that it restarts after a fault.
    is_enabled: bool = False
    #: The seconds by which its time of day is wrong.
    clock_error: float = 0.0
    #: The newest wire version that its next run offers.
    wire_version: int = NEWEST_VERSION
    #: Whether it began with an older one, so that some locks may lack their marks.
    began_older: bool = False
    #: Whether the node's syncs fail.
    has_disk_error: bool = False
    running: RunningNode | None = None
    #: The last step of that timeline that the node has applied, if any.
    applied: Step | None = field(default=None, repr=False)
    #: The last log entry of that timeline that it has applied and reported as saved.
    saved: int = 0
    #: Whether its states are compared with that timeline.
    is_observed: bool = True
    #: Earlier runs. If they were collected, their coroutines would run once more.
    _ended: list[RunningNode] = field(factory=list, repr=False)

    durable: SavedData = field(init=False, repr=False)

    @durable.default
    def _durable(self) -> SavedData:
        fail = self.cluster.verdict.fail
        return SavedData(lambda what: fail(Promise.DURABLE, f"{self.id} {what}"))

    @property
    def node(self) -> Node | None:
        """The node, unless it is down, has failed to start, or is stopping."""
        running = self.running
        return running.node if running and running.node.running else None

    @property
    def data_dir(self) -> Path:
        return self.volume.root / "data"

    @property
    def address(self) -> str:
        return f"{self.host}:{HTTP_PORT}"

    @property
    def as_member(self) -> Server:
        raft = self.raft_name or self.host
        http = self.http_name or self.host
        return Server(self.id, f"{raft}:{self.raft_port}", f"{http}:{HTTP_PORT}")

    def time_of_day(self) -> float:
        return time_of_day(self.cluster.network) + self.clock_error

    def start(self) -> None:
        """Start the node, unless it is running."""
        self.is_enabled = True
        if self.running is None:
            self.running = RunningNode(self)
            self.running.start()

    def restart(self) -> None:
        """Do what a supervisor does: kill the node, and start it if it should run."""
        self.kill()
        if self.is_enabled:
            self.start()

    def stop(self) -> None:
        """Ask the node to stop, as SIGTERM does."""
        if self.running is not None:
            self.running.stop()

    def kill(self) -> None:
        """End the node's process at once."""
        running, self.running = self.running, None
        if running is not None:
            self.cluster.transcript.say(self.id, "exits")
            self.cluster.exited_at[self.host] = self.cluster.network.world.now
            if self.applied is not None and running.node.running:
                server = running.node.server
                saved = min(server.last_applied, server.consensus.stable_index)
                self.saved = max(self.saved, saved)
            running.program.kill(silently=not self.volume.has_power)
            with self.volume.releasing_files():
                if not self.cluster.options.is_in_memory:
                    running.storage.crash()
            self._ended.append(running)

    def cut_power(self) -> None:
        """Stop the machine, even in the middle of a sync, and lose unsynced data."""
        self.volume.cut_power(self.cluster.rng)
        self.crash()

    def crash(self) -> None:
        """Kill the node, even in the middle of a sync."""
        self.volume.freeze()
        if (running := self.running) is None:
            with self.volume.releasing_files():
                return
        running.program.process.is_alive = False
        # SQLite cannot be closed while it is calling us.
        self.cluster.network.world.after(0, None, self._end_run, running)

    def _end_run(self, running: RunningNode) -> None:
        if self.running is running:
            self.kill()

    def sync(self, status: os.stat_result, written: range) -> None:
        """Carry out a program's sync of a file or a directory."""
        if self.volume.is_frozen:
            return
        if (running := self.running) is None:
            # The operator has opened the database, and may change it.
            self.durable.forget()
        elif self.has_disk_error:
            running.has_failed_sync = True
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        is_log = self.volume.name_of(status).endswith("-wal")
        moment = Moment.LOG_SYNC if is_log else Moment.OTHER_SYNC
        if running is not None:
            moment = Moment.REWRITE_SYNC if running.is_rewriting else moment
            self.cluster.announce(moment, self)
        self.volume.sync(status, written)
        if running is not None and not self.volume.is_frozen:
            running.acknowledgements.synced(is_wal=is_log)
            self.cluster.announce(moment, self)

    def fill_disk(self) -> None:
        """Leave little more than a reserve's space, which the node may not hold yet."""
        reserve = self.data_dir / "hraftd.sqlite3-reserve"
        has_database = os.path.isfile(self.data_dir / "hraftd.sqlite3")
        if has_database and self.cluster.rng.random() < 0.5:
            reserve.write_bytes(bytes(SIZE // 8))
            self.volume.sync_path(reserve)
        held = os.path.getsize(reserve) if os.path.isfile(reserve) else 0
        self.volume.fill(leaving=SIZE // 64 + SIZE // 8 - held)

    def shut_down(self) -> None:
        """Kill the node, and keep it from restarting."""
        self.is_enabled = False
        self.kill()

    def wipe(self) -> None:
        """Shut the node down and delete its data, so that it has to join again."""
        self.shut_down()
        shutil.rmtree(self.data_dir, ignore_errors=True)
        self.volume.sync_all()
        self.durable.forget()
        self.move_to(self.cluster.history.timeline)
        self.joins = True
        self.expects = 0
        self.is_nonvoter = False

    def take_address_of(self, other: Machine) -> None:
        self.host = other.host
        self.raft_port = other.raft_port
        self.raft_name = other.raft_name
        self.http_name = other.http_name

    def tuning(self) -> Tuning:
        """Choose the internal limits for one run of a program on this machine."""
        tuning = self.cluster.options.limits.tuning(self.cluster.rng)
        return evolve(tuning, bcrypt_cost=_LOWEST_BCRYPT_COST)

    def move_to(self, timeline: Timeline) -> None:
        """Record that the node's data was erased or recovered."""
        self.timeline = timeline
        self.applied = None
        self.saved = 0
        self.is_observed = True

    def stop_observing(self) -> None:
        """Let the node leave its timeline, until its data is erased or recovered."""
        self.is_observed = False
        self.applied = None
        self.saved = 0

    def check_state(self) -> None:
        """Check the state that the node has loaded against the timeline."""
        if self.applied is None or (node := self.node) is None:
            return
        index = node.server.last_applied
        expected = self.timeline.at_entry(index).state
        if difference := State.of(node.gateway.store).difference(expected):
            details = f"at entry {index}, {self.id} has {difference}"
            self.cluster.verdict.fail(Promise.REPLICAS, details)

    def _etcd_options(self) -> Options:
        member = self.as_member
        peers = (each.as_member for each in (self, *self.cluster.members))
        urls = dict.fromkeys(f"{each.id}=http://{each.raft}" for each in peers)
        options = EtcdOptions(
            {
                "name": self.id,
                "data-dir": str(self.data_dir),
                "listen-client-urls": f"http://{member.http}",
                "listen-peer-urls": f"http://{member.raft}",
                "initial-cluster": ",".join(urls),
                "initial-cluster-state": "existing" if self.joins else "new",
            }
        )
        options.parseOptions()
        return options

    def _own_options(self) -> Options:
        member = self.as_member
        shared = self.cluster.options
        words = ["--id", self.id, "--haddr", member.http, "--raddr", member.raft]
        if self.joins:
            words += ["--join", self.joins_through or f"{ALL_MEMBERS}:{HTTP_PORT}"]
        if self.expects:
            words += ["--expect", str(self.expects)]
        if self.is_nonvoter:
            words.append("--nonvoter")
        if shared.is_secure:
            words += ["--secure", str(directory_of(self.data_dir))]
        words += shared.words
        if (quota := self.cluster.quota).is_unequal:
            words += ["--quota", f"{quota.quota_of(int(self.id[-1])):.0f}"]
        if not shared.is_in_memory:
            words.append(str(self.data_dir))
        options = Options()
        options.parseOptions(words)
        return options

    def settings(self) -> Settings:
        shared = self.cluster.options
        options = self._etcd_options() if shared.has_etcd_flags else self._own_options()
        assert options.settings is not None
        timing = shared.limits.timing(options.settings.timing, self.cluster.rng)
        snapshots = shared.limits.policy(options.settings.snapshots, self.cluster.rng)
        return evolve(
            options.settings,
            application=shared.application,
            timing=timing,
            snapshots=snapshots,
        )


class RunningNode:
    """One run of a node's process."""

    #: A node with ``--inmem`` has none.
    storage: SimulatedStorage

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._cluster = cluster = machine.cluster
        self.reactor = SimulatedReactor(cluster.network, machine.id, machine.host)
        self.program: Program = self.reactor.program
        self.program.cost = cluster.options.cost
        if cluster.options.is_optimized:
            self.reactor.use_optimized_loop()
        tuning = machine.tuning()
        self._probes = Probes(machine.id, tuning, cluster.transcript, self._leaders)
        system = System(
            tuning=tuning,
            rng=cluster.rng,
            time_of_day=machine.time_of_day,
            new_storage=self._new_storage,
            new_store=self._new_store,
            new_links=without_security(PeerLinks),
            new_instance=lambda: repr(self.reactor.seconds()),
            measures_process=False,
            memory_limit=lambda: MemoryLimit(1 << 30, "the simulated machine"),
            wire_version=machine.wire_version,
        )
        self.node = Node(machine.settings(), self.reactor, self.fail, system)
        self.has_failed_sync = False
        self.acknowledgements = Acknowledgements(
            machine.id,
            machine.volume,
            machine.data_dir,
            cluster.acknowledged,
            cluster.verdict,
        )
        self.long_work = {
            moment: LongWork(self.reactor, partial(cluster.announce, moment, machine))
            for moment in _LONG_WORK
        }
        #: The latest compaction, and the latest save that is not a plain append.
        self._rewrites: dict[str, Deferred[Any]] = {}
        #: The node has caught up once it has the writes acknowledged before this time.
        #: It cannot tell if the leader that it catches up with is deposed.
        now = cluster.network.world.now
        self.catches_up_to = -inf if cluster.has_deposed_leader() else now
        #: Whether the node was the leader, and the members, when they last changed.
        self._leads = False
        self._members: object = None

    @property
    def leads(self) -> bool:
        return bool(self.node.running) and self.node.server.leads

    @property
    def is_rewriting(self) -> bool:
        return not all(done.called for done in self._rewrites.values())

    def has_had_late_disk_since(self, time: float) -> bool:
        """Return whether the node's disk has been hung or slow since then."""
        has_disk = not self._cluster.options.is_in_memory
        return has_disk and self.storage.disk.was_late_since(time)

    def _leaders(self) -> list[Node]:
        runs = (member.running for member in self._cluster.members)
        return [run.node for run in runs if run is not None and run.leads]

    def _new_store(self, tuning: Tuning) -> KeyValueStore:
        return self._probes.attach_to_store(_ObservedStore(self._machine, tuning))

    def _new_storage(
        self, data_dir: Path, name: str, _: object, tuning: Tuning
    ) -> SimulatedStorage:
        self.storage = SimulatedStorage(data_dir, name, self.reactor, tuning)
        alongside(self.storage, "note_committed", self._machine.durable.noting_commit)
        self.acknowledgements.attach_to_storage(self.storage)
        self._observe(self.storage)
        return self.storage

    def _observe(self, storage: object) -> None:
        saved = self._machine.durable
        after(storage, "load", self._loaded)
        alongside(storage, "save", saved.saving)
        alongside(storage, "save", self._saving)
        alongside(storage, "compact", saved.compacting)
        after(storage, "compact", partial(self._announce_after, Moment.COMPACTION))
        after_chunk = self.long_work[Moment.SNAPSHOT_CHUNK].after_step
        after(storage, "write_piece", lambda done: done.addCallback(after_chunk))
        alongside(
            storage, "compact", lambda done, *_: self._rewrites.update(compact=done)
        )
        alongside(storage, "read_entries", saved.reading)

    def _loaded(self, state: PersistentState) -> PersistentState:
        # If the power has failed during the start, a real node would not get this far.
        if not self._machine.volume.is_frozen:
            self._machine.durable.loaded(state)
        return state

    def _saving(
        self,
        done: Deferred[None],
        hard_state: HardState | None,
        entries: Sequence[Entry],
        *_: Any,
        pieces: Sequence[object] = (),
        **__: Any,
    ) -> None:
        done.addErrback(self._save_failed)
        if hard_state or pieces or self._machine.durable.replaces(entries):
            self._rewrites["save"] = done
        if self.leads and entries and isinstance(entries[-1].payload, bytes):
            self._cluster.announce(Moment.PROPOSAL, self._machine)
        if len(entries) > 1:
            self._cluster.announce(Moment.BATCH, self._machine)
        if hard_state is not None and hard_state.voted_for is not None:
            if hard_state.voted_for == self._machine.id and not self.leads:
                self._cluster.announce(Moment.CANDIDACY, self._machine)
            self._announce_after(Moment.VOTE, done)

    def _save_failed(self, failure: Failure) -> Failure:
        def check() -> None:
            details = f"{self._machine.id} keeps running after {failure.value}"
            self._cluster.verdict.fail(Promise.DISKS, details)

        Situation.FAILED_SAVE.count(self._cluster.transcript, self._machine.id)
        seconds = self._cluster.options.stop_seconds
        self._cluster.network.world.after(seconds, self.program.process, check)
        return failure

    def _announce_after(self, moment: Moment, done: Deferred[Any]) -> Deferred[Any]:
        def announce(result: object) -> object:
            self._cluster.announce(moment, self._machine)
            return result

        return done.addCallback(announce)

    def start(self) -> None:
        with self.program.running():
            try:
                is_secure = self._cluster.options.is_secure
                with leaving_out_tls() if is_secure else nullcontext():
                    self.node.startService()
            except CannotStart as error:
                self.fail(f"cannot start: {error}")
                return
            storage = self.node.parts.storage
            if isinstance(storage, MemoryStorage):
                self._observe(storage)
                # This tells the model what the node has saved while it started.
                storage.load()
            else:
                self.acknowledgements.attach_to(self.node.server)
            self._probes.attach_to_node(self.node, storage)
            self._machine.check_state()
            self.node.server.on_change(self._server_changed)
            self._cluster.announce(Moment.START, self._machine)

    def stop(self) -> None:
        def stop() -> None:
            if self.node.running:
                self.node.stopService().addCallback(self._exit)

        self.reactor.callFromThread(stop)

    def fail(self, reason: str) -> None:
        if not self.has_failed_sync:
            self._cluster.verdict.fail(Promise.CLEAN, f"{self._machine.id}: {reason}")
        elif self.node.running:
            self.stop()
        else:
            self._exit(None)

    def _exit(self, _: object) -> None:
        self._cluster.network.world.after(0, self.program.process, self._machine.kill)

    def _server_changed(self) -> None:
        server = self.node.server
        if server.leads and not self._leads:
            self._elected()
        elif self._leads and not server.leads:
            self._cluster.announce(Moment.DEPOSITION, self._machine)
        elif server.leads and server.configuration != self._members:
            self._cluster.announce(Moment.MEMBERSHIP, self._machine)
        self._leads = server.leads
        self._members = server.configuration

    def _elected(self) -> None:
        machine = self._machine
        core = self.node.server.consensus
        timeline = machine.timeline
        announce = self._cluster.announce
        timeline.latest_term = max(timeline.latest_term, core.current_term)
        before(
            core.check_leader(),
            "send_timeout_now",
            lambda _: announce(Moment.HAND_OVER, machine),
        )
        announce(Moment.ELECTION, machine)


class _ObservedStore(KeyValueStore):
    """A store that adds its states to the timeline, or compares them with it."""

    def __init__(self, machine: Machine, tuning: Tuning) -> None:
        super().__init__(tuning)
        self._machine = machine

    def apply(self, index: int, command: bytes) -> object:
        cause = cause_of(self)
        result, steps = apply_and_observe(self, index, command)
        for number, (client_index, state) in enumerate(steps):
            self._record(
                index,
                self._step(client_index, cause(), state, command),
                command,
                number,
            )
        if len(steps) > 1:
            Situation.SHARED_ENTRY.count(
                self._machine.cluster.transcript, self._machine.id
            )
        return result

    def apply_in_steps(
        self, index: int, command: bytes
    ) -> Generator[None, None, object] | None:
        def observed(
            steps: Generator[None, None, Any],
        ) -> Generator[None, None, object]:
            assert self._machine.running is not None
            work = self._machine.running.long_work[Moment.LONG_COMMAND]
            cause = cause_of(self)
            result = yield from work.in_steps(steps)
            step = self._step(
                self.client_index(index), cause(), State.of(self), command
            )
            self._record(index, step, command)
            return result

        steps = super().apply_in_steps(index, command)
        return None if steps is None else observed(steps)

    def restore(self) -> Restoration:
        machine = self._machine
        cluster = self._machine.cluster
        cluster.announce(Moment.SNAPSHOT, machine)
        on_finish = partial(cluster.network.world.after, 0, None, machine.check_state)
        return CheckedRestoration(super().restore(), self, self._fail, on_finish)

    def snapshot(self) -> Generator[bytes]:
        return checked_snapshot(super().snapshot(), self, self._fail)

    def _fail(self, details: str) -> None:
        machine = self._machine
        machine.cluster.verdict.fail(Promise.REPLICAS, f"{machine.id} {details}")

    def _step(self, index: int, cause: Cause, state: State, command: bytes) -> Step:
        now = self._machine.cluster.network.world.now
        is_floor = FLOOR in command
        is_fallback = ETCD.encode() in command
        return Step(index, now, cause, state, is_floor, is_fallback)

    def _record(
        self, log_index: int, step: Step, command: bytes, number: int = 0
    ) -> None:
        is_upload = kind_of(command) is BackupChunk
        machine = self._machine
        if not machine.is_observed:
            return
        cluster = machine.cluster
        timeline = machine.timeline
        index = step.index
        cause = step.cause
        latest = timeline.latest
        known = timeline.add(log_index, step, number)
        machine.applied = known
        if index != known.index:
            self._fail(f"gives entry {log_index} the index {index}, not {known.index}")
        if step.state != known.state:
            difference = step.state.difference(known.state)
            self._fail(f"differs from the others after entry {log_index}: {difference}")
        if known is not step or timeline is not cluster.history.timeline:
            return
        if index <= latest.index:
            details = f"{machine.id} applied index {index} after {latest.index}"
            cluster.verdict.fail(Promise.INDEXES, details)
        cluster.history.record_step(step)
        if cause is Cause.RESTORE:
            cluster.announce(Moment.RESTORE, machine)
        elif is_upload:
            cluster.announce(Moment.UPLOAD, machine)
        elif _is_renewal(latest.state, step.state):
            # This comes first, because a renewal also changes the key's index.
            cluster.announce(Moment.RENEWAL, machine)
        elif step.state.keys != latest.state.keys:
            moment = Moment.WRITE
            if latest.state.keys == {} and not timeline.is_recovered:
                moment = Moment.FIRST_WRITE
            elif step.state.changed_since(latest.state)[0].startswith(LOCKS):
                moment = Moment.LOCK
            cluster.announce(moment, machine)


def _is_renewal(old: State, new: State) -> bool:
    """Return whether a lock has got a later expiry time."""
    return any(
        key.startswith(LOCKS) and new.deadlines.get(key, 0) > deadline
        for key, deadline in old.deadlines.items()
    )

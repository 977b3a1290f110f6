"""
A schedule: one complete simulation run, determined by its seed.

A :class:`Schedule` derives everything from its seed: the number of servers and their
settings, what the clients do, and which faults occur. It runs for a few seconds of
virtual time, then ends all faults and checks that the cluster recovers: there is a
leader, the logs and stores are identical, and every client has a response. Some
schedules go on to check that the cluster also works with a slow minority
(:mod:`hraftd.testing.testbed.checks.liveness`).

:class:`~hraftd.testing.testbed.checks.monitor.Monitor` checks the servers after each
event, and the clients' history is compared with the log at the end. The first violation
is raised as :exc:`ScheduleFailed`, whose message says how to reproduce the history.

If the schedule includes hung disks or low-bandwidth links, it ends with an extra check:
a minority of the voters suffer those two kinds of fault for seven seconds, and every
write must still succeed within six election timeouts.
"""

from __future__ import annotations

import gc
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING

from attrs import define, field
from twisted.logger import ILogObserver, LogLevel, formatEvent, globalLogPublisher
from zope.interface import implementer

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.gateway.reads import ReadLevel
from hraftd.raft.configuration import Suffrage
from hraftd.raft.invariants import require
from hraftd.raft.ready import Timing
from hraftd.server.leadership.leases import LEASE_TICKS, LeasePolicy
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from hraftd.simulator.clients import Clients
from hraftd.simulator.events.founders import Founders
from hraftd.simulator.events.operators import ACTIONS, MOVE_ALL, TAKE_DOWN, Operators
from hraftd.simulator.failures import ScheduleFailed, command_line, explain
from hraftd.testing.testbed.checks.histories import check_history
from hraftd.testing.testbed.checks.liveness import DegradedMinority
from hraftd.testing.testbed.checks.monitor import Monitor, state_of
from hraftd.testing.testbed.clock import World
from hraftd.testing.testbed.faults import FASTEST, KINDS, SLOWEST, Faults
from hraftd.testing.testbed.machines import SimulatedCluster
from hraftd.testing.testbed.storage import FAST
from hraftd.testing.testbed.trace import Transcript

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.logger import LogEvent

    from hraftd.testing.testbed.checks.linearizability import Operation
    from hraftd.testing.testbed.clock import Process

__all__ = ["SECONDS", "Schedule", "ScheduleFailed"]

#: The default for :attr:`Schedule.seconds`.
SECONDS = 10.0

#: The time allowed for recovery after the last fault, in election timeouts.
HEALING_TIMEOUTS = 30

#: The length of the initial fault-free period, in seconds.
_CALM = 0.5

#: Election timeouts and heartbeat intervals in ticks: the usual ones, short ones, and
#: some for slow networks.
_TIMINGS = ((20, 4), (20, 4), (12, 3), (30, 5), (40, 8), (40, 16), (60, 12))

#: The fraction of worlds whose clients are a crowd.
_CROWDS = 0.25

#: The fraction of worlds that hold up the messages of leadership transfers. Faults
#: at random times almost never hit them.
_HELD_TRANSFERS = 0.2

#: Worlds with any of these faults end with the slow-minority check.
_DEGRADING = {"hung disk", "thin link"}

_LEVELS = (
    ReadLevel.NONE,
    ReadLevel.WEAK,
    ReadLevel.LEASE,
    ReadLevel.LEASE,
    ReadLevel.LINEARIZABLE,
    ReadLevel.LINEARIZABLE,
    ReadLevel.STRONG,
    ReadLevel.AUTO,
)


@implementer(ILogObserver)
@define(eq=False)
class Schedule:
    """One simulation run. It is also the log observer for the simulated servers."""

    seed: int
    #: Seconds of virtual time before all faults end.
    seconds: float = SECONDS
    #: The number of servers; ``None`` to let the seed decide.
    servers: int | None = None
    #: The fault kinds and operator actions to use; ``None`` to let the seed choose.
    only: Sequence[str] | None = None
    is_traced: bool = False
    #: An additional check of the clients' requests and responses, which raises on
    #: failure.
    check: Callable[[Sequence[Operation]], object] | None = None
    world: World = field(factory=World)
    #: Whether all servers start without data and agree on which of them bootstraps the
    #: cluster; ``None`` to let the seed decide.
    agrees: bool | None = None
    #: The actual drift between two machines' clocks, while leaders assume 5%; ``None``
    #: to stay within what they assume.
    drift: float | None = None
    transcript: Transcript = field(init=False)
    monitor: Monitor = field(init=False)
    cluster: SimulatedCluster = field(init=False)
    clients: Clients = field(init=False)
    faults: Faults = field(init=False)
    operators: Operators = field(init=False)
    _names: list[str] = field(init=False)
    #: Whether the cluster begins with one server, to which the others are added.
    _begins_small: bool = field(init=False)
    #: The maximum duration of a disk operation, in seconds.
    _slowest_disk: float = field(init=False)

    def __attrs_post_init__(self) -> None:
        """Derive all settings from the seed, without starting anything."""
        rng = Random(f"schedule {self.seed}")
        keys = [f"k{number}" for number in range(rng.choice((1, 2, 4, 8)))]
        self.transcript = Transcript(self.world, self.is_traced)
        self.monitor = Monitor(self.transcript)
        election_timeout, heartbeat_interval = rng.choice(_TIMINGS)
        timing = Timing(
            election_timeout=election_timeout,
            heartbeat_interval=heartbeat_interval,
            max_append_bytes=rng.choice((1 << 20, 30, 200, 2000)),
            memory_entries=rng.choice((4096, 1, 8, 64)),
            max_in_flight_bytes=Random(f"{self.seed} window").choice((8 << 20, 200)),
        )
        policy = SnapshotPolicy(
            threshold_entries=rng.choice((8192, 8, 8, 30)),
            # Let the threshold alone trigger snapshots, whatever the state's size.
            expansion_factor=0.0,
            trailing_entries=rng.choice((0, 3, 20, 10240)),
        )
        self.cluster = SimulatedCluster(
            self.world,
            self.monitor,
            self.transcript,
            str(self.seed),
            timing,
            policy,
            chunk_bytes=rng.choice((1 << 18, 60, 60)),
            votes=self._vote_policy(),
        )
        if election_timeout > LEASE_TICKS and Random(f"{self.seed} mix").random() < 0.5:
            self.cluster.election_timeouts = (LEASE_TICKS, election_timeout)
        count = self.servers or rng.choice((1, 2, 3, 3, 3, 3, 4, 5, 5, 7))
        names = [f"s{number + 1}" for number in range(count)]
        count_of_clients = rng.choice((1, 2, 3, 5))
        self.clients = Clients(
            self.cluster,
            Random(f"{self.seed} clients"),
            keys,
            count=count_of_clients,
            # All clients together send 5, 10, 20 or 40 requests a second.
            pause=count_of_clients / rng.choice((5, 10, 20, 40)),
            weights=(
                rng.choice((1, 3)),
                rng.choice((0, 0.3)),
                rng.choice((1, 3)),
                rng.choice((0, 1)),
            ),
            with_idempotency_key=rng.choice((0.0, 0.5, 1.0)),
            levels=_LEVELS,
            forwarded=rng.choice((0.0, 0.5, 1.0)),
            impatient=rng.choice((0.0, 0.0, 0.2)),
            value_length=rng.choice((0, 0, 0, 3000)),
            expiring=rng.choice(((), (), keys, keys[::2])),
        )
        self._choose_burst_mode()
        some = rng.choice((0.15, 0.3, 0.5))
        self.faults = Faults(
            self.cluster,
            Random(f"{self.seed} faults"),
            kinds=[kind for kind in KINDS if rng.random() < some],
            pace=rng.choice((0.5, 1, 1, 2)),
        )
        self.operators = Operators(
            self.cluster,
            Random(f"{self.seed} operators"),
            [
                action
                for action in ACTIONS
                if action not in (TAKE_DOWN, MOVE_ALL)
                and rng.random() < rng.choice((0.0, 0.4))
            ],
            at_once=rng.choice((1, 1, 3)),
            pace=rng.choice((0.5, 1, 1, 3)),
        )
        if self.only is not None:
            self.faults.kinds = [kind for kind in KINDS if kind in self.only]
            self.operators.actions = [
                action for action in ACTIONS if action in self.only
            ]
        else:
            if self.cluster.votes.dead_after:
                self.operators.actions = [*self.operators.actions, TAKE_DOWN]
            if Random(f"{self.seed} move all").random() < 0.1:
                self.operators.actions = [*self.operators.actions, MOVE_ALL]
            if Random(f"{self.seed} delayed TimeoutNow").random() < _HELD_TRANSFERS:
                self.operators.actions = [*self.operators.actions, "transfer"]
                self.operators.at_once = self.operators.pace = 3
                self.monitor.leases.on_timeout_now = self.faults.disrupt_transfer
        self._begins_small = count > 1 and rng.random() < 0.3
        if self.agrees is None:
            chance = Random(f"{self.seed} agreement").random()
            self.agrees = self.only is None and chance < 0.15
        self._set_clocks()
        self._names = names
        self._slowest_disk = rng.choice((FAST, FAST, 0.01, 0.1))
        self.world.happened = self._after_event

    def _choose_burst_mode(self) -> None:
        """In some runs, make clients send simultaneously so that writes are batched."""
        rng = Random(f"{self.seed} crowd")
        # A schedule that is meant to show bootstrapping needs no busy clients.
        if rng.random() >= _CROWDS or self.agrees:
            return
        clients = self.clients
        keys = [f"k{number}" for number in range(rng.choice((3, 8)))]
        clients.is_burst = True
        clients.count = 8
        clients.pause = 0.2
        clients.keys = keys
        clients.weights = (2, 1, 1, 3)
        clients.expiring = rng.choice(((), keys[::2]))
        # With the small limit, some transactions have to be resent individually.
        self.cluster.batch_result_bytes = rng.choice(
            (DEFAULT_TUNING.batch_result_bytes, 25)
        )

    def _set_clocks(self) -> None:
        """Choose the actual clock drift, and the drift that the servers assume."""
        cluster = self.cluster
        if self.drift is not None:
            cluster.drift = self.drift
            # Briefly stale reads are rare, so the clients concentrate on finding them.
            self.clients.levels = (ReadLevel.LEASE,)
            self.clients.count = 5
            self.clients.pause = 0.02
            self.clients.impatient = 1.0
            self.clients.weights = (1, 0, 3, 0)
            self.clients.keys = self.clients.keys[:1]
            return
        cluster.drift = Random(f"{self.seed} drift").choice((0.0, 0.05, 0.5))
        is_skewed = "skew" in self.faults.kinds
        cluster.leases = LeasePolicy(
            FASTEST / SLOWEST - 1 if is_skewed else cluster.drift
        )
        self.monitor.on_elected = self._check_leases

    def _check_leases(self, leader_id: str, term: int) -> None:
        """
        Check that no leader of an earlier term still serves lease reads.

        A server that leads a later term than the newly elected leader may still serve
        lease reads. This happens when a paused candidate resumes, counts old votes, and
        wins a term that is already obsolete, in which it can never commit anything.
        """
        for machine in self.cluster.running:
            require(
                not machine.server.is_fresh() or machine.server.status().term >= term,
                f"{leader_id} became the leader while {machine.server_id} still had "
                "its lease",
            )

    def _vote_policy(self) -> VotePolicy:
        """Return the vote policy, which in some runs demotes silent voters quickly."""
        rng = Random(f"{self.seed} votes")
        is_chosen = rng.random() < 0.3
        if is_chosen if self.only is None else TAKE_DOWN in self.only:
            return VotePolicy(rng.choice((1.0, 1.5, 2.0)), rng.choice((0.0, 1.5, 3.0)))
        return VotePolicy()

    def run(self) -> None:
        """Run the simulation. Raises :exc:`ScheduleFailed` if a check fails."""
        globalLogPublisher.addObserver(self)
        try:
            self._run()
            # Unhandled errors in Deferreds are logged when the Deferreds are collected.
            # Skip the oldest generation, which is large in a test run.
            gc.collect(1)
        except Exception as error:
            self.monitor.record_error(error)
        finally:
            globalLogPublisher.removeObserver(self)
        violation = self.monitor.violation
        if violation is not None:
            command = f"{self.command} --trace FILE --diagram FILE"
            raise explain(self.seed, self.world.now, violation, command) from violation

    @property
    def command(self) -> str:
        """The command line that reproduces this run."""
        command = command_line(self.seed, self.seconds, self.servers, self.only)
        if self.drift is None:
            return command
        return f"{command} --clock-drift {self.drift * 100:g}"

    @property
    def requests(self) -> int:
        """How many requests the clients have sent."""
        return len(self.clients.operations)

    def __call__(self, event: LogEvent) -> None:
        """
        Add a log event to the transcript, or fail the run if it logs an exception.

        Only exceptions logged at the error level or above fail the run.
        """
        failure = event.get("log_failure")
        if failure is not None and event["log_level"] >= LogLevel.error:
            self.monitor.record_error(failure.value)
        elif self.is_traced:
            self.transcript.say("log", formatEvent(event))

    def _after_event(self, process: Process) -> None:
        self.monitor.poll(process.name)
        if self.monitor.violation is not None:
            raise self.monitor.violation

    def _start_without_data(self) -> None:
        """Start the machines at random times, and let them form a new cluster."""
        rng = Random(f"{self.seed} founders")
        expected = rng.randint(len(self._names) // 2 + 1, len(self._names))
        founders = Founders(self.cluster, self._names, expected)
        self.cluster.on_start = founders.started
        for name in self._names:
            machine = self.cluster.add(name)
            self.world.after(rng.uniform(0, 2), None, machine.start)
        network = self.cluster.network
        seen_by_all = rng.choice((0.3, 0.6, 1.0))
        for pair in permutations(self._names, 2):
            # Some machines can reach only some of the others at first.
            if rng.random() > seen_by_all:
                network.block(*pair)
                self.world.after(rng.uniform(0, 5), None, network.unblock, *pair)
        self._check_machine(founders)

    def _check_machine(self, founders: Founders) -> None:
        founders.poll()
        self.world.after(0.1, None, self._check_machine, founders)

    def _run(self) -> None:
        if self.agrees:
            self._start_without_data()
        elif self._begins_small:
            self.cluster.add(self._names[0]).start(begins=True)
            for name in self._names[1:]:
                self.cluster.add(name).start()
        else:
            self.cluster.found(self._names)
            self.faults.set_clocks()
            for name in self._names:
                self.cluster.machines[name].start()
        self.world.run_until(_CALM)
        for name in self._names[1:] if self._begins_small and not self.agrees else ():
            self.operators.join(self.cluster.machines[name])
            self.world.run_until(self.world.now + 0.5)
        for machine in self.cluster.machines.values():
            machine.disk.slowest = self._slowest_disk
        self.clients.start()
        self.faults.start()
        self.operators.start()
        self.world.run_until(self.seconds)
        self._heal()
        if _DEGRADING.intersection(self.faults.kinds):
            DegradedMinority(self.cluster, Random(f"{self.seed} minority")).run()
            self._heal()
        self._check_end()

    def _heal(self) -> None:
        """End all faults, and run until the cluster has recovered."""
        self.transcript.say("*", "all faults end")
        self.operators.is_over = True
        self.faults.heal()
        timeout = self.cluster.timing.election_timeout * TICK
        last = self.world.now + HEALING_TIMEOUTS * timeout
        self.world.run_until(self.world.now + timeout)
        self.clients.are_done = True
        while (reason := self._why_not_recovered()) is not None:
            require(
                self.world.now < last,
                f"{HEALING_TIMEOUTS} election timeouts after the last fault, {reason}",
            )
            self.operators.move_back()
            for machine in self.cluster.machines.values():
                # It may have been shutting down, or its disk may have failed again.
                machine.start()
            self.world.run_until(self.world.now + timeout / 2)

    def _why_not_recovered(self) -> str | None:
        """Return why the cluster has not recovered yet; ``None`` if it has."""
        leader = self.cluster.leader()
        if leader is None:
            return "nobody leads"
        if self.clients.waiting:
            return f"there is no response to {self.clients.waiting[0]}"
        mine = leader.server.status()
        if not mine.last_applied == mine.commit_index == mine.last_log_index:
            return f"the leader {leader.server_id} has not committed everything"
        for member in mine.configuration.servers:
            running = self.cluster.machines[member.id].running
            if running is None:
                return f"{member.id} is not running"
            status = running.server.status()
            if status.term != mine.term or status.last_applied != mine.last_applied:
                return f"{member.id} has not caught up with {leader.server_id}"
            if self.cluster.votes.dead_after and member.suffrage is Suffrage.LEARNER:
                return f"{member.id} has not become a voter"
        if leader.store.deadlines:
            return f"the leader {leader.server_id} has not expired all keys"
        return None

    def _check_end(self) -> None:
        self.monitor.compare_all()
        leader = self.cluster.leader()
        assert leader is not None
        expected = state_of(leader.store)
        self.transcript.seen[f"of {len(leader.members)}"] += 1
        for member in leader.members:
            state = state_of(self.cluster.machines[member.id].store)
            require(
                state == expected,
                f"the final states differ: {member.id} holds {state}, but "
                f"{leader.server_id} holds {expected}",
            )
        operations = self.clients.operations
        committed = self.monitor.observer.committed
        self.transcript.seen += check_history(
            operations, committed, self.cluster.stamps
        )
        if self.check is not None:
            self.check(operations)

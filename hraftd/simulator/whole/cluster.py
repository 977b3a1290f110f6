"""The machines of one schedule, their names, their health, and the shared checks."""

from __future__ import annotations

import shutil
from collections import Counter, deque
from math import inf
from typing import TYPE_CHECKING

from attrs import define, evolve, field

from hraftd.common.steps import run_in_steps
from hraftd.raft.roles import Candidate
from hraftd.simulator.whole.checks.availability import Availability, Period
from hraftd.simulator.whole.checks.history import History
from hraftd.simulator.whole.checks.quota import SMALL_QUOTA, QuotaChecks
from hraftd.simulator.whole.machines import ALL_MEMBERS, HTTP_PORT, Machine, Moment
from hraftd.simulator.whole.system.volume import SIZE, Usage, Volume

if TYPE_CHECKING:
    import os
    from collections.abc import Awaitable, Callable, Generator, Iterable
    from pathlib import Path
    from random import Random

    from hraftd.client.failover.cluster_pin import ClusterPin
    from hraftd.common.steps import CallLater
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.machines import NodeOptions
    from hraftd.simulator.whole.system.network import Network
    from hraftd.simulator.whole.system.program import Program
    from hraftd.testing.testbed.clock import World
    from hraftd.testing.testbed.trace import Transcript


@define(eq=False)
class Trouble:
    """A fault, or an operator's work, that impairs the cluster for a while."""

    #: The member that does not count as healthy; ``None`` if nothing is expected of
    #: the cluster at all.
    machine: Machine | None
    #: Other hosts that may be unable to serve requests because of it.
    bystanders: tuple[str, ...] = ()
    is_slow: bool = False
    #: The machine's host at the time. A network fault stays there if the machine moves.
    host: str | None = field(init=False)

    @host.default
    def _host(self) -> str | None:
        return None if self.machine is None else self.machine.host


@define(eq=False)
class Cluster:
    """Everything that the faults, the operator and the users have in common."""

    network: Network
    rng: Random
    options: NodeOptions
    verdict: Verdict
    transcript: Transcript
    #: Holds the machines' data directories.
    directory: Path
    #: The initial number of members, and the number of host names for them.
    size: int
    history: History = field(init=False)
    availability: Availability = field(init=False)
    quota: QuotaChecks = field(init=False)
    #: All machines so far, and the ones that the operator wants as members.
    machines: list[Machine] = field(factory=list)
    members: list[Machine] = field(factory=list)
    #: The machines with a disk that a member once had, which may start again.
    retired: list[Machine] = field(factory=list)
    #: The hosts whose nodes are removed while they serve clients.
    removed_hosts: set[str] = field(factory=set, init=False)
    #: The programs of the users and of the operator.
    clients: list[Program] = field(factory=list)
    #: The cluster that each user's client has chosen, by the name of the user.
    pins: list[tuple[str, ClusterPin]] = field(factory=list)
    #: The one of them that has last asked to renew a lock, until it has a response.
    renewing: Program | None = None
    #: Whether the cluster would survive the loss of one member's disk.
    is_redundant: bool = False
    #: The member whose disk is lost, until the operator has replaced it.
    lost: Machine | None = None
    #: By host: until when its disk was last hung.
    hung_until: dict[str, float] = field(factory=dict)
    #: For each host, when a node's process last ended there.
    exited_at: dict[str, float] = field(factory=dict)
    #: Which version of the replicated class a node gets when it starts.
    class_version: int = 0
    listeners: list[Callable[[Moment, Machine], None]] = field(factory=list)
    #: The latest warnings in the nodes' logs.
    warnings: deque[str] = field(factory=lambda: deque(maxlen=100))
    #: The highest index that was acknowledged, by leader, term and follower.
    acknowledged: Counter[tuple[str, int, str]] = field(factory=Counter)
    #: When a trouble last ended.
    repaired_at: float = -inf
    _troubles: list[Trouble] = field(factory=list)
    #: How many candidates have met a rival in their term since the last election.
    _split_votes: int = 0
    _counts: Counter[str] = field(factory=Counter)

    def __attrs_post_init__(self) -> None:
        self.history = History(self.world, self.verdict, self._needs_minimum)
        self.availability = Availability(
            self.world, self.verdict, self.options.limits.may_overload
        )
        quota = SMALL_QUOTA if "--quota" in self.options.words else inf
        is_unequal = quota < inf and self.rng.random() < 0.4
        self.quota = QuotaChecks(quota, is_unequal, self.history, self.verdict)
        if self.quota.can_fill:
            self.listeners.append(self._check_data_size)

    def _check_data_size(self, moment: Moment, _: Machine) -> None:
        if moment in (Moment.WRITE, Moment.LOCK):
            self.quota.check_size()

    @property
    def world(self) -> World:
        return self.network.world

    def _needs_minimum(self) -> bool:
        """Return whether a running node reports its applied index to etcd's clients."""
        # A stopping node still answers. One that failed to start has no gateway.
        nodes = (each.running.node for each in self.machines if each.running)
        gateways = (node.gateway for node in nodes if hasattr(node, "parts"))
        return any(gateway.history.revisions.needs_minimum for gateway in gateways)

    def _next(self, what: str) -> int:
        self._counts[what] += 1
        return self._counts[what]

    def new_host(self) -> str:
        """Return an unused IP address."""
        number = self._next("host")
        return f"10.0.{number // 250}.{number % 250 + 1}"

    def new_name(self) -> str:
        """Return an unused host name."""
        return f"host{self._next('name')}.test"

    def new_machine(self, node_id: str | None = None) -> Machine:
        """Return a machine without data, which is not a member yet."""
        name = f"s{self._next('machine')}"
        volume = Volume(self.directory / name)
        timeline = self.history.timeline
        machine = Machine(self, node_id or name, self.new_host(), volume, timeline)
        self.machines.append(machine)
        return machine

    def copy_of(self, machine: Machine) -> Machine:
        """Return a stopped machine with the same address, and a copy of the data."""
        volume = Volume(self.directory / f"disk{self._next('disk')}")
        copy = evolve(
            machine, volume=volume, running=None, is_enabled=False, has_disk_error=False
        )
        shutil.copytree(machine.data_dir, copy.data_dir)
        volume.sync_all()
        self.machines.append(copy)
        return copy

    def sync(self, status: os.stat_result, written: range) -> None:
        """Pass a sync to the machine that has the file, if any."""
        for after_scan in (False, True):
            for machine in self.machines:
                if machine.volume.knows(status, after_scan=after_scan):
                    machine.sync(status, written)
                    return

    def disk_usage(self, data_dir: Path) -> Usage:
        """
        Return the simulated usage of the disk that holds a data directory.

        This replaces :func:`shutil.disk_usage`, because the real disk must not affect
        the run.
        """
        volumes = (each.volume for each in self.machines if each.data_dir == data_dir)
        return next((volume.usage() for volume in volumes), Usage(SIZE, SIZE))

    def run_long_read[T](
        self, steps: Generator[None, None, T], call_later: CallLater
    ) -> Awaitable[T]:
        """Replace :func:`~hraftd.common.steps.run_in_steps` for the running node."""
        for running in (each.running for each in self.machines):
            if running is not None and running.program.process is self.world.current:
                steps = running.long_work[Moment.LONG_READ].in_steps(steps)
        return run_in_steps(steps, call_later)

    @property
    def endpoints(self) -> list[str]:
        """Addresses that together always cover all members."""
        return [f"n{number}.test:{HTTP_PORT}" for number in range(self.size)]

    def set_members(self, members: Iterable[Machine]) -> None:
        """Make these machines the members, and point the host names at them."""
        self.members = list(members)
        hosts = [member.host for member in self.members]
        names = self.network.names
        names[ALL_MEMBERS] = hosts
        for number in range(self.size):
            names[f"n{number}.test"] = hosts[number :: self.size] or hosts[:1]
        for member in self.members:
            for name in filter(None, (member.raft_name, member.http_name)):
                names[name] = [member.host]
        self.disturb()

    def announce(self, moment: Moment, machine: Machine) -> None:
        if not moment.is_frequent:
            self.transcript.count(moment.value, machine.id, moment.value)
        if moment is Moment.RESTORE:
            self.disturb()
        elif moment is Moment.ELECTION:
            self._split_votes = 0
        elif moment is Moment.CANDIDACY and self._is_vote_split():
            self._split_votes += 1
            # Random timeouts make a series of split votes unlikely, not impossible.
            if self._split_votes > 1:
                self.disturb()
        for listener in self.listeners:
            listener(moment, machine)

    def _is_vote_split(self) -> bool:
        """Return whether two members are candidates in the same term."""
        runs = (each.running for each in self.members)
        cores = (run.node.server.consensus for run in runs if run and run.node.running)
        terms = [one.current_term for one in cores if isinstance(one.role, Candidate)]
        return len(set(terms)) < len(terms)

    # Health.

    def has_deposed_leader(self) -> bool:
        """Return whether a node leads, or may come to, in a term that is over."""
        timeline = self.history.timeline
        runs = (each.running for each in self.machines if each.timeline is timeline)
        cores = (run.node.server.consensus for run in runs if run and run.node.running)
        return any(
            (core.led_term is not None or isinstance(core.role, Candidate))
            and core.current_term < timeline.latest_term
            for core in cores
        )

    def has_stalled_since(self, host: str, time: float) -> bool:
        """Return whether a host's node has hung, or begun to stop, since ``time``."""
        if max(self.hung_until.get(host, -inf), self.exited_at.get(host, -inf)) >= time:
            return True
        runs = (each.running for each in self.machines if each.host == host)
        return any(run and not run.node.running for run in runs)

    def behind_since(self, host: str) -> float:
        """Return the time of the first change that a host's node lacks, or else now."""
        missed = (
            step.time
            for machine in self.members
            if machine.host == host and machine.running and machine.running.node.running
            for step in self.history.timeline.steps
            if step.index > machine.running.node.gateway.applied_index
        )
        return next(missed, self.world.now)

    def is_troubled(self, machine: Machine) -> bool:
        return machine is self.lost or any(
            trouble.machine is machine or trouble.host == machine.host
            for trouble in self._troubles
        )

    @property
    def can_spare_a_member(self) -> bool:
        """Whether a majority would be healthy even with one more faulty member."""
        return self._spare_members() > 0

    def _spare_members(self) -> int:
        troubled = sum(map(self.is_troubled, self.members))
        return (len(self.members) - 1) // 2 - troubled

    def begin_trouble(self, trouble: Trouble) -> Trouble:
        self._troubles.append(trouble)
        self.disturb()
        return trouble

    def end_trouble(self, trouble: Trouble) -> None:
        self._troubles.remove(trouble)
        self.repaired_at = self.world.now
        self.disturb()

    def disturb(self) -> None:
        """Begin a new period, in which the cluster needs time to settle."""
        troubles = self._troubles
        is_down = any(trouble.machine is None for trouble in troubles)
        impaired = {host for trouble in troubles for host in trouble.bystanders}
        impaired |= {each.host for each in self.machines if self.is_troubled(each)}
        self.availability.begin(
            Period(
                self.world.now,
                is_healthy=not is_down and self._spare_members() >= 0,
                impaired=frozenset(impaired),
                is_slow=any(trouble.is_slow for trouble in troubles),
            )
        )

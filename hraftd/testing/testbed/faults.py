"""
Server, disk and network faults, and when each kind of fault occurs.

Faults of each kind begin at random times and end on their own a little later. The seed
decides which kinds of fault a simulation has and how often they occur, because some
bugs appear only when most things are working.
"""

from __future__ import annotations

from itertools import permutations
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.testing.testbed.machines import Machine
from hraftd.testing.testbed.storage import FAST

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from hraftd.testing.testbed.machines import SimulatedCluster
    from hraftd.testing.testbed.network import Path

#: The lowest clock rate in worlds with the "skew" fault.
SLOWEST = 0.5
#: The highest.
FASTEST = 2.0


@define(eq=False)
class Faults:
    """
    Injects the selected kinds of faults until :meth:`heal` is called.

    There are two kinds of fault method. Those that affect one server take its machine
    as an argument, and the server must be running. The others choose their own targets,
    and return whether the fault could be injected.
    """

    cluster: SimulatedCluster
    rng: Random
    kinds: Sequence[str] = ()
    #: A multiplier for the frequency of faults.
    pace: float = 1.0
    is_over: bool = False
    #: The number of active faults that block each path, keyed by sender and receiver.
    _blocked: dict[tuple[str, str], int] = field(factory=dict)

    def set_clocks(self) -> None:
        """Choose each machine's clock rate, if this simulation has clock skew."""
        if "skew" in self.kinds:
            for machine in self.cluster.machines.values():
                machine.rate = self._rate()

    def start(self) -> None:
        """Schedule the first fault of each kind."""
        for kind in self.kinds:
            self._schedule_next(kind)

    def _schedule_next(self, kind: str) -> None:
        average, _ = KINDS[kind]
        seconds = self.rng.expovariate(self.pace / average)
        self.cluster.world.after(seconds, None, self._inject, kind)

    def _inject(self, kind: str) -> None:
        if self.is_over:
            return
        _, begin = KINDS[kind]
        if begin(self):
            self.cluster.transcript.count(kind, "*", f"trouble: {kind}")
        self._schedule_next(kind)

    def _later(self, longest: float, run: Callable[..., object], *what: object) -> None:
        """
        Call ``run`` after a random delay of up to ``longest`` seconds.

        Short delays are more likely than long ones.
        """
        seconds = self.rng.uniform(0, self.rng.choice((longest / 10, longest)))
        self.cluster.world.after(seconds, None, run, *what)

    def heal(self) -> None:
        """End all faults, and start every server that is down."""
        self.is_over = True
        self._blocked.clear()
        self.cluster.network.heal()
        for machine in self.cluster.machines.values():
            disk = machine.disk
            disk.breaks = disk.is_full = disk.is_hung = False
            disk.stalls = 0
            disk.slowest = FAST
            machine.rate = 1.0
            self._resume(machine)
            machine.start()

    # Servers.

    def choose(self) -> Machine | None:
        """Choose a running server, with a bias towards the leader."""
        running = self.cluster.running
        leader = self.cluster.leader()
        if leader is not None and self.rng.random() < 0.3:
            return leader
        return self.rng.choice(running) if running else None

    def _start(self, machine: Machine) -> None:
        if not self.is_over:
            machine.start()

    def end(self, machine: Machine, end: Callable[[Machine], object]) -> None:
        """Crash a server, usually during its next write, and restart it later."""
        running = machine.running

        def end_now() -> None:
            if machine.running is running:
                end(machine)
                self._later(3.0, self._start, machine)

        if running is not None and self.rng.random() < 0.7:
            running.storage.on_write = end_now
        else:
            end_now()

    def power_outage(self) -> bool:
        """Cut the power to all running machines, and restart them later."""
        for machine in self.cluster.running:
            machine.cut_power()
            self._later(1.0, self._start, machine)
        return True

    def stop(self, machine: Machine) -> None:
        """Shut a server down gracefully, and restart it later."""
        machine.stop()
        # If it does not stop in time, it is killed.
        self.cluster.world.after(3.0, None, self._kill_stopping, machine)
        self.cluster.world.after(self.rng.uniform(3.1, 4.0), None, self._start, machine)

    @staticmethod
    def _kill_stopping(machine: Machine) -> None:
        if machine.is_stopping:
            machine.kill()

    def pause(self, machine: Machine) -> None:
        """Pause a server's process, as ``SIGSTOP`` would, and resume it later."""
        assert machine.running is not None
        self.cluster.world.pause(machine.running.process)
        self._later(4.0, self._resume, machine)

    def _resume(self, machine: Machine) -> None:
        if machine.running is not None and machine.running.process.is_paused:
            self.cluster.transcript.say(machine.server_id, "resumes after a pause")
            self.cluster.world.resume(
                machine.running.process, timers_first=self.rng.random() < 0.5
            )

    def skew(self, machine: Machine) -> None:
        """Restart a server with a newly chosen clock rate."""
        machine.rate = self._rate()
        machine.kill()
        self._later(0.2, self._start, machine)

    def _rate(self) -> float:
        return self.rng.choice((SLOWEST, 0.8, 1.0, 1.0, 1.25, FASTEST))

    def make_leader_stale(self, followers: int = 0) -> bool:
        """
        Pause the leader, then resume it while it is isolated from the new leader.

        :param followers: how many followers are paused and cut off with the leader, and
            so continue to follow it.
        """
        leader = self.cluster.leader()
        if leader is None or leader.running is None:
            return False
        others = [one for one in self.cluster.running if one is not leader]
        behind = [leader, *self.rng.sample(others, min(followers, len(others)))]
        pairs = self._around(*behind)
        self._block(pairs)
        seconds = self.rng.uniform(0.5, 2.5)
        for machine in behind:
            assert machine.running is not None
            self.cluster.world.pause(machine.running.process)
            self.cluster.world.after(seconds, None, self._resume, machine)
        seconds += self.rng.uniform(0.2, 1.0)
        self.cluster.world.after(seconds, None, self._unblock, pairs)
        return True

    # Disks.

    def slow_disk(self, machine: Machine) -> None:
        """For a while, make a disk stall on some of its operations."""
        disk = machine.disk
        disk.stalls = self.rng.choice((20, 200, 1000))
        disk.longest_stall = self.rng.choice((0.05, 0.5, 1.5))
        self._later(4.0, setattr, disk, "stalls", 0)

    def hang_disk(self, machine: Machine) -> None:
        """Stop a disk from completing any operation for a while."""
        machine.disk.is_hung = True
        seconds = self.rng.uniform(0.5, 8.0)
        self.cluster.world.after(seconds, None, setattr, machine.disk, "is_hung", False)

    def break_disk(self, machine: Machine) -> None:
        """Crash a server by failing its next write, and restart the server later."""
        machine.disk.breaks = True
        self.cluster.world.after(self.rng.uniform(1, 3), None, self._start, machine)

    def fill_disk(self, machine: Machine) -> None:
        """Simulate a full disk for a while, and try to restart its server meanwhile."""
        world = self.cluster.world
        disk = machine.disk
        disk.is_full = True
        world.after(2.0, None, setattr, disk, "is_full", False)
        for seconds in (0.7, 1.4, 2.0):
            world.after(seconds, None, self._start, machine)

    # The network: paths are blocked, are slow, or lose messages.

    def _names(self) -> list[str]:
        names = list(self.cluster.machines)
        self.rng.shuffle(names)
        return names

    def _block(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Block traffic from the first machine of each pair to the second."""
        for pair in pairs:
            self._blocked[pair] = self._blocked.get(pair, 0) + 1
            self.cluster.network.block(*pair)

    def _block_for_a_while(self, pairs: Sequence[tuple[str, str]]) -> bool:
        self._block(pairs)
        self._later(4.0, self._unblock, pairs)
        return bool(pairs)

    def _unblock(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Unblock these network paths, unless another fault still blocks them."""
        if self.is_over:
            return
        for pair in pairs:
            self._blocked[pair] -= 1
            if not self._blocked[pair]:
                self.cluster.network.unblock(*pair)

    def partition(self) -> bool:
        """Split the cluster into two groups that cannot reach each other."""
        names = self._names()
        if len(names) < 2:
            return False
        size = self.rng.randint(1, len(names) - 1)
        return self._block_for_a_while(_both_ways(names[:size], names[size:]))

    def partition_one_way(self) -> bool:
        """Block traffic in one direction between a server and one or all peers."""
        one, *others = self._names()
        if self.rng.random() < 0.5:
            others = others[:1]
        pairs = [(one, other) for other in others]
        if self.rng.random() < 0.5:
            pairs = [pair[::-1] for pair in pairs]
        return self._block_for_a_while(pairs)

    def partition_with_bridges(self) -> bool:
        """Block paths so that the servers form a ring, or a star around one server."""
        names = self._names()
        if self.rng.random() < 0.5:
            reached = {(names[0], name) for name in names[1:]}
        else:
            reached = set(zip(names, [*names[1:], names[0]], strict=True))
        apart = [
            pair
            for pair in permutations(names, 2)
            if pair not in reached and pair[::-1] not in reached
        ]
        return self._block_for_a_while(apart)

    def isolate_leader(self) -> bool:
        """Cut the leader off from all other servers for a while."""
        leader = self.cluster.leader()
        return leader is not None and self._block_for_a_while(self._around(leader))

    def _around(self, *machines: Machine) -> list[tuple[str, str]]:
        """Return the paths in both directions between ``machines`` and all others."""
        names = [machine.server_id for machine in machines]
        others = [other for other in self.cluster.machines if other not in names]
        return _both_ways(names, others)

    def disrupt_transfer(self, leader_id: str, target_id: str) -> None:
        """Sometimes hold up a TimeoutNow that is about to be sent, or its effects."""
        if self.is_over or self.rng.random() < 0.25:
            return
        others = [name for name in self.cluster.machines if name != target_id]
        from_target = [(target_id, other) for other in others]
        pairs = self.rng.choice(([(leader_id, target_id)], from_target))
        self.cluster.transcript.count("held transfer", "*", "trouble: held transfer")
        self._block(pairs)
        self.cluster.world.after(self.rng.uniform(0.2, 3), None, self._unblock, pairs)

    def make_unreliable(self, how: str) -> bool:
        """Make some network paths lose, duplicate or reorder some messages."""
        network = self.cluster.network
        some = self.rng.choice((0.3, 1.0))
        rate = self.rng.choice((0.03, 0.2, 0.5))
        paths = [
            network.path(*pair)
            for pair in permutations(self.cluster.machines, 2)
            if self.rng.random() < some
        ]
        for path in paths:
            setattr(path, how, rate)
        self._later(4.0, self._make_reliable, paths)
        return bool(paths)

    @staticmethod
    def _make_reliable(paths: Sequence[Path]) -> None:
        for path in paths:
            path.make_reliable()

    def delay_path(self) -> bool:
        """Add latency to the network path from one server to another."""
        names = self._names()
        network = self.cluster.network
        if len(names) < 2:
            return False
        path = network.path(*names[:2])
        path.slowest = self.rng.choice((0.05, 0.3, 1.5))
        self._later(5.0, setattr, path, "slowest", network.slowest)
        return True

    def throttle(self) -> bool:
        """Limit the bandwidth from one server to another, or to all others."""
        one, *others = self._names()
        if self.rng.random() < 0.5:
            others = others[:1]
        bandwidth = self.rng.choice((5_000, 20_000, 100_000))
        for other in others:
            path = self.cluster.network.path(one, other)
            path.bandwidth = bandwidth
            self._later(5.0, setattr, path, "bandwidth", None)
        return bool(others)

    def move_apart(self) -> bool:
        """Add latency between all servers for the rest of the fault injection phase."""
        seconds = self.rng.choice((0.002, 0.01, 0.04))
        pairs = list(permutations(self.cluster.machines, 2))
        for pair in pairs:
            path = self.cluster.network.path(*pair)
            path.fastest = seconds
            path.slowest = 1.2 * seconds
        return bool(pairs)


def _both_ways(some: Sequence[str], others: Sequence[str]) -> list[tuple[str, str]]:
    pairs = [(one, other) for one in some for other in others]
    return [*pairs, *((other, one) for one, other in pairs)]


def _on_one_server(
    fault: Callable[[Faults, Machine], None],
) -> Callable[[Faults], bool]:
    """Return a fault that affects one randomly chosen running server."""

    def begin(faults: Faults) -> bool:
        machine = faults.choose()
        if machine is None:
            return False
        fault(faults, machine)
        return True

    return begin


#: The kinds of faults. Each has the average number of seconds between occurrences, and
#: a function that injects the fault and returns whether that was possible.
KINDS: dict[str, tuple[float, Callable[[Faults], bool]]] = {
    "kill": (2.0, _on_one_server(lambda faults, one: faults.end(one, Machine.kill))),
    "power": (
        3.0,
        _on_one_server(lambda faults, one: faults.end(one, Machine.cut_power)),
    ),
    "blackout": (8.0, Faults.power_outage),
    "stop": (4.0, _on_one_server(Faults.stop)),
    "pause": (2.0, _on_one_server(Faults.pause)),
    "skew": (4.0, _on_one_server(Faults.skew)),
    "partition": (3.0, Faults.partition),
    "one-way": (3.0, Faults.partition_one_way),
    "bridge": (4.0, Faults.partition_with_bridges),
    "isolate leader": (3.0, Faults.isolate_leader),
    "stale leader": (3.0, Faults.make_leader_stale),
    "stale minority": (3.0, lambda faults: faults.make_leader_stale(followers=1)),
    "clog": (2.0, Faults.delay_path),
    "thin link": (3.0, Faults.throttle),
    "distance": (3.0, Faults.move_apart),
    "lose": (3.0, lambda faults: faults.make_unreliable("loss")),
    "duplicate": (3.0, lambda faults: faults.make_unreliable("duplication")),
    "reorder": (3.0, lambda faults: faults.make_unreliable("overtaking")),
    "reset": (0.5, lambda faults: faults.cluster.network.reset_random_connection()),
    "slow disk": (3.0, _on_one_server(Faults.slow_disk)),
    "hung disk": (5.0, _on_one_server(Faults.hang_disk)),
    "disk error": (4.0, _on_one_server(Faults.break_disk)),
    "disk full": (6.0, _on_one_server(Faults.fill_disk)),
}

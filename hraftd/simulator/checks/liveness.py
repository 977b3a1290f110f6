"""
Checks that a cluster keeps working while a minority of it is slow.

The other checks are about safety, and only ask for progress once all faults have ended.
This one degrades a minority of the voters and leaves it so: their disks hang or are
slow, or the links to them are thin. A healthy majority is left, so every write has to
succeed within a bound.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

from hraftd.interfaces import ReadConfirmation
from hraftd.raft.invariants import require
from hraftd.server.timers import TICK
from hraftd.simulator.world.storage import FAST

if TYPE_CHECKING:
    from random import Random

    from hraftd.simulator.world.machines import Machine, SimulatedCluster

#: Within this many election timeouts a write has to succeed, retries included. With
#: the default timeout that is three seconds.
WRITE_TIMEOUTS = 6

#: Seconds between two writes, and between two attempts.
_PAUSE = 0.2

#: Seconds within which all members have to be connected before the trial.
_LINK_SECONDS = 8.0

#: Seconds for a sync on a slow disk, and bytes per second on a thin link.
_SLOW_SYNC = 4.0
_THIN_LINK = 2000


@define(eq=False)
class DegradedMinority:
    """One trial in a cluster that has recovered from all faults."""

    _cluster: SimulatedCluster
    _rng: Random

    def run(self) -> None:
        """
        Degrade a minority for longer than a stall timeout, write, and repair it.

        :raises InvariantViolated: if a write does not succeed in time.
        """
        cluster, world = self._cluster, self._cluster.world
        for machine in cluster.running:
            assert machine.running is not None
            # A crash may still be waiting for this server's next write.
            machine.running.storage.on_write = None
        is_stopping = any(machine.is_stopping for machine in cluster.running)
        if is_stopping or not self._wait_for_links():
            # A server is about to end, or the leader has moved so that the others
            # cannot forward writes to it. Then the majority may not be healthy.
            return
        leader = cluster.leader()
        assert leader is not None
        voters = [cluster.machines[one.id] for one in leader.members if one.is_voter]
        self._rng.shuffle(voters)
        if self._rng.random() < 0.5:
            voters.sort(key=lambda machine: machine is not leader)
        minority = (len(voters) - 1) // 2
        if not minority:
            return
        degraded, healthy = voters[:minority], voters[minority:]
        what = ", ".join(self._degrade(one, one is leader) for one in degraded)
        cluster.transcript.count("degraded minority", "*", what)
        ends = world.now + cluster.timing.stall_timeout * TICK + 2
        while world.now < ends:
            self._write(self._rng.choice(healthy), what)
        for machine in degraded:
            machine.disk.is_hung = False
            machine.disk.fastest, machine.disk.slowest = FAST / 20, FAST
        cluster.network.heal()

    def _wait_for_links(self) -> bool:
        """Return whether all members connect to each other before long."""
        world = self._cluster.world
        deadline = world.now + _LINK_SECONDS
        while world.now < deadline:
            leader = self._cluster.leader()
            if leader is not None and all(
                member.linked is not False
                for one in leader.members
                for member in self._cluster.machines[one.id].server.status().members
            ):
                return True
            world.run_until(world.now + _PAUSE)
        return False

    def _degrade(self, machine: Machine, leads: bool) -> str:
        """Make one part of a machine slow, and say which."""
        name, disk = machine.server_id, machine.disk
        # A leader's thin uplink leaves no healthy majority that includes the leader.
        match self._rng.randrange(2 if leads else 3):
            case 0:
                disk.is_hung = True
                return f"the disk of {name} hangs"
            case 1:
                disk.fastest = disk.slowest = _SLOW_SYNC
                return f"the disk of {name} is slow"
            case _:
                for other in self._cluster.machines:
                    self._cluster.network.path(other, name).bandwidth = _THIN_LINK
                return f"the links to {name} are thin"

    def _write(self, machine: Machine, what: str) -> None:
        """Commit an empty entry through this server, which then has to apply it."""
        world = self._cluster.world
        timeout = max(
            one.server.consensus.timing.election_timeout
            * TICK
            / one.running.process.rate
            for one in self._cluster.running
            if one.running is not None
        )
        deadline = world.now + WRITE_TIMEOUTS * timeout
        succeeded: list[None] = []
        while not succeeded:
            require(
                world.now < deadline,
                f"no write through {machine.server_id} succeeds within "
                f"{WRITE_TIMEOUTS} election timeouts while {what}",
            )
            write = machine.server.read_barrier(ReadConfirmation.LOG)
            write.addCallbacks(succeeded.append, lambda _: None)
            world.run_until(world.now + _PAUSE)

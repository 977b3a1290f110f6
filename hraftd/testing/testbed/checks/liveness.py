"""
Checks that a cluster keeps working while a minority of its voters is slow.

The other checks are about safety, and require progress only after all faults have
ended. This check degrades a minority of the voters and keeps them degraded: their disks
hang or are slow, or the links to them have little bandwidth. A healthy majority
remains, so every write must succeed within a bounded time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

from hraftd.interfaces import ReadConfirmation
from hraftd.raft.invariants import require
from hraftd.server.timers import TICK
from hraftd.testing.testbed.storage import FAST

if TYPE_CHECKING:
    from random import Random

    from hraftd.testing.testbed.machines import Machine, SimulatedCluster

#: A write must succeed within this many election timeouts, including retries. With the
#: default timeout, that is three seconds.
WRITE_TIMEOUTS = 6

#: Seconds between two writes, and between two attempts.
_PAUSE = 0.2

#: Seconds to wait for all members to connect before the check starts.
_LINK_SECONDS = 8.0

#: The sync time of a slow disk in seconds, and the bytes per second of a thin link.
_SLOW_SYNC = 4.0
_THIN_LINK = 2000


@define(eq=False)
class DegradedMinority:
    """
    Checks that writes succeed while a minority of the voters is degraded.

    The cluster must have recovered from all earlier faults.
    """

    _cluster: SimulatedCluster
    _rng: Random

    def run(self) -> None:
        """
        Degrade a minority of the voters, send writes, then end the degradation.

        The writes continue for longer than the stall timeout.

        :raises InvariantViolated: if a write does not succeed in time.
        """
        cluster = self._cluster
        world = self._cluster.world
        for machine in cluster.running:
            assert machine.running is not None
            # Cancel any crash that is still waiting for this server's next write.
            machine.running.storage.on_write = None
        is_stopping = any(machine.is_stopping for machine in cluster.running)
        if is_stopping or not self._wait_for_links():
            # A server is about to exit, or the leader has changed its address and the
            # others cannot forward writes to it. In either case the majority may not be
            # healthy.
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
        degraded = voters[:minority]
        healthy = voters[minority:]
        what = ", ".join(self._degrade(one, one is leader) for one in degraded)
        cluster.transcript.count("degraded minority", "*", what)
        ends = world.now + cluster.timing.stall_timeout * TICK + 2
        while world.now < ends:
            self._write(self._rng.choice(healthy), what)
        for machine in degraded:
            machine.disk.is_hung = False
            machine.disk.fastest = FAST / 20
            machine.disk.slowest = FAST
        cluster.network.heal()

    def _wait_for_links(self) -> bool:
        """Wait for all members to connect; return whether they did in time."""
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
        """Slow down a machine's disk or links, and return a description."""
        name = machine.server_id
        disk = machine.disk
        # Never throttle the leader's links: no majority that includes the leader would
        # then be healthy.
        match self._rng.randrange(2 if leads else 3):
            case 0:
                disk.is_hung = True
                return f"{name}'s disk is hung"
            case 1:
                disk.fastest = disk.slowest = _SLOW_SYNC
                return f"{name}'s disk is slow"
            case _:
                for other in self._cluster.machines:
                    self._cluster.network.path(other, name).bandwidth = _THIN_LINK
                return f"the links to {name} have low bandwidth"

    def _write(self, machine: Machine, what: str) -> None:
        """Commit a no-op entry through ``machine``, and wait until it is applied."""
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
                f"no write sent to {machine.server_id} succeeded within "
                f"{WRITE_TIMEOUTS} election timeouts while {what}",
            )
            write = machine.server.read_barrier(ReadConfirmation.LOG)
            write.addCallbacks(succeeded.append, lambda _: None)
            world.run_until(world.now + _PAUSE)

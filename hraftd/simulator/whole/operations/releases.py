"""
Upgrades a cluster from the previous wire version, one node at a time.

The older nodes run today's code too, but announce and use only the previous version.
The tests on real processes run the previous release itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.commands import NEWEST_VERSION
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import Cause
from hraftd.simulator.whole.users.locks import is_lock

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine, Moment
    from hraftd.simulator.whole.operations.backups import Backups
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

_PREVIOUS = NEWEST_VERSION - 1

#: The probability that the operator rolls a node back before going on.
_ROLLBACK_CHANCE = 0.3


class Releases:
    def __init__(self, user: User, upkeep: Upkeep, backups: Backups) -> None:
        self._user = user
        self._cluster = user.cluster
        self._upkeep = upkeep
        self._backups = backups
        #: Whether the last node still awaits its upgrade.
        self._can_roll_back = False
        user.cluster.listeners.append(self._check_rollback_is_possible)

    def begin_older(self, machines: list[Machine]) -> None:
        """Give the machines of a new cluster the previous version."""
        self._can_roll_back = True
        for machine in machines:
            machine.wire_version = _PREVIOUS
            machine.began_older = True

    async def upgrade(self) -> bool:
        """Upgrade all nodes, and try a restore before and after the last one."""
        cluster = self._cluster
        rng = self._user.rng
        if not self._can_roll_back:
            return await self._backups.ensure() and await self._backups.restore()
        *others, last = rng.sample(cluster.members, len(cluster.members))
        for machine in others:
            await self._restart(machine, NEWEST_VERSION)
        if others and rng.random() < _ROLLBACK_CHANCE:
            await self._restart(others[0], _PREVIOUS)
            await self._restart(others[0], NEWEST_VERSION)
        if await self._backups.ensure():
            await self._backups.restore()
        self._can_roll_back = False
        await self._restart(last, NEWEST_VERSION)
        while not self._are_locks_marked():
            await self._user.sleep(0.2)
        return True

    async def _restart(self, machine: Machine, wire_version: int) -> None:
        async with self._upkeep.working_on(machine):
            await self._upkeep.stop(machine)
            machine.wire_version = wire_version
            machine.start()
        await self._upkeep.until_whole()

    def _are_locks_marked(self) -> bool:
        """Return whether the version has risen, and every lock was renewed since."""
        state = self._cluster.history.timeline.latest.state
        locks = filter(is_lock, state.deadlines)
        return state.version == NEWEST_VERSION and state.marks.keys() >= set(locks)

    def _check_rollback_is_possible(self, *_: Moment | Machine) -> None:
        """Check that nothing new is applied while the last node awaits its upgrade."""
        cluster = self._cluster
        steps = cluster.history.timeline.steps
        step = steps[-1]
        # The first step is the state that the timeline begins with.
        is_restore = step.cause is Cause.RESTORE and step is not steps[0]
        is_new = step.state.version > _PREVIOUS or bool(step.state.marks)
        if self._can_roll_back and (is_new or is_restore):
            details = f"an older member could not have applied entry {step.index}"
            cluster.verdict.fail(Promise.REPLICAS, details)

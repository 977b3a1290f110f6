"""The operator, who creates the cluster and then does one thing at a time to it."""

from __future__ import annotations

from contextlib import suppress
from operator import methodcaller
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.backups import Backups
from hraftd.simulator.whole.operations.disasters import Disasters
from hraftd.simulator.whole.operations.divergence import Divergence
from hraftd.simulator.whole.operations.drills import Drills
from hraftd.simulator.whole.operations.head_start import give_head_start
from hraftd.simulator.whole.operations.impairments import IMPAIRMENTS, Impairment
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.operations.members import Members
from hraftd.simulator.whole.operations.monitoring import Monitoring
from hraftd.simulator.whole.operations.old_disks import OldDisks
from hraftd.simulator.whole.operations.quota import QuotaDrill
from hraftd.simulator.whole.operations.releases import Releases
from hraftd.simulator.whole.operations.restored_volumes import RestoredVolumes
from hraftd.simulator.whole.operations.upgrades import Upgrades
from hraftd.simulator.whole.operations.upkeep import POLL, Upkeep
from hraftd.simulator.whole.operations.wrong_starts import WrongStarts

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from hraftd.simulator.whole.users.user import User

#: The actions that give a member's name to another disk, and then start the old disk.
RETIREMENTS: dict[str, Callable[[Operator], Awaitable[bool]]] = {
    "reuse removed name": lambda operator: operator.old_disks.reuse_removed_name(),
    "reuse etcd name": lambda operator: operator.old_disks.reuse_name_through_etcd(),
    "reuse demoted name": lambda operator: operator.old_disks.reuse_demoted_name(),
    "reuse forgotten name": lambda operator: operator.old_disks.reuse_forgotten_name(),
    "move to new disk": lambda operator: operator.old_disks.move_to_new_disk(),
    "roll back disk": lambda operator: operator.old_disks.roll_back(),
}

#: Each action, as a function of the operator.
ACTIONS: dict[str, Callable[[Operator], Awaitable[bool]]] = {
    "transfer": lambda operator: operator.transfer(),
    "take snapshot": lambda operator: operator.take_snapshot(),
    "fill disks": lambda operator: operator.drills.fill_disks(),
    "exhaust disk": lambda operator: operator.drills.exhaust_disk(),
    "fill quota": lambda operator: operator.quota_drill.run(),
    "hang disk": lambda operator: operator.drills.hang_disk(),
    "damage replica": lambda operator: operator.divergence.run(),
    "upgrade class": lambda operator: operator.upgrades.upgrade_class(),
    "upgrade release": lambda operator: operator.releases.upgrade(),
    "add": lambda operator: operator.members.add(),
    "add nonvoter": lambda operator: operator.members.add_nonvoter(),
    "demote": lambda operator: operator.members.demote(),
    "remove": lambda operator: operator.members.remove(),
    "replace": lambda operator: operator.members.replace(),
    "restart": lambda operator: operator.members.restart(),
    "renew member": lambda operator: operator.members.renew(),
    "overlap work": lambda operator: operator.members.overlap_work(),
    "retire leader": lambda operator: operator.members.retire_leader(),
    "move": lambda operator: operator.members.move(),
    "move all": lambda operator: operator.members.move_all(),
    "back up": lambda operator: operator.backups.take(),
    "restore": lambda operator: operator.restore(),
    "replace cluster": lambda operator: operator.disasters.replace_cluster(),
    "recover": lambda operator: operator.disasters.recover(),
    "start from copy": lambda operator: operator.disasters.start_from_copy(),
    "botch recovery": lambda operator: operator.disasters.botch_recovery(),
    "race recovery": lambda operator: operator.disasters.race_recovery(),
    "remove running": lambda operator: operator.disasters.remove_running(),
    "hurry replacements": lambda operator: operator.disasters.hurry_replacements(),
    "start wrongly": lambda operator: operator.start_wrongly(),
    "start old disk": lambda operator: operator.old_disks.start_old_disk(),
    "restore volumes": lambda operator: operator.restore_volumes(),
    **RETIREMENTS,
    **{kind: methodcaller("impair", kind) for kind in IMPAIRMENTS},
}

#: The actions in which the operator makes mistakes. They take most of a schedule.
SLIPS = "botch recovery", "race recovery", "remove running", "hurry replacements"


class Operator:
    """
    Runs the cluster, from the machine of a user.

    :ivar doing: what the operator is doing now.
    """

    members: Members
    backups: Backups
    disasters: Disasters
    divergence: Divergence
    drills: Drills
    old_disks: OldDisks
    quota_drill: QuotaDrill
    releases: Releases
    upgrades: Upgrades

    def __init__(self, user: User, *, expects: bool) -> None:
        """
        Create an operator who works from a user's machine.

        :param expects: whether new clusters are created with ``--expect``.
        """
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = Upkeep(user, expects=expects)
        self.members = Members(user, self._upkeep)
        self.backups = Backups(user)
        self.disasters = Disasters(user, self._upkeep, self.backups)
        self.divergence = Divergence(user, self._upkeep, self.members)
        self.drills = Drills(user, self._upkeep)
        self.old_disks = OldDisks(user, self._upkeep)
        self.quota_drill = QuotaDrill(user, self.backups, self.disasters)
        self.releases = Releases(user, self._upkeep, self.backups)
        self.upgrades = Upgrades(user, self._upkeep)
        self._monitoring = Monitoring(user)
        self.doing = "create the cluster"

    async def run(
        self, actions: Sequence[str], pause: float, *, has_head_start: bool = False
    ) -> None:
        """
        Create the cluster, and carry out random actions until the user is done.

        :param pause: the mean number of seconds between two actions.
        :param has_head_start: see :mod:`.head_start`.
        """
        user = self._user
        cluster = self._cluster
        upkeep = self._upkeep
        user.start("ops.monitoring", self._monitoring.run())
        async with upkeep.working_on(None):
            machines = [cluster.new_machine() for _ in range(cluster.size)]
            if "upgrade release" in actions:
                self.releases.begin_older(machines)
            if has_head_start:
                give_head_start(cluster, machines[0])
            await upkeep.create(machines)
        next_action = user.now + self._rng.expovariate(1 / pause)
        while not user.is_done:
            if cluster.lost is not None:
                self.doing = "replace a lost disk"
                await upkeep.until_whole()
            elif actions and user.now >= next_action:
                await self._carry_out(self._rng.choice(actions))
                next_action = user.now + self._rng.expovariate(1 / pause)
            self._monitoring.is_idle = True
            await user.sleep(2 * POLL)
            self._monitoring.is_idle = False
        self.doing = "see the cluster whole"
        await upkeep.until_whole()

    async def _carry_out(self, action: str) -> None:
        cluster = self._cluster
        self.doing = action
        self._user.say("ops", action)
        cluster.disturb()
        is_done = await ACTIONS[action](self)
        cluster.disturb()
        outcome = f"{action}: {'done' if is_done else 'not done'}"
        cluster.transcript.count(outcome, "ops", outcome)

    async def transfer(self) -> bool:
        target = self._rng.choice([None, *(each.id for each in self._cluster.members)])
        with suppress(HraftdError):
            await self._user.client.transfer(target)
            return True
        return False

    async def take_snapshot(self) -> bool:
        machine = self._rng.choice(self._cluster.members)
        paths = "/status", "POST /snapshot", "/status"
        replies = await get(self._user, machine, *paths)
        # With nothing new to save, this describes the same snapshot.
        with suppress(HraftdError):
            await self._user.client.snapshot(machine.address)
        if not replies or replies[1].status != 200:
            return False
        before, taken, after = (reply.content for reply in replies)
        if not before["snapshot_index"] <= taken["index"] <= after["snapshot_index"]:
            details = f"{machine.id} reports {taken}, and then {after}"
            self._user.verdict.fail(Promise.STATUS, details)
        return True

    async def impair(self, kind: str) -> bool:
        members = self._cluster.members
        period = self._cluster.availability.current
        leaders = [one for one in members if one.running and one.running.leads]
        if len(members) < 3 or not leaders or period.impaired or not period.is_healthy:
            return False
        async with self._upkeep.working_on(None):
            await Impairment(self._user, kind, self.divergence.flaws, leaders[0]).run()
            if kind == "outvoted node":
                await self.divergence.correct()
        return True

    async def start_wrongly(self) -> bool:
        return await WrongStarts(self._user).make()

    async def restore_volumes(self) -> bool:
        return await RestoredVolumes(self._user, self._upkeep).run()

    async def restore(self) -> bool:
        return await self.backups.ensure() and await self.backups.restore()

"""Upgrades the replicated class by the manual, after trying edits on the data."""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.common.tuning import SharedTuning
from hraftd.simulator.whole.operations.edits import try_edits
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.operations.slips import makes_slip
from hraftd.simulator.whole.users.guestbook import VERSIONS, Second

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User


class Upgrades:
    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user = user
        self._cluster = user.cluster
        self._upkeep = upkeep

    async def upgrade_class(self) -> bool:
        """Restart the members one at a time with the next version of the class."""
        cluster = self._cluster
        if cluster.class_version + 1 == len(VERSIONS):
            return False
        if VERSIONS[cluster.class_version] is Second:
            for machine in cluster.members:
                await self._until_retired(machine)
        if self._wants_to_check(0.7):
            await self._try_edits_on_backup()
        cluster.class_version += 1
        machines = self._user.rng.sample(cluster.members, len(cluster.members))
        is_hasty = makes_slip(self._user, "restarts without waiting")
        for machine in machines:
            # A hasty operator waits only for the last member to become ready.
            async with self._upkeep.working_on(None if is_hasty else machine):
                await self._upkeep.stop(machine)
                if self._wants_to_check(0.4):
                    try_edits(self._user, machine.data_dir)
                machine.start()
                waits = not is_hasty or machine is machines[-1]
                while waits and await self._status_if_ready(machine) is None:
                    await self._user.sleep(0.2)
        return True

    async def _status_if_ready(self, machine: Machine) -> str | None:
        # A member whose disk is lost meanwhile is not ready until it is replaced.
        await self._upkeep.until_whole()
        replies = await get(self._user, machine, "/readyz", "/status")
        return str(replies[1].content) if replies and replies[0].status == 200 else None

    async def _until_retired(self, machine: Machine) -> None:
        while True:
            status = await self._status_if_ready(machine)
            if status is not None and "do not delete the retired" not in status:
                return
            await self._user.sleep(0.2)

    def _wants_to_check(self, chance: float) -> bool:
        # The check reads the data with the limits of real nodes.
        is_possible = self._cluster.options.limits.shared == SharedTuning()
        return is_possible and self._user.rng.random() < chance

    async def _try_edits_on_backup(self) -> None:
        backup = BytesIO()
        file = self._cluster.directory / "backup"
        with suppress(HraftdError):
            await self._user.client.backup(
                backup.write, level="linearizable", timeout=3
            )
            file.write_bytes(backup.getvalue())
            try_edits(self._user, file)

"""Upgrades the replicated class by the manual, after trying edits on the data."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TYPE_CHECKING

from hraftd.common.tuning import SharedTuning
from hraftd.replicated.upgrade_check import check_upgrade
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.guestbook import (
    VERSIONS,
    Guestbook,
    Second,
    inconsistency,
)

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User


_Prices = dict[str, Decimal]


@dataclass
class _OtherType(Second):
    rooms: _Prices = field(default_factory=dict)  # type: ignore[assignment]


@dataclass
class _WithoutCommand(Second):
    sign = None  # type: ignore[assignment]


class Upgrades:
    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user, self._cluster, self._upkeep = user, user.cluster, upkeep

    async def upgrade_class(self) -> bool:
        """Restart the members one at a time with the next version of the class."""
        cluster = self._cluster
        if cluster.class_version + 1 == len(VERSIONS):
            return False
        if VERSIONS[cluster.class_version] is Second:
            for machine in cluster.members:
                await self._until_retired(machine)
        cluster.class_version += 1
        for machine in self._user.rng.sample(cluster.members, len(cluster.members)):
            with self._upkeep.working_on(machine):
                await self._upkeep.stop(machine)
                if self._user.rng.random() < 0.4:
                    self._try_edits(machine)
                machine.start()
                while await self._status_if_ready(machine) is None:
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

    def _try_edits(self, machine: Machine) -> None:
        """Check that a safe edit passes, and that no other changes the data unseen."""
        # The check reads the data with the limits of real nodes.
        if machine.tuning().shared != SharedTuning():
            return
        try:
            book = check_upgrade(
                VERSIONS[self._cluster.class_version], machine.data_dir
            )
        except ValueError:
            # It has no object yet.
            return
        self._check(book)
        for edited in (_OtherType, _WithoutCommand):
            try:
                self._check(check_upgrade(edited, machine.data_dir))
            except AssertionError as error:
                self._user.count(Situation.REFUSED_EDIT)
                if advice := re.search(
                    r"hraftd_accept_changes = (.+\]) in", str(error)
                ):
                    switch = {"hraftd_accept_changes": json.loads(advice[1])}
                    check_upgrade(type("Accepted", (edited,), switch), machine.data_dir)
            else:
                if edited is _WithoutCommand and book.entries:
                    self._fail("a command that has been used can be removed")

    def _check(self, book: Guestbook) -> None:
        if details := inconsistency(book):
            self._fail(f"check_upgrade passes, but {details}")

    def _fail(self, details: str) -> None:
        self._user.verdict.fail(Promise.EDITS, details)

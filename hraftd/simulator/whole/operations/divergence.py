"""A drill in which one replica is damaged, and gets a chance to spread its flaw."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.simulator.whole.checks.flaws import Flaws
from hraftd.simulator.whole.operations.inspection import get

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.members import Members
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

#: More entries than a node keeps behind its snapshot, if it compacts often.
_MISSED_ENTRIES = 8

#: Seconds between two requests while waiting for the cluster.
_PAUSE = 0.2


class Divergence:
    def __init__(self, user: User, upkeep: Upkeep, members: Members) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep
        self._members = members
        self.flaws = Flaws(user.cluster)

    async def run(self) -> bool:
        """Damage a replica, wait until the nodes report it, and then correct it."""
        cluster = self._cluster
        rng = self._rng
        async with self._upkeep.working_on(None):
            wrong, *others = rng.sample(cluster.members, len(cluster.members))
            most = len(others) // 2
            absent = others[: rng.choice((0, most, most, most))]
            for machine in absent:
                await self._upkeep.stop(machine)
            await self._leave_behind()
            await self._user.sleep(rng.choice((0.0, 0.5)))
            with suppress(HraftdError):
                await self._user.client.transfer(wrong.id)
            self.flaws.damage(wrong)
            # The difference may be known by the time that a snapshot is sent, or not.
            await self._user.sleep(rng.choice((0.0, 0.0, 1.5)))
            await self._bring_in(absent)
            await self._until_reported()
            if rng.random() < 0.5:
                # A copy must not become independent by forgetting what it is.
                machine = rng.choice(absent or cluster.members)
                machine.restart()
                await self._until_reported()
            await self.correct()
        return True

    async def _write(self) -> None:
        while True:
            with suppress(HraftdError):
                await self._user.client.set("last/ops", "")
                return
            await self._user.sleep(_PAUSE)

    async def _leave_behind(self) -> None:
        """Make the members that are down, and new ones, need a snapshot."""
        for _ in range(_MISSED_ENTRIES):
            await self._write()
        for machine in self._cluster.members:
            await get(self._user, machine, "POST /snapshot")

    async def _bring_in(self, absent: list[Machine]) -> None:
        """Start the absent members, or add a member to a small cluster."""
        members = self._cluster.members
        if len(members) < 3:
            await self._rng.choice((self._members.add, self._members.add_nonvoter))()
        elif absent and self._rng.random() < 0.3:
            # For a while, nobody is there to contradict the flaw.
            flawless = [each for each in members if not self.flaws.of(each)]
            present = [each for each in flawless if each not in absent]
            await self._upkeep.start(absent)
            for machine in present:
                await self._upkeep.stop(machine)
            await self._user.sleep(1.5)
            await self._upkeep.start(present)
        else:
            await self._upkeep.start(absent)
        await self._upkeep.until_whole()

    async def _warns(self, machine: Machine) -> bool | None:
        """Return whether a node reports a difference; ``None`` if it is silent."""
        replies = await get(self._user, machine, "/status")
        return "differ" in str(replies[0].content["weaknesses"]) if replies else None

    async def _refuses(self, machine: Machine) -> bool:
        """Return whether a node refuses a local read because of a difference."""
        replies = await get(self._user, machine, "/key/last%2Fops?level=local")
        return (
            bool(replies)
            and replies[0].status == 503
            and ("differ" in replies[0].content["error"])
        )

    async def _until_reported(self) -> None:
        """Wait until every damaged node refuses, unless snapshots made all equal."""
        members = self._cluster.members
        while len(set(map(self.flaws.of, members))) > 1:
            damaged = [*filter(self.flaws.of, members)]
            if all(
                [await self._warns(it) and await self._refuses(it) for it in damaged]
            ):
                return
            await self._user.sleep(_PAUSE)

    async def correct(self) -> None:
        """Remove the flaws, and wait until all nodes have noticed."""
        await self._upkeep.until_whole()
        members = self._cluster.members
        servers = [each.node.server for each in members if each.node is not None]
        index = max(server.consensus.log.last_index for server in servers)
        # Halted nodes accept no write, so the flaws end with the last entry.
        self.flaws.overwrite_after(index - 1)
        while not all(
            each.node and each.node.server.last_applied > index for each in members
        ):
            await self._write()
            await self._user.sleep(_PAUSE)
        while {await self._warns(each) for each in members} != {False}:
            await self._user.sleep(_PAUSE)

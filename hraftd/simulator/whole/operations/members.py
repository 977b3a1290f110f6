"""The procedures that add, remove, replace, move, promote and demote members."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json
from hraftd.raft.configuration import Suffrage
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.upkeep import POLL
from hraftd.simulator.whole.users.connection import request_once

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.configuration import Server
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User

_MAX_MEMBERS = 5


class Members:
    def __init__(self, user: User, upkeep: Upkeep) -> None:
        self._user, self._cluster, self._rng = user, user.cluster, user.rng
        self._upkeep = upkeep

    async def add(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) >= _MAX_MEMBERS:
            return False
        new = cluster.new_machine()
        with self._upkeep.working_on(new):
            cluster.set_members([*cluster.members, new])
            new.start()
            await self._upkeep.until_whole()
        return True

    async def remove(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old = self._rng.choice(cluster.members)
        with self._upkeep.working_on(old):
            await self._upkeep.stop(old)
            await self._upkeep.remove_member(old.id)
            cluster.set_members(each for each in cluster.members if each is not old)
        await self._upkeep.until_whole()
        return True

    async def replace(self) -> bool:
        """Let a member die, and start a new one, which takes its vote after a while."""
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old, new = self._rng.choice(cluster.members), cluster.new_machine()
        with self._upkeep.working_on(new):
            old.shut_down()
            cluster.set_members(
                new if each is old else each for each in cluster.members
            )
            new.start()
            while not self._upkeep.is_voter(new):
                await self._user.sleep(POLL)
            await self._upkeep.remove_member(old.id)
            await self._upkeep.until_whole()
        return True

    async def move(self) -> bool:
        machine = self._rng.choice(self._cluster.members)
        with self._upkeep.working_on(machine):
            await self._relocate([machine])
        return True

    async def move_all(self) -> bool:
        with self._upkeep.working_on(None):
            await self._relocate(self._cluster.members)
        return True

    async def _relocate(self, machines: list[Machine]) -> None:
        for machine in machines:
            await self._upkeep.stop(machine)
        await self._start_elsewhere(machines)
        await self._upkeep.until_whole()

    async def _start_elsewhere(self, machines: list[Machine]) -> None:
        for machine in machines:
            machine.host, machine.joins = self._cluster.new_host(), True
        self._cluster.set_members(self._cluster.members)
        await self._upkeep.start(machines)

    async def add_nonvoter(self) -> bool:
        """Add a node with ``--nonvoter``, promote it, and make it the leader."""
        cluster = self._cluster
        if len(cluster.members) >= _MAX_MEMBERS:
            return False
        new = cluster.new_machine()
        new.is_nonvoter = True
        with self._upkeep.working_on(new):
            cluster.set_members([*cluster.members, new])
            new.start()
            await self._restart_nonvoter(new)
            await self._promote(new)
        with suppress(HraftdError):
            await self._user.client.transfer(new.id)
        return True

    async def demote(self) -> bool:
        """Take away a member's vote for a while."""
        if len(self._cluster.members) < 3:
            return False
        machine = self._rng.choice(self._cluster.members)
        with self._upkeep.working_on(machine):
            if self._rng.random() < 0.5:
                await self._set_vote(machine, is_voter=False)
                await self._restart_nonvoter(machine)
            else:
                # When the node asks to move, its own log still lists it as a voter.
                await self._upkeep.stop(machine)
                await self._set_vote(machine, is_voter=False)
                await self._start_elsewhere([machine])
                await self._until_listed(
                    machine, lambda listed: listed.raft == machine.as_member.raft
                )
            await self._promote(machine)
        return True

    async def _restart_nonvoter(self, machine: Machine) -> None:
        # The node itself may have heard from a leader that is about to be deposed. Its
        # own request to join would then be repeated, and could undo a later promotion.
        await self._until_listed(
            machine, lambda listed: listed.suffrage is Suffrage.NONVOTER
        )
        await self._upkeep.stop(machine)
        machine.start()

    async def _promote(self, machine: Machine) -> None:
        """Check that a non-voter stays one for a while, and then promote it."""
        await self._user.sleep(2.0)
        # Only a leader is certain to know of a demotion. A follower that was killed
        # before its disk had synced still lists the node as a voter.
        for each in self._cluster.members:
            if each.running is None or not each.running.leads:
                continue
            listed = self._listed(machine, each)
            if listed is not None and listed.suffrage is not Suffrage.NONVOTER:
                details = f"{machine.id} has become a voter by itself"
                self._user.verdict.fail(Promise.OPERATIONS, details)
        await self._set_vote(machine, is_voter=True)
        await self._upkeep.until_whole()

    async def _until_listed(
        self, machine: Machine, condition: Callable[[Server], bool]
    ) -> None:
        """Wait until the machine and all running members list it as required."""
        while not all(
            (listed := self._listed(machine, each)) is not None and condition(listed)
            for each in self._cluster.members
            if each is machine or each.running is not None
        ):
            await self._user.sleep(POLL)

    @staticmethod
    def _listed(machine: Machine, observer: Machine) -> Server | None:
        """Return a machine's entry in one node's configuration."""
        if observer.running is None:
            return None
        return observer.running.node.server.configuration.get(machine.id)

    async def _set_vote(self, machine: Machine, *, is_voter: bool) -> None:
        fields = {"id": machine.id, "addr": machine.as_member.raft, "voter": is_voter}
        request = Request(RequestKind.CHANGE, "POST", "/join", body=in_json(fields))
        while await request_once(self._user, request.forwarded()) is None:
            await self._user.sleep(0.3)

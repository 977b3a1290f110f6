"""The procedures that add, remove, replace, move, promote and demote members."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.client.errors import HraftdError
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json
from hraftd.raft.configuration import Suffrage
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.addresses import readdress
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
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep

    async def add(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) >= _MAX_MEMBERS:
            return False
        new = cluster.new_machine()
        async with self._upkeep.working_on(new):
            cluster.set_members([*cluster.members, new])
            new.start()
            await self._upkeep.until_whole()
        return True

    async def remove(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old = self._rng.choice(cluster.members)
        async with self._upkeep.working_on(old):
            await self._upkeep.stop(old)
            await self._upkeep.remove_member(old.id)
            cluster.set_members(each for each in cluster.members if each is not old)
            cluster.retired.append(old)
        await self._upkeep.until_whole()
        return True

    async def restart(self) -> bool:
        machine = self._rng.choice(self._cluster.members)
        async with self._upkeep.working_on(machine):
            await self._upkeep.stop(machine)
            machine.start()
            await self._upkeep.until_whole()
        return True

    async def overlap_work(self) -> bool:
        """Restart as many members at once as the majority allows, beside a transfer."""
        cluster = self._cluster
        upkeep = self._upkeep
        rng = self._rng
        machines = rng.sample(cluster.members, len(cluster.members))
        if rng.random() < 0.8:
            machines.sort(key=lambda it: not (it.running and it.running.leads))
        machines = machines[: (len(machines) - 1) // 2]
        async with AsyncExitStack() as stack:
            for machine in machines:
                await stack.enter_async_context(upkeep.working_on(machine))
            if rng.random() < 0.3:
                self._user.start("ops.transfer", self._transfer())
            for machine in rng.sample(machines, len(machines)):
                await self._user.sleep(rng.choice((0.0, 0.0, 0.003, 0.02)))
                machine.is_enabled = False
                machine.stop()
            for machine in machines:
                await upkeep.stop(machine)
            await upkeep.start(machines)
            await upkeep.until_whole()
        return bool(machines)

    async def _transfer(self) -> None:
        with suppress(HraftdError):
            await self._user.client.transfer(self._rng.choice(self._cluster.members).id)

    async def retire_leader(self) -> bool:
        """Remove the leader while it runs, or take its vote for a while."""
        cluster = self._cluster
        leaders = [one for one in cluster.members if one.running and one.running.leads]
        if len(cluster.members) < 3 or not leaders:
            return False
        old = leaders[0]
        async with self._upkeep.working_on(old):
            if len(cluster.members) > 3 and self._rng.random() < 0.5:
                cluster.removed_hosts.add(old.host)
                await self._upkeep.remove_member(old.id)
                await self._upkeep.stop(old)
                cluster.set_members(each for each in cluster.members if each is not old)
                cluster.retired.append(old)
            else:
                await self._set_vote(old, is_voter=False)
                await self._user.sleep(0.5)
                await self._set_vote(old, is_voter=True)
            await self._upkeep.until_whole()
        return True

    async def renew(self) -> bool:
        """Replace a healthy member: add one, and then remove another."""
        return await self.add() and await self.remove()

    async def replace(self) -> bool:
        """Let a member die, and start a new one, which takes its vote after a while."""
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old = self._rng.choice(cluster.members)
        new = cluster.new_machine()
        async with self._upkeep.working_on(new):
            old.shut_down()
            cluster.members = [new if each is old else each for each in cluster.members]
            self._readdress([new])
            new.start()
            while not self._upkeep.is_voter(new):
                await self._user.sleep(POLL)
            await self._upkeep.remove_member(old.id)
            cluster.retired.append(old)
            await self._upkeep.until_whole()
        return True

    async def move(self) -> bool:
        """Change the addresses of any number of members at once."""
        members = self._cluster.members
        machines = self._rng.sample(members, self._rng.randint(1, len(members)))
        async with self._upkeep.working_on(machines[0] if len(machines) == 1 else None):
            await self._relocate(machines)
        return True

    async def move_all(self) -> bool:
        members = self._cluster.members
        async with self._upkeep.working_on(None):
            await self._relocate(self._rng.sample(members, len(members)))
        return True

    async def _relocate(self, machines: list[Machine]) -> None:
        first, *others = machines
        await self._upkeep.stop(first)
        # The first machine falls behind, and may be the only one that --join names.
        await self._user.sleep(self._rng.choice((0.0, 1.0)))
        for machine in others:
            await self._upkeep.stop(machine)
        self._readdress(machines)
        if self._rng.random() < 0.5:
            for machine in machines:
                machine.joins_through = first.address
        if self._rng.random() < 0.3:
            # Their requests are still under way when they move once more.
            await self._upkeep.start(machines)
            await self._user.sleep(self._rng.uniform(0, 2))
            for machine in machines:
                machine.shut_down()
                machine.joins_through = ""
            self._readdress(machines)
        await self._upkeep.start(machines)
        await self._upkeep.until_whole()
        for machine in machines:
            machine.joins_through = ""

    def _readdress(self, machines: list[Machine]) -> None:
        readdress(self._cluster, machines, self._rng)
        self._cluster.set_members(self._cluster.members)
        for machine in machines:
            member = machine.as_member
            self._user.say("ops", f"{member.id} is at {member.raft}, {member.http}")

    async def add_nonvoter(self) -> bool:
        """Add a node with ``--nonvoter``, promote it, and make it the leader."""
        cluster = self._cluster
        if len(cluster.members) >= _MAX_MEMBERS:
            return False
        new = cluster.new_machine()
        new.is_nonvoter = True
        async with self._upkeep.working_on(new):
            cluster.set_members([*cluster.members, new])
            if self._rng.random() < 0.5:
                await self._race_join(new, is_voter=True)
                await self._upkeep.until_whole()
            else:
                new.start()
                await self._until_listed(
                    new, lambda listed: listed.suffrage is Suffrage.NONVOTER
                )
                await self._promote(new)
        with suppress(HraftdError):
            await self._user.client.transfer(new.id)
        return True

    async def demote(self) -> bool:
        """Take away a member's vote for a while, during which it may move."""
        if len(self._cluster.members) < 3:
            return False
        machine = self._rng.choice(self._cluster.members)
        async with self._upkeep.working_on(machine):
            order = self._rng.choice(("running", "stopped", "moving"))
            if order != "running":
                await self._upkeep.stop(machine)
            if order == "moving":
                self._readdress([machine])
                await self._race_join(machine, is_voter=False)
            else:
                await self._set_vote(machine, is_voter=False)
                # If it was stopped, its own log still lists it as a voter.
                await self._upkeep.stop(machine)
                self._readdress([machine])
                machine.start()
            wanted = evolve(machine.as_member, suffrage=Suffrage.NONVOTER)
            await self._until_listed(
                machine,
                lambda listed: evolve(listed, suffrage=wanted.suffrage) == wanted,
            )
            await self._promote(machine)
        return True

    async def _race_join(self, machine: Machine, *, is_voter: bool) -> None:
        """Start a node, and set its suffrage while its own request is under way."""
        delays = self._cluster.network.delays
        delay = self._rng.uniform(0, 0.4)
        links = [(machine.host, each.host) for each in self._cluster.members]
        for link in links:
            delays[link] += delay
        machine.start()
        # The node sends its request once it has looked up the cluster.
        deadline = self._user.now + 12 * delay
        while self._user.now < deadline and not _expects_cluster(machine):
            await self._user.sleep(POLL)
        await self._user.sleep(self._rng.uniform(0, 2 * delay))
        for link in links:
            delays[link] -= delay
        await self._set_vote(machine, is_voter=is_voter)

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
        if observer.node is None:
            return None
        return observer.node.server.configuration.get(machine.id)

    async def _set_vote(self, machine: Machine, *, is_voter: bool) -> None:
        fields = {"id": machine.id, "addr": machine.as_member.raft, "voter": is_voter}
        request = Request(RequestKind.CHANGE, "POST", "/join", body=in_json(fields))
        while await request_once(self._user, request.forwarded()) is None:
            await self._user.sleep(0.3)


def _expects_cluster(machine: Machine) -> bool:
    """Return whether a machine's node knows which cluster it is about to join."""
    node = machine.node
    return node is not None and node.server._identity.expected is not None

"""The procedures after the loss of members, done by the book or with slips."""

from __future__ import annotations

import shutil
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.client.errors import HraftdError, Refused
from hraftd.client.failover.cluster_pin import ANY, ClusterPin
from hraftd.node.recovery import stopped_node
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.recoveries import recovered_state, saved_state
from hraftd.simulator.whole.machines import ALL_MEMBERS
from hraftd.simulator.whole.operations.advice import AdviceFollower
from hraftd.simulator.whole.operations.hot_copies import copy_while_running
from hraftd.simulator.whole.operations.inspection import (
    check_former_member,
    until_clusters_are_reported,
)
from hraftd.simulator.whole.operations.members_file import check_members_file
from hraftd.simulator.whole.operations.slips import (
    Recovery,
    Slips,
    makes_slip,
    server_of,
)
from hraftd.simulator.whole.system.volume import Volume

if TYPE_CHECKING:
    from hraftd.server.identity.cluster_ids import Position
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.backups import Backups
    from hraftd.simulator.whole.operations.upkeep import Upkeep
    from hraftd.simulator.whole.users.user import User


class Disasters:
    def __init__(self, user: User, upkeep: Upkeep, backups: Backups) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._upkeep = upkeep
        self._backups = backups
        #: A stopped machine as it once was, with a copy of its data directory.
        self._copy: Machine | None = None

    async def _lose_all_members(self) -> list[Machine]:
        """Kill the members one after another, so that their logs differ."""
        members = self._cluster.members
        await self._kill(self._rng.sample(members, len(members)))
        return members

    async def _kill(self, machines: list[Machine]) -> None:
        for machine in machines:
            machine.shut_down()
            await self._user.sleep(self._rng.uniform(0, 0.4))

    async def replace_cluster(self) -> bool:
        # Running programs follow only a cluster that has their own cluster's backup.
        if not await self._backups.ensure_own():
            return False
        async with self._upkeep.working_on(None):
            members = await self._lose_all_members()
            self._cluster.history.begin_timeline(None)
            # Each of the operator's commands is a new program.
            self._user.client._session.endpoints.pin.inherit(ClusterPin())
            running = [it for it in self._cluster.pins if it[1].cluster != ANY]
            for machine in members:
                machine.wipe()
            is_early = makes_slip(self._user, "restores before all have joined")
            count = 1 if is_early else len(members)
            await self._upkeep.create(members[:count])
            self._cluster.is_redundant = False
            self._cluster.set_members(members)
            await self._upkeep.start(members[count:])
            # New clients are already writing to the empty cluster.
            await self._user.sleep(self._rng.choice((0.0, 0.0, 2.0)))
            empty = {it.cluster_id for it in map(server_of, members) if it is not None}
            for name, pin in running:
                if pin.cluster in empty:
                    details = f"{name} has moved to a cluster before its restore"
                    self._user.verdict.fail(Promise.OPERATIONS, details)
            await self._backups.restore_into_new_cluster(members)
            await self._upkeep.until_whole()
        return True

    async def recover(self) -> bool:
        # A schedule is short, so one disaster would rarely meet the traces of another.
        if self._rng.random() < 0.5 and await self._backups.ensure():
            await self._backups.restore()
        async with self._upkeep.working_on(None):
            members = self._cluster.members
            count = min(self._rng.choice((1, 1, 2, 3)), len(members))
            survivors = self._rng.sample(members, count)
            if makes_slip(self._user, "recovers while the others run"):
                await self._kill(survivors)
            else:
                await self._lose_all_members()
            survivors.sort(key=_position, reverse=True)
            former_id = self._run_recovery(survivors)
            await self._rebuild(survivors, members)
            server = server_of(survivors[0])
            if server is not None and server.cluster_id == former_id:
                details = f"the recovered cluster still has the id {former_id}"
                self._user.verdict.fail(Promise.OPERATIONS, details)
        return True

    async def botch_recovery(self) -> bool:
        """Make slips during a recovery, and then do what the nodes advise."""
        async with self._upkeep.working_on(None):
            members = await self._lose_all_members()
            count = min(self._rng.choice((2, 3, 3)), len(members))
            survivors = self._rng.sample(members, count)
            if self._rng.random() < 0.7:
                survivors.sort(key=_position, reverse=True)
            recovery = Recovery(self._user, survivors, self._backups.clocks)
            with recovery.in_progress():
                await Slips(self._user, recovery).make()
                await AdviceFollower(self._user, recovery).run()
                recovery.check_data()
            await self._rebuild(survivors, members)
        return True

    async def race_recovery(self) -> bool:
        """Start emptied nodes with ``--expect`` before the recovered node."""
        if len(self._cluster.members) < 3:
            return False
        async with self._upkeep.working_on(None):
            members = await self._lose_all_members()
            survivors = self._rng.sample(members, len(members))
            recovery = Recovery(self._user, survivors, self._backups.clocks)
            with recovery.in_progress():
                await Slips(self._user, recovery).start_emptied_nodes_first()
                await until_clusters_are_reported(self._user, survivors)
                await AdviceFollower(self._user, recovery).run()
                recovery.check_data()
            await self._rebuild(survivors, members)
        return True

    async def remove_running(self) -> bool:
        """Remove a member, and forget to stop it."""
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old = self._rng.choice(cluster.members)
        async with self._upkeep.working_on(old):
            # A restart with --join makes it a member again.
            old.is_enabled = False
            await self._upkeep.remove_member(old.id)
            await self._user.sleep(0.5)
            await check_former_member(self._user, old)
            slip = "lets a supervisor restart a removed node"
            # Without --join, it refuses to start.
            if old.joins and makes_slip(self._user, slip):
                old.kill()
                old.start()
                await self._user.sleep(self._rng.uniform(0, 2))
            old.shut_down()
            # It has joined again if it learned of its removal from the other members.
            await self._upkeep.remove_member(old.id)
            cluster.set_members(each for each in cluster.members if each is not old)
        await self._upkeep.until_whole()
        return True

    async def hurry_replacements(self) -> bool:
        """Replace several members, without waiting until the previous one votes."""
        members = self._cluster.members
        rng = self._rng
        if len(members) < 3:
            return False
        machines = rng.sample(members, rng.randint(2, 3))
        async with self._upkeep.working_on(None):
            if makes_slip(self._user, "empties a member before its removal"):
                machines[0].wipe()
                machines[0].start()
                await self._user.sleep(rng.uniform(0, 2))
            for machine in machines:
                while not await self._stop_and_remove(machine):
                    # The majority may need it.
                    machine.start()
                    await self._user.sleep(rng.uniform(1, 4))
                machine.wipe()
                machine.start()
                await self._user.sleep(rng.choice((0.0, rng.random())))
            await self._upkeep.until_whole()
        return True

    async def _stop_and_remove(self, machine: Machine) -> bool:
        await self._upkeep.stop(machine)
        try:
            await self._user.client.remove(machine.id)
        except HraftdError as error:
            self._user.say("ops", f"cannot remove {machine.id}: {error}")
            return isinstance(error, Refused) and error.status == 404
        return True

    async def _take_copy(self, machine: Machine) -> Machine | None:
        """Copy a node's directory; return ``None`` if the copy turns out unusable."""
        is_stopped = not makes_slip(self._user, "copies a running node")
        if is_stopped:
            await self._upkeep.stop(machine)
        with closing(Volume(self._cluster.directory / "copy")) as volume:
            copy = evolve(machine, volume=volume)
        if is_stopped:
            shutil.copytree(machine.data_dir, copy.data_dir)
            machine.start()
        elif not await copy_while_running(self._user, machine, copy):
            shutil.rmtree(volume.root)
            return None
        return copy

    async def start_from_copy(self) -> bool:
        cluster = self._cluster
        if self._copy is None:
            machine = self._rng.choice(cluster.members)
            async with self._upkeep.working_on(machine):
                self._copy = await self._take_copy(machine)
                await self._upkeep.until_whole()
            return False
        async with self._upkeep.working_on(None):
            members = await self._lose_all_members()
            old = self._copy
            machine = cluster.new_machine(old.id)
            shutil.copytree(old.data_dir, machine.data_dir)
            machine.timeline = old.timeline
            machine.saved = old.saved
            machine.volume.sync_all()
            self._run_recovery([machine])
            await self._rebuild([machine], members)
        return True

    def _run_recovery(self, survivors: list[Machine]) -> str:
        """Run ``hraftd recover`` everywhere; return the first's former cluster id."""
        cluster = self._cluster
        states = []
        former_ids = []
        members = [machine.as_member for machine in survivors]
        check_members_file(self._user, members)
        for machine in survivors:
            saved = saved_state(machine)
            with stopped_node(machine.data_dir, machine.tuning()) as node:
                now, bump = self._backups.clocks.prepare_recovery(
                    machine, node, members
                )
                former_ids.append(node.cluster_id)
                node.replace_members(members, now, self._rng, bump)
            if self._rng.random() < 0.3:
                machine.cut_power()
            states.append(recovered_state(machine, saved))
        cluster.history.begin_timeline(states[0])
        for machine in survivors:
            machine.move_to(cluster.history.timeline)
        return former_ids[0]

    async def _rebuild(self, survivors: list[Machine], former: list[Machine]) -> None:
        """Start a recovered cluster, and let the former members join it."""
        cluster = self._cluster
        rng = self._rng
        lost = [machine for machine in former if machine not in survivors]
        cluster.set_members(survivors)
        # Some of them boot again with their old data, out of the clients' reach.
        share = rng.choice((0.5, 1.0))
        returning = [machine for machine in lost if rng.random() < share]
        links = {(one.host, other.host) for one in cluster.clients for other in lost}
        cluster.network.refused |= links
        for client in cluster.clients:
            for endpoint in list(client.endpoints.values()):
                if endpoint.link in links:
                    endpoint.reset()
        await self._upkeep.start(survivors + returning)
        await self._user.sleep(rng.choice((0.0, 3.0, 6.0)))
        await self._until_writable()
        for machine in returning:
            await check_former_member(self._user, machine)
        taken = {machine.id for machine in survivors}
        joining = [machine for machine in lost if machine.id not in taken]
        joining = joining[: len(former) - len(survivors)]
        is_late = joining and makes_slip(self._user, "empties nodes one by one")
        late = joining if is_late else []
        for machine in late:
            # Its --join also names the former members that are not emptied yet.
            cluster.network.names[ALL_MEMBERS] = [one.host for one in lost + survivors]
            machine.wipe()
            machine.start()
            await self._user.sleep(rng.uniform(0, 3))
        for machine in lost:
            if machine not in late:
                machine.wipe()
        cluster.network.refused -= links
        cluster.set_members(survivors + joining)
        await self._upkeep.start(joining)
        await self._upkeep.until_whole()

    async def _until_writable(self) -> None:
        """
        Retry a write until the recovered cluster accepts it, and check its index.

        Former members may be running meanwhile, and must not disturb the cluster.
        """
        while True:
            start = self._user.history.start()
            with suppress(HraftdError):
                if self._cluster.quota.can_fill:
                    index = (await self._user.client.delete("recovered")).index
                else:
                    index = await self._user.client.set("recovered", "")
                self._user.history.record_new_index("the first write", index, start)
                return
            await self._user.sleep(0.3)


def _position(machine: Machine) -> Position:
    with stopped_node(machine.data_dir, machine.tuning()) as node:
        return node.position

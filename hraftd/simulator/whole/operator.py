"""
The operator, who creates the cluster and then follows the manual's procedures.

The operator does one thing at a time, and waits until the cluster is whole again before
the next. Faults go on meanwhile, so most steps are repeated until they succeed.
"""

from __future__ import annotations

import shutil
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from hraftd.client.errors import HraftdError, Refused
from hraftd.node.recovery import stopped_node
from hraftd.simulator.whole.backups import Backups
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import State
from hraftd.simulator.whole.cluster import Trouble
from hraftd.simulator.whole.machines import Moment, time_of_day

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from hraftd.server.cluster_ids import Position
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: Each is the name of a method of :class:`Operator`, with spaces for underscores.
ACTIONS = (
    *("transfer", "take snapshot", "add", "remove", "replace", "move", "move all"),
    *("back up", "restore", "replace cluster", "recover", "start from copy"),
)

_MAX_MEMBERS = 5

#: Seconds between two looks at the cluster while waiting for it.
_POLL = 0.05


class Operator:
    """
    Runs the cluster.

    :ivar doing: what the operator is doing now.
    """

    def __init__(
        self, user: User, actions: Sequence[str], pause: float, *, expects: bool
    ) -> None:
        """
        Create an operator, who works from the machine of ``user``.

        :param pause: the mean number of seconds between two actions.
        :param expects: whether new clusters are created with ``--expect``.
        """
        self._user, self._cluster, self._rng = user, user.cluster, user.rng
        self._client = user.client
        self._actions, self._pause, self._expects = actions, pause, expects
        self._backups = Backups(user)
        #: The id of a node, and a copy of its data directory.
        self._copy: tuple[str, Path] | None = None
        self.doing = "create the cluster"
        self._cluster.listeners.append(self._notice_first_write)

    async def run(self) -> None:
        """Create the cluster, and carry out random actions until the user is done."""
        user, cluster = self._user, self._cluster
        with self._working_on(None):
            await self._create([cluster.new_machine() for _ in range(cluster.size)])
        next_action = user.now + self._rng.expovariate(1 / self._pause)
        while not user.is_done:
            if self._actions and user.now >= next_action:
                self.doing = self._rng.choice(self._actions)
                user.say("ops", self.doing)
                cluster.disturb()
                is_done = await getattr(self, f"_{self.doing.replace(' ', '_')}")()
                cluster.disturb()
                outcome = f"{self.doing}: {'done' if is_done else 'not done'}"
                cluster.transcript.count(outcome, "ops", outcome)
                next_action = user.now + self._rng.expovariate(1 / self._pause)
            await user.sleep(2 * _POLL)
            if cluster.lost is not None:
                await self._until_whole()
        await self._until_whole()

    # Keeping the cluster whole.

    async def _create(self, machines: list[Machine]) -> None:
        self._cluster.set_members(machines)
        if self._expects and len(machines) > 1:
            for machine in machines:
                machine.expects = len(machines)
        else:
            machines[0].joins = False
        await self._start(machines)
        await self._until_whole()

    def _notice_first_write(self, moment: Moment, machine: Machine) -> None:
        """With ``--expect``, a cluster must be redundant before it takes any write."""
        is_creating = self.doing in ("create the cluster", "replace cluster")
        if moment is Moment.FIRST_WRITE and machine.expects >= 3 and is_creating:
            self._cluster.is_redundant = True

    async def _start(self, machines: Sequence[Machine]) -> None:
        longest = self._rng.choice((0.0, 0.1, 0.5))
        for machine in machines:
            machine.start()
            await self._user.sleep(self._rng.uniform(0, longest))

    async def _until_whole(self) -> None:
        """Wait until all members are voters, and replace any disk that is lost."""
        cluster = self._cluster
        while cluster.lost is not None or not self._is_whole():
            if (lost := cluster.lost) is not None:
                cluster.is_redundant = False
                with self._working_on(lost):
                    cluster.lost = None
                    await self._remove_member(lost.id)
                    lost.start()
                    await self._until_whole()
            await self._user.sleep(_POLL)
        cluster.is_redundant = len(cluster.members) >= 3

    def _is_whole(self) -> bool:
        """Return whether every member has applied a configuration with all of them."""
        wanted = {member.as_member for member in self._cluster.members}
        for member in self._cluster.members:
            if member.running is None or not member.running.node.running:
                return False
            server = member.running.node.server
            if set(server.configuration.voters) != wanted or not server.has_caught_up:
                return False
            if server.consensus.commit_index < server.consensus.log.configuration_index:
                return False
        return True

    @staticmethod
    def _is_voter(machine: Machine) -> bool:
        running = machine.running
        return running is not None and (
            machine.as_member in running.node.server.configuration.voters
        )

    async def _remove_member(self, node_id: str) -> None:
        while True:
            try:
                await self._client.remove(node_id)
            except HraftdError as error:
                self._user.say("ops", f"cannot remove {node_id}: {error}")
                if isinstance(error, Refused) and error.status == 404:
                    return
                await self._user.sleep(0.3)
            else:
                return

    @contextmanager
    def _working_on(self, machine: Machine | None) -> Iterator[None]:
        """Expect nothing of a machine meanwhile; with ``None``, of the cluster."""
        self._cluster.is_redundant = False
        trouble = self._cluster.begin_trouble(Trouble(machine))
        yield
        self._cluster.end_trouble(trouble)

    async def _stop(self, machine: Machine) -> None:
        """Stop a node, and kill it if that takes too long."""
        machine.is_enabled = False
        machine.stop()
        end = self._user.now + 3
        while machine.running is not None and self._user.now < end:
            await self._user.sleep(_POLL)
        machine.shut_down()

    # Each action returns whether it was carried out.

    async def _transfer(self) -> bool:
        target = self._rng.choice([None, *(each.id for each in self._cluster.members)])
        with suppress(HraftdError):
            await self._client.transfer(target)
            return True
        return False

    async def _take_snapshot(self) -> bool:
        with suppress(HraftdError):
            await self._client.snapshot(self._rng.choice(self._cluster.members).address)
            return True
        return False

    async def _back_up(self) -> bool:
        return await self._backups.take()

    async def _restore(self) -> bool:
        return await self._backups.ensure() and await self._backups.restore()

    # Members.

    async def _add(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) >= _MAX_MEMBERS:
            return False
        new = cluster.new_machine()
        with self._working_on(new):
            cluster.set_members([*cluster.members, new])
            new.start()
            await self._until_whole()
        return True

    async def _remove(self) -> bool:
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old = self._rng.choice(cluster.members)
        with self._working_on(old):
            await self._stop(old)
            await self._remove_member(old.id)
            cluster.set_members(each for each in cluster.members if each is not old)
        await self._until_whole()
        return True

    async def _replace(self) -> bool:
        """Let a member die, and start a new one, which takes its vote after a while."""
        cluster = self._cluster
        if len(cluster.members) < 3:
            return False
        old, new = self._rng.choice(cluster.members), cluster.new_machine()
        with self._working_on(new):
            old.shut_down()
            cluster.set_members(
                new if each is old else each for each in cluster.members
            )
            new.start()
            while not self._is_voter(new):
                await self._user.sleep(_POLL)
            await self._remove_member(old.id)
            await self._until_whole()
        return True

    async def _move(self) -> bool:
        machine = self._rng.choice(self._cluster.members)
        with self._working_on(machine):
            await self._relocate([machine])
        return True

    async def _move_all(self) -> bool:
        with self._working_on(None):
            await self._relocate(self._cluster.members)
        return True

    async def _relocate(self, machines: list[Machine]) -> None:
        for machine in machines:
            await self._stop(machine)
        for machine in machines:
            machine.host, machine.joins = self._cluster.new_host(), True
        self._cluster.set_members(self._cluster.members)
        await self._start(machines)
        await self._until_whole()

    # Disasters.

    async def _lose_all_members(self) -> list[Machine]:
        """Kill the members one after another, so that their logs differ."""
        members = self._cluster.members
        for machine in self._rng.sample(members, len(members)):
            machine.shut_down()
            await self._user.sleep(self._rng.uniform(0, 0.4))
        return members

    async def _replace_cluster(self) -> bool:
        if not await self._backups.ensure() or self._cluster.lost:
            return False
        with self._working_on(None):
            members = await self._lose_all_members()
            self._cluster.history.begin_timeline(None)
            for machine in members:
                machine.wipe()
            await self._create(members)
            self._cluster.is_redundant = False
            # Clients are already writing to the empty cluster.
            await self._user.sleep(self._rng.choice((0.0, 0.0, 2.0)))
            while not await self._backups.restore():
                await self._user.sleep(0.3)
            await self._until_whole()
        return True

    async def _recover(self) -> bool:
        with self._working_on(None):
            members = await self._lose_all_members()
            count = min(self._rng.choice((1, 1, 2, 3)), len(members))
            survivors = self._rng.sample(members, count)
            survivors.sort(key=_position, reverse=True)
            saved = _saved_state(survivors[0])
            state = self._run_recovery(survivors)
            for key, found in saved.keys.items() if saved else ():
                kept = state.keys.get(key)
                if kept is not None and kept.index < found.index:
                    details = f"the recovery took {key} back from {found} to {kept}"
                    self._user.verdict.fail(Promise.BACKUPS, details)
            await self._rebuild(survivors, members)
        return True

    async def _start_from_copy(self) -> bool:
        cluster = self._cluster
        if self._copy is None:
            machine = self._rng.choice(cluster.members)
            with self._working_on(machine):
                await self._stop(machine)
                copy = shutil.copytree(machine.data_dir, cluster.directory / "copy")
                self._copy = machine.id, copy
                machine.start()
                await self._until_whole()
            return False
        with self._working_on(None):
            members = await self._lose_all_members()
            node_id, copy = self._copy
            machine = cluster.new_machine(node_id)
            shutil.copytree(copy, machine.data_dir)
            self._run_recovery([machine])
            await self._rebuild([machine], members)
        return True

    def _run_recovery(self, survivors: list[Machine]) -> State:
        """Do what ``hraftd recover`` does on each machine; return the new state."""
        cluster, states = self._cluster, []
        members = [machine.as_member for machine in survivors]
        for machine in survivors:
            with stopped_node(machine.data_dir) as node:
                node.replace_members(members, time_of_day(cluster.network), self._rng)
                states.append(State.of(node.store))
        cluster.history.begin_timeline(states[0])
        for machine in survivors:
            machine.timeline, machine.applied = cluster.history.timeline, None
        return states[0]

    async def _rebuild(self, survivors: list[Machine], former: list[Machine]) -> None:
        """Start a recovered cluster, and let the former members join it."""
        cluster, rng = self._cluster, self._rng
        lost = [machine for machine in former if machine not in survivors]
        cluster.set_members(survivors)
        # Some of them boot again with their old data, out of the clients' reach.
        returning = [machine for machine in lost if rng.random() < 0.6]
        links = {(one.host, other.host) for one in cluster.clients for other in lost}
        cluster.network.refused |= links
        await self._start(survivors + returning)
        await self._user.sleep(rng.choice((0.0, 1.5, 3.0)))
        taken = {machine.id for machine in survivors}
        joining = [machine for machine in lost if machine.id not in taken]
        joining = joining[: len(former) - len(survivors)]
        for machine in lost:
            machine.wipe()
        cluster.network.refused -= links
        cluster.set_members(survivors + joining)
        await self._start(joining)
        await self._until_whole()


def _saved_state(machine: Machine) -> State | None:
    """Return the last state of a stopped node, if its disk has all entries for it."""
    if machine.applied is None:
        return None
    term, step = machine.applied
    with stopped_node(machine.data_dir) as node:
        is_saved = node.last_term == term and node.client_index >= step.index
    return step.state if is_saved else None


def _position(machine: Machine) -> Position:
    with stopped_node(machine.data_dir) as node:
        return node.position

"""
A recovery by an operator who does its steps in any order, and gets some of them wrong.

The operator knows what the result should be: a cluster of the survivors, with the data
of the first of them. :mod:`.advice` then has to get there.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.recoveries import recovered_state, saved_state
from hraftd.simulator.whole.checks.states import State
from hraftd.simulator.whole.checks.timeline import OWN, Timeline
from hraftd.simulator.whole.machines import ALL_MEMBERS, Moment

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from twisted.internet.defer import Deferred

    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.clocks import Clocks
    from hraftd.simulator.whole.users.user import User


def server_of(machine: Machine) -> RaftServer | None:
    """Return the server of a machine's node, if that has started."""
    return None if machine.node is None else machine.node.server


def makes_slip(user: User, slip: str) -> bool:
    """Decide whether the operator makes this slip in an otherwise correct procedure."""
    if is_made := user.rng.random() < 0.35:
        user.cluster.transcript.count(f"slip: {slip}", "ops", slip)
    return is_made


class Recovery:
    """
    The nodes of one recovery, and what the operator has done to them.

    :ivar source: the node whose data the operator wants.
    :ivar files: the members file with which each node was last recovered.
    """

    def __init__(self, user: User, survivors: list[Machine], clocks: Clocks) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._clocks = clocks
        self.survivors = survivors
        self.source = survivors[0]
        self.files: dict[Machine, list[Machine]] = {}
        #: The source and the timeline of each cluster that a recovery has created.
        self._clusters: dict[str | None, tuple[Machine, Timeline]] = {}
        #: The source's data when it was first recovered.
        self._wanted: State | None = None
        #: Whether the nodes hide their cluster ids from ``recover``, like secure ones.
        self._hide_ids = self._rng.random() < 0.5

    @contextmanager
    def in_progress(self) -> Iterator[None]:
        """Keep the users away, and let emptied nodes join through the source."""
        cluster = self._cluster
        hosts = [machine.host for machine in self.survivors]
        links = {(client.host, host) for client in cluster.clients for host in hosts}
        cluster.network.refused |= links
        cluster.network.names[ALL_MEMBERS] = [self.source.host]
        cluster.listeners.append(self._notice_snapshot)
        yield
        cluster.listeners.remove(self._notice_snapshot)
        cluster.network.refused -= links

    def _notice_snapshot(self, moment: Moment, machine: Machine) -> None:
        """Check that a node takes its data only from the source that its file names."""
        server = server_of(machine) if moment is Moment.SNAPSHOT else None
        if server is not None and server.cluster_id in self._clusters:
            source, machine.timeline = self._clusters[server.cluster_id]
            named = self.files.get(machine, [source])[0]
            # The named node may itself have been given another source's data by now.
            if named is not source and named.timeline is not machine.timeline:
                details = f"{machine.id} takes the data of {source.id}, not its source"
                self._user.verdict.fail(Promise.BACKUPS, details)

    # What the operator can do.

    def recover(
        self, machine: Machine, file: list[Machine], *, despite_leader: bool = False
    ) -> str:
        """Stop a node, and do what ``hraftd recover`` does; return any refusal."""
        machine.shut_down()
        self._user.say("ops", f"recovers {machine.id} with {[one.id for one in file]}")
        members = [one.as_member for one in file]
        now = self._user.now
        saved = saved_state(machine)
        try:
            with stopped_node(machine.data_dir, machine.tuning()) as node:
                if not despite_leader:
                    node.check_leaderless(members, self._probe)
                bump = 0
                clocks = self._clocks
                time = machine.time_of_day()
                clocks.was_warned |= bool(node.index_warnings(members, time, bump))
                if clocks.was_warned and machine is file[0]:
                    bump = clocks.sufficient_bump(node.client_index)
                node.replace_members(members, time, self._rng, bump)
        except CannotRecover as error:
            return str(error)
        state = recovered_state(machine, saved)
        self.files[machine] = file
        machine.move_to(machine.timeline)
        if machine is self.source:
            self._wanted = self._wanted or state
        if machine is file[0]:
            machine.timeline = Timeline(now, state)
            if machine is self.source:
                self._cluster.history.begin_timeline(state)
                machine.timeline = self._cluster.history.timeline
            with stopped_node(machine.data_dir, machine.tuning()) as node:
                self._clusters[node.cluster_id] = machine, machine.timeline
        return ""

    def _probe(self, member: Server) -> str | None:
        for server in filter(None, map(server_of, self.survivors)):
            if server.server_id == member.id and server.consensus.leader_id:
                return "" if self._hide_ids else server.cluster_id
        return None

    def empty(self, machine: Machine) -> None:
        self._user.say("ops", f"empties {machine.id}")
        self.files.pop(machine, None)
        machine.wipe()
        # It may form a cluster of its own, unless it gets a recovered one's snapshot.
        machine.timeline = Timeline(self._user.now)

    def ask(
        self, machine: Machine, request: Callable[[RaftServer], Deferred[Any]]
    ) -> None:
        """Send a request to a node if it is the leader, and ignore the response."""
        if machine.running is not None and machine.running.leads:
            with machine.running.program.running():
                request(machine.running.node.server).addErrback(lambda _: None)

    # The result.

    @property
    def members(self) -> list[Machine]:
        """The nodes with a leader in the cluster that was recovered from the source."""
        wanted = self.source, self._cluster.history.timeline
        return [
            machine
            for machine in self.survivors
            if (server := server_of(machine)) is not None
            and self._clusters.get(server.cluster_id) == wanted
            and server.consensus.leader_id is not None
        ]

    @property
    def is_complete(self) -> bool:
        return self.members == self.survivors and all(
            server is not None
            and server.health.has_caught_up
            and server.configuration.voter_ids == {one.id for one in self.survivors}
            for server in map(server_of, self.survivors)
        )

    def check_data(self) -> None:
        """Check that every node has the keys that the source had."""
        assert self._wanted is not None
        for machine in self.survivors:
            assert machine.running is not None
            state = State.of(machine.running.node.gateway.store)
            for key in state.changed_since(self._wanted):
                if key.startswith(OWN) and key not in self._wanted.deadlines:
                    details = f"{machine.id} lacks the source's version of {key}"
                    self._user.verdict.fail(Promise.BACKUPS, details)


class Slips:
    """Carries out the steps of a recovery with an operator's typical mistakes."""

    def __init__(self, user: User, recovery: Recovery) -> None:
        self._user = user
        self._rng = user.rng
        self._recovery = recovery

    async def make(self) -> None:
        """Leave out some of the steps, add wrong ones, and then start all nodes."""
        rng = self._rng
        recovery = self._recovery
        survivors = recovery.survivors
        shuffled = rng.sample(survivors, len(survivors))
        forgotten = shuffled[: rng.choice((0, 0, 1, len(survivors) - 1))]
        steps: list[Callable[[], Awaitable[None]]] = [
            partial(self._recover, machine)
            for machine in shuffled
            if machine not in forgotten
        ]
        kinds = self._recover, self._use_wrong_file, self._start, self._empty
        for kind in rng.choices(kinds, (2, 6, 4, 1), k=rng.randint(0, 4)):
            step = partial(kind, rng.choice(survivors))
            steps.insert(rng.randint(0, len(steps)), step)
        for next_step in steps:
            await next_step()
            await self._user.sleep(0.02)
        if not recovery.files:
            await self._recover(recovery.source)
        for machine in rng.sample(survivors, len(survivors)):
            machine.start()
            await self._user.sleep(rng.choice((0.0, 0.0, 1.5)))

    async def start_emptied_nodes_first(self) -> None:
        """Recover the source alone, but first start the others with ``--expect``."""
        recovery = self._recovery
        source, *others = recovery.survivors
        names = self._user.cluster.network.names
        names[ALL_MEMBERS] = [machine.host for machine in recovery.survivors]
        recovery.recover(source, [source])
        for machine in others:
            recovery.empty(machine)
            machine.expects = len(others)
            machine.start()
        # The manual promises that they wait ten seconds for a silent address.
        is_late = self._rng.random() < 0.6
        await self._user.sleep(13.0 if is_late else self._rng.uniform(0.0, 9.0))
        for server in filter(None, map(server_of, [] if is_late else others)):
            if server.cluster_id is not None:
                details = f"{server.server_id} has not waited for {source.id}"
                self._user.verdict.fail(Promise.OPERATIONS, details)
        source.start()

    async def _recover(self, machine: Machine) -> None:
        self._recovery.recover(machine, self._recovery.survivors)

    async def _use_wrong_file(self, machine: Machine) -> None:
        rng = self._rng
        recovery = self._recovery
        others = [one for one in recovery.survivors if one is not machine]
        file = [machine, *rng.sample(others, rng.randint(0, len(others)))]
        rng.shuffle(file)
        recovery.recover(machine, file, despite_leader=rng.random() < 0.3)
        # Once the source has taken another node's data, no advice can restore its own.
        is_fatal = machine is recovery.source and file[0] is not machine
        if not is_fatal and rng.random() < 0.4:
            await self._start(machine)
        if is_fatal or rng.random() < 0.5:
            recovery.recover(machine, recovery.survivors, despite_leader=is_fatal)

    async def _start(self, machine: Machine) -> None:
        """Start a node too early, and perhaps let it take a write."""
        self._user.say("ops", f"starts {machine.id}")
        machine.start()
        await self._user.sleep(self._rng.choice((0.1, 2.5)))
        if self._rng.random() < 0.5:
            command = encode_command(Set((("slip", machine.id),)))
            self._recovery.ask(machine, lambda server: server.propose(command))
            await self._user.sleep(0.1)

    async def _empty(self, machine: Machine) -> None:
        if machine is not self._recovery.source:
            self._recovery.empty(machine)

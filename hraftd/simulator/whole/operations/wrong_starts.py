"""Starts a new node in ways that must be refused, and must not harm the cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.node.listening import CannotStart
from hraftd.node.node import Node
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.node.resources.memory import MemoryLimit
from hraftd.node.system import System
from hraftd.raft.configuration import Suffrage
from hraftd.replicated.journal.upgrade_check import check_upgrade
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import RAFT_PORT
from hraftd.simulator.whole.operations.upkeep import POLL
from hraftd.simulator.whole.system.disk import SimulatedStorage
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from hraftd.simulator.whole.users.guestbook import First

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hraftd.node.settings import Settings
    from hraftd.simulator.whole.users.user import User


class WrongStarts:
    """The operator's attempts on one new machine, which never becomes a member."""

    def __init__(self, user: User) -> None:
        self._user = user
        self._cluster = user.cluster
        self._machine = user.cluster.new_machine()

    async def make(self) -> bool:
        right = self._machine.settings()
        data_dir = self._machine.data_dir
        alone = evolve(right, join=())
        other = data_dir.with_name("other")
        self._check_unreadable(data_dir, "a missing directory")
        nonvoter = evolve(right.me, suffrage=Suffrage.NONVOTER)
        await self._refuse(evolve(alone, me=nonvoter), "--nonvoter")

        local = evolve(right.me, raft=f"localhost:{RAFT_PORT}")
        unwelcome = (
            evolve(right, me=local),
            evolve(right, application="Another"),
            evolve(right, join=(self._cluster.members[0].as_member.raft,)),
        )
        node, reactor = self._new_node(self._user.rng.choice(unwelcome))
        with reactor.program.running():
            node.startService()
        await self._refuse(right, "in use by another process")
        await self._refuse(evolve(right, data_dir=other), "cannot listen")
        self._check_unreadable(data_dir, "the data of a running node")
        await self._user.sleep(2.0)
        for member in self._cluster.members:
            if member.node and member.node.server.configuration.get(right.me.id):
                self._fail(f"{member.id} lists {right.me.id}, which must not join")
        await self._end(reactor, node.stopService)

        await self._refuse(alone, "start it with --join")
        renamed = evolve(right.me, id="another")
        await self._refuse(evolve(right, me=renamed), f"belongs to node {right.me.id}")
        file = data_dir / "hraftd.sqlite3"
        await self._refuse(evolve(right, data_dir=file), "is not a directory")
        self._check_unreadable(data_dir, "the data of a node that has never joined")
        return True

    def _new_node(self, settings: Settings) -> tuple[Node, SimulatedReactor]:
        machine = self._machine
        reactor = SimulatedReactor(self._cluster.network, machine.id, machine.host)
        system = System(
            rng=self._cluster.rng,
            time_of_day=machine.time_of_day,
            new_storage=SimulatedStorage,
            new_instance=lambda: repr(reactor.seconds()),
            measures_process=False,
            memory_limit=lambda: MemoryLimit(1 << 30, "the simulated machine"),
        )
        return Node(settings, reactor, self._fail, system), reactor

    async def _refuse(self, settings: Settings, reason: str) -> None:
        """Check that a node does not start, and that its message has ``reason``."""
        node, reactor = self._new_node(settings)
        try:
            with reactor.program.running():
                node.startService()
        except CannotStart as error:
            if reason not in str(error):
                self._fail(f"a node says {error}, instead of {reason!r}")
        else:
            self._fail(f"a node starts, instead of saying {reason!r}")
        await self._end(reactor, lambda: Deferred.fromCoroutine(node.abandon()))

    async def _end(
        self, reactor: SimulatedReactor, stop: Callable[[], Deferred[None]]
    ) -> None:
        program = reactor.program
        with program.running():
            stopped = stop()
        while not stopped.called:
            await self._user.sleep(POLL)
        if any(each.local[1] == RAFT_PORT for each in program.endpoints.values()):
            self._fail("a node that has ended still has its port")
        program.kill()

    def _check_unreadable(self, data_dir: Path, what: str) -> None:
        with suppress(CannotRecover), stopped_node(data_dir):
            self._fail(f"a recovery accepts {what}")
        with suppress(ValueError, FileNotFoundError):
            check_upgrade(First, data_dir)
            self._fail(f"check_upgrade accepts {what}")

    def _fail(self, details: str) -> None:
        self._user.verdict.fail(Promise.OPERATIONS, details)

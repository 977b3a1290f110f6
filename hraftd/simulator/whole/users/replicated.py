"""A replicated class in every node's process, and local and remote callers."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client.errors import Closed, Failed, HraftdError
from hraftd.replicated.callee import MemberCallee
from hraftd.replicated.classes import Application, command
from hraftd.replicated.queries import RemoteInterface, query
from hraftd.replicated.remote import TwistedRemote
from hraftd.replicated.service import ReplicatedService
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.users.user import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.machines import Machine, RunningNode
    from hraftd.simulator.whole.users.user import User


@dataclass
class Guestbook:
    """A list to which each call adds a unique line."""

    lines: list[str] = field(default_factory=list)

    @command
    def sign(self, line: str) -> int:
        """Add a line, and return its position."""
        self.lines.append(line)
        return len(self.lines) - 1

    @query
    def read(self) -> list[str]:
        return self.lines


APPLICATION = Application(Guestbook)
_INTERFACE = RemoteInterface(APPLICATION)


async def _call_locally(service: ReplicatedService[Guestbook], line: str) -> int:
    done: Deferred[tuple[int, BaseException | None]] = Deferred()
    invocation = APPLICATION.encode_call(Guestbook.sign, (line,), {})
    service.call(invocation, lambda *outcome: done.callback(outcome))
    position, error = await done
    if error is not None:
        raise error
    return position


async def _read_locally(service: ReplicatedService[Guestbook]) -> list[str]:
    await service.until_fresh()
    return service.peek(Guestbook.read)


class Guests:
    """Hosts the class in each node that starts, as ``Member`` does, and calls it."""

    def __init__(self, user: User) -> None:
        """:param user: supplies the random numbers, and says when to stop."""
        self._user = user
        self._numbers = count()
        #: The position of each acknowledged line, and when its call began.
        self._signed: dict[str, tuple[int, Start]] = {}
        self._refused: set[str] = set()
        self._services: dict[RunningNode, ReplicatedService[Guestbook]] = {}
        user.cluster.listeners.append(self._host)
        # Members only have to catch up in the end.
        user.lags["guestbook"] = lambda time: self._lag() if time == inf else None
        user.start(f"{user.name}.remote", self._use_remotely(f"{user.name}.remote"))

    def _host(self, moment: Moment, machine: Machine) -> None:
        running = machine.running
        if moment is not Moment.START or running is None:
            return
        reactor: Any = running.reactor
        service = self._services[running] = ReplicatedService(
            APPLICATION,
            running.node.server,
            running.node.requests,
            reactor,
            session=self._user.rng.getrandbits(63),
            timeout=TIMEOUT,
            on_failure=running.fail,
        )
        running.node.hosted = service
        running.node.callee = MemberCallee(
            _INTERFACE, service, running.node, reactor, self._user.rng
        )
        service.startService()
        Deferred.fromCoroutine(self._use(machine, reactor, service))

    async def _use(
        self, machine: Machine, reactor: Any, service: ReplicatedService[Guestbook]
    ) -> None:
        user = self._user
        while True:
            await deferLater(reactor, user.rng.uniform(0, 2 * user.pause))
            if user.is_done:
                return
            # A former member belongs to another cluster.
            if machine.timeline is not user.history.timeline:
                continue
            what, error = user.rng.choice(("call", "read")), None
            began = user.now
            try:
                if what == "call":
                    await self._sign(partial(_call_locally, service))
                else:
                    await self._read(partial(_read_locally, service))
            except Closed:
                return
            except HraftdError as failure:
                error = failure
            what = f"{what} a replicated class"
            user.judge(Call(machine.id, what, began, error, host=machine.host))

    async def _use_remotely(self, who: str) -> None:
        user = self._user
        reactor: Any = user.reactor
        async with TwistedRemote(
            Guestbook,
            user.cluster.endpoints,
            reactor=reactor,
            rng=user.rng,
            timeout=TIMEOUT,
        ) as book:
            while await user.continues():
                what = user.rng.choice(("call", "call", "read"))
                with suppress(HraftdError), user.calling(who, f"{what} remotely"):
                    if what == "call":
                        await self._sign(lambda line: book.call(Guestbook.sign, line))
                    else:
                        await self._read(partial(book.read, Guestbook.read))

    async def _sign(self, sign: Callable[[str], Awaitable[int]]) -> None:
        line, start = f"line {next(self._numbers)}", self._user.history.start()
        earlier = self._acknowledged()
        try:
            position = await sign(line)
        except Failed:
            self._refused.add(line)
            raise
        self._signed[line] = position, start
        is_in_order = position > max(earlier.values(), default=-1)
        if not is_in_order and not self._user.history.is_undone_since(start):
            self._fail(f"{line} got position {position}, after {earlier}")

    async def _read(self, read: Callable[[], Awaitable[list[str]]]) -> None:
        start, earlier = self._user.history.start(), self._acknowledged()
        lines = await read()
        if not self._user.history.is_undone_since(start):
            self._check(lines, earlier)

    def _acknowledged(self) -> dict[str, int]:
        """Return the position of each acknowledged line that must still be there."""
        is_undone = self._user.history.is_undone_since
        signed = self._signed.items()
        return {line: place for line, (place, start) in signed if not is_undone(start)}

    def _check(self, lines: list[str], expected: dict[str, int]) -> None:
        for line, position in expected.items():
            if lines[position : position + 1] != [line]:
                self._fail(f"{line} is not at position {position} of {lines}")
        if len(set(lines)) < len(lines):
            self._fail(f"a call has run twice: {lines}")
        if refused := self._refused.intersection(lines):
            self._fail(f"{min(refused)} has run, although its call failed")

    def _lag(self) -> str | None:
        copies = [
            self._services[member.running].replica.state.lines
            for member in self._user.cluster.members
            if member.running is not None
        ]
        if any(copy != copies[0] for copy in copies):
            return f"the copies of the replicated object differ: {copies}"
        return None

    def _fail(self, details: str) -> None:
        self._user.verdict.fail(Promise.REPLICATED, details)

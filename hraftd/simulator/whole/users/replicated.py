"""Calls the replicated class in every node's process and remotely, and checks it."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred

from hraftd.client.errors import Closed, Failed, HraftdError, OutcomeUnknown, Refused
from hraftd.replicated.remote.caller import TwistedRemote
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.probes import before
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.guestbook import (
    VERSIONS,
    First,
    Guestbook,
    Third,
    Unwelcome,
    arrival_for,
    entry_for,
    inconsistency,
    is_arrival,
    price_of,
    stay_for,
)
from hraftd.simulator.whole.users.member import HostedMember
from hraftd.simulator.whole.users.odd_calls import ask_oddly, call_wrongly
from hraftd.simulator.whole.users.raw_calls import make_mistake, sign_with_retries
from hraftd.simulator.whole.users.user import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.machines import Machine, RunningNode
    from hraftd.simulator.whole.users.user import User

#: Runs a command, given the method and its arguments.
type _Caller = "Callable[..., Awaitable[Any]]"

#: The kinds of line that every version of the class can add.
_KINDS = "sign", "entry", "entry", "complain", "borrow"

#: How many more turns of the reactor a wait gets, once it should have ended.
_TURNS_TO_END_A_WAIT = 10


class Guests:
    """Hosts the class in each node that starts, and calls it."""

    def __init__(self, user: User) -> None:
        """
        Begin to host the class in nodes that start, and to call it remotely.

        :param user: supplies the random numbers, and says when to stop.
        """
        self._user = user
        self._cluster = user.cluster
        self._numbers = count()
        shared = user.cluster.options.limits.shared
        #: Whether the members remember more remote calls than a schedule makes.
        self._keeps_keys = shared.segment_keys * shared.segments > 500
        self._has_zones = user.rng.random() < 0.5
        self._kinds = (*_KINDS, "arrive", "reserve") if self._has_zones else _KINDS
        #: The position of each acknowledged line, and when its call began.
        self._signed: dict[str, tuple[int, Start]] = {}
        self._refused: set[str] = set()
        self._members: dict[RunningNode, HostedMember] = {}
        user.cluster.listeners.append(self._host)
        # Members only have to catch up in the end.
        user.lags["guestbook"] = lambda time: self._lag() if time == inf else None
        user.start(f"{user.name}.remote", self._use_remotely(f"{user.name}.remote"))

    # On the members.

    def _host(self, moment: Moment, machine: Machine) -> None:
        running = machine.running
        if moment is not Moment.START or running is None:
            return
        cls = VERSIONS[self._cluster.class_version]
        member = self._members[running] = HostedMember(cls, running, self._user.rng)

        def calling(*_: object) -> None:
            if member.service.replica.checkpointer.is_encoding:
                self._user.count(Situation.CALL_DURING_CHECKPOINT)

        def encoding(*_: object, **__: object) -> None:
            user = self._user
            is_current = machine.timeline is user.history.timeline
            if is_current and not user.is_done and user.rng.random() < 0.3:
                self._start(self._act(machine, member, "sign"))

        before(member.service, "call", calling)
        before(member.service.replica, "_take_checkpoint", encoding)
        self._start(self._use(machine, member, cls))

    def _start(self, task: Coroutine[Any, Any, None]) -> None:
        """Run a task until it ends, or its member has stopped."""
        running = Deferred.fromCoroutine(task)
        running.addErrback(lambda failure: failure.trap(Closed))
        running.addErrback(lambda failure: self._fail(failure.getTraceback()))

    async def _use(self, machine: Machine, member: HostedMember, cls: type) -> None:
        user = self._user
        kinds = (*self._kinds, "stamp" if cls is First else "praise")
        while True:
            await member.sleep(user.rng.uniform(0, 2 * user.pause))
            if user.is_done:
                return
            # A former member belongs to another cluster.
            if machine.timeline is user.history.timeline:
                what = user.rng.choice(("read", "read", "wait", *kinds))
                await self._act(machine, member, what)
                if user.rng.random() < 0.05:
                    await call_wrongly(user, member)

    async def _act(self, machine: Machine, member: HostedMember, what: str) -> None:
        began = self._user.now
        error = None
        try:
            if what == "read":
                await self._read(member.read)
            elif what == "wait":
                await self._wait(machine, member)
            else:
                await self._add(member.call, what)
        except Closed:
            raise
        except HraftdError as failure:
            error = failure
        # A new command has to wait until all members are upgraded.
        if what != "praise":
            name = f"{'read' if what == 'read' else 'call'} a replicated class"
            # The call may have shared a batch with a remote call that had to wait.
            is_excused = isinstance(error, OutcomeUnknown) and not self._keeps_keys
            call = Call(
                machine.id, name, began, error, host=machine.host, is_excused=is_excused
            )
            self._user.judge(call)

    async def _wait(self, machine: Machine, member: HostedMember) -> None:
        """Wait for a line while adding it, and for something that never happens."""
        line = self._new_line("sign")
        began = self._user.now

        async def wait(timeout: float, wanted: str) -> None:
            try:
                found = await member.wait(lambda it: wanted in it.lines, timeout)
            except TimeoutError:
                if self._user.now < began + timeout:
                    self._fail(f"a wait of {timeout} s has timed out early")
            else:
                if wanted != line or not found:
                    self._fail(f"a wait for {wanted!r} has returned {found!r}")

        waits = [
            Deferred.fromCoroutine(wait(*each)) for each in ((20, line), (0.2, ""))
        ]
        for each in waits:
            each.addErrback(lambda failure: failure.trap(Closed, CancelledError))
        try:
            await self._sign(member.call, line)
            await member.sleep(0.3)
            # On an overloaded node, that may have been only a few turns of the reactor.
            for _ in range(_TURNS_TO_END_A_WAIT):
                if not all(each.called for each in waits):
                    await member.sleep(0.001)
            availability = self._cluster.availability
            is_calm = availability.has_been_calm(self._user.now - began)
            is_healthy = is_calm and machine.host not in availability.current.impaired
            if is_healthy and not all(each.called for each in waits):
                self._fail(f"a wait on {machine.id} has not ended after {line}")
        finally:
            for each in waits:
                each.cancel()

    # From elsewhere.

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
            # With small limits, members may forget a result or a key at once.
            may_forget = "outcome_bytes" in self._cluster.options.limits.names
            remembers = self._keeps_keys and not may_forget
            while await user.continues():
                what = user.rng.choice(
                    ("read", "look up", "repeat", "repeat", *self._kinds)
                )
                kind = "read" if what in ("read", "look up") else "call"
                calling = user.calling(who, f"{kind} remotely", may_forget=may_forget)
                with suppress(HraftdError), calling:
                    if what == "read":
                        await self._read(book.read, is_remote=True)
                    elif what == "look up":
                        await ask_oddly(user, book)
                    else:
                        await self._add(book.call, what)
                with suppress(HraftdError):
                    if what == "repeat" and remembers and user.rng.random() < 0.5:
                        await self._repeat(book)
                    elif what == "repeat":
                        await self._add(partial(sign_with_retries, user), "sign")
                    elif what == "look up":
                        await make_mistake(user)
                        await call_wrongly(user, book)

    async def _repeat(self, book: TwistedRemote[Guestbook]) -> None:
        """Use an idempotency key again: for the same call, and then for another."""
        line = self._new_line("sign")
        history = self._user.history
        call: _Caller = partial(book.call_with_key, line.replace(" ", "-"))
        start = history.start()
        position = await self._sign(call, line)
        await self._user.sleep(self._user.rng.choice((0.0, 1.5)))
        again = await call(Guestbook.sign, line)
        self._user.count(Situation.REPEATED_REMOTE_CALL)
        if again != position and not history.is_undone_since(start):
            self._fail(f"{line} got position {position}, and then {again}")
        with suppress(Refused):
            await call(Guestbook.sign, self._new_line("sign"))
            if not history.is_undone_since(start):
                self._fail(f"the idempotency key of {line} was used for another call")

    # The checks.

    def _new_line(self, kind: str) -> str:
        return f"{kind} {next(self._numbers)}"

    async def _add(self, call: _Caller, kind: str) -> None:
        await self._sign(call, self._new_line(kind))

    async def _sign(self, call: _Caller, line: str) -> int:
        start = self._user.history.start()
        earlier = self._acknowledged()
        try:
            position = await self._run(call, line)
        except Failed:
            self._refused.add(line)
            raise
        self._signed[line] = position, start
        is_in_order = position > max(earlier.values(), default=-1)
        if not is_in_order and not self._user.history.is_undone_since(start):
            self._fail(f"{line} got position {position}, after {earlier}")
        return position

    async def _run(self, call: _Caller, line: str) -> int:
        """Call the command for a line, check its outcome, and return the position."""
        position: int = -1
        match line.split()[0]:
            case "entry":
                position = await call(Guestbook.sign, line, entry=entry_for(line))
            case "arrive" | "reserve":
                position = await self._arrive(call, line)
            case "complain":
                try:
                    await call(Guestbook.complain, line)
                    self._fail(f"{line} has raised no exception")
                except Unwelcome as error:
                    position = error.position
                    if str(error) != f"{line} is not welcome":
                        self._fail(f"{line} has raised {error!r}")
            case "borrow":
                book = await call(Guestbook.borrow, line)
                position = len(book.lines) - 1
                self._check(book, {line: position}, is_remote=True)
                _scribble_on(book)
            case "stamp":
                position = await call(First.stamp, line)
            case "praise":
                position = await call(Third.praise, line)
            case _:
                position = await call(Guestbook.sign, line)
        return position

    async def _arrive(self, call: _Caller, line: str) -> int:
        cluster = self._cluster
        given = arrival_for(line)
        period = cluster.availability.current
        is_settled = cluster.availability.has_been_calm(1.0) and not period.impaired
        position: int
        if line.startswith("arrive"):
            position, at = await call(Guestbook.arrive, line, given)
        else:
            sent = stay_for(line, given)
            position, stay, price = await call(Guestbook.reserve, line, sent)
            [at] = stay.arrivals
            if (repr(stay), price) != (repr(stay_for(line, at)), price_of(sent)):
                self._fail(f"{sent} has become {stay}, for {price}")
        is_settled &= cluster.availability.current is period
        if not is_arrival(line, at) or (is_settled and repr(at) != repr(given)):
            self._fail(f"{given!r} has become {at!r}")
        return position

    async def _read(self, read: _Caller, *, is_remote: bool = False) -> None:
        start = self._user.history.start()
        earlier = self._acknowledged()
        book = await read(Guestbook.read)
        if not self._user.history.is_undone_since(start):
            self._check(book, earlier, is_remote=is_remote)
        _scribble_on(book)

    def _acknowledged(self) -> dict[str, int]:
        """Return the position of each acknowledged line that must still be there."""
        is_undone = self._user.history.is_undone_since
        signed = self._signed.items()
        return {line: place for line, (place, start) in signed if not is_undone(start)}

    def _check(
        self, book: Guestbook, expected: dict[str, int], *, is_remote: bool = False
    ) -> None:
        lines = book.lines
        for line, position in expected.items():
            if lines[position : position + 1] != [line]:
                self._fail(f"{line} is not at position {position} of {lines}")
        if len(set(lines)) < len(lines):
            self._fail(f"a call has run twice: {lines}")
        if refused := self._refused.intersection(lines):
            self._fail(f"{min(refused)} has run, although its call failed")
        if is_remote:
            # JSON has turned the integers among these floats into floats.
            for page in book.pages.values():
                page[::2] = map(int, page[::2])
        if details := inconsistency(book):
            self._fail(details)

    def _lag(self) -> str | None:
        runs = (machine.running for machine in self._cluster.members)
        services = [self._members[run].service for run in runs if run is not None]
        copies = [service.replica.state.lines for service in services]
        if any(copy != copies[0] for copy in copies):
            return f"the copies of the replicated object differ: {copies}"
        # Upgrades postpone checkpoints.
        may_warn = self._cluster.class_version
        for service in services:
            self._check(service.replica.state, {})
            if not may_warn and (warnings := service.problems()):
                self._fail(f"a member warns: {warnings}")
        return None

    def _fail(self, details: str) -> None:
        self._user.verdict.fail(Promise.REPLICATED, details)


def _scribble_on(book: Guestbook) -> None:
    """Change a result, which must be a copy that shares nothing with the object."""
    for entry in book.entries.values():
        entry.extra["z"].clear()
    for page in book.pages.values():
        page.clear()
    book.rooms.clear()

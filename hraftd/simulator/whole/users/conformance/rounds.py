"""A short series of requests on new keys, which ends when an outcome is in doubt."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from math import inf
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.client.errors import HraftdError, Refused
from hraftd.simulator.whole.checks.availability import SETTLING, Call
from hraftd.simulator.whole.checks.idempotency import Evictions
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import ALL_MEMBERS
from hraftd.simulator.whole.users.connection import Connection

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Mapping
    from random import Random

    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User


#: The prefix, in both APIs, of the keys that only their own round judges. It sorts
#: after all other keys, so that an open-ended range holds nothing else. Only one
#: task may therefore use etcd's API.
PRIVATE = "~private/"

#: The TTLs of a round's keys, in seconds. A round normally ends long before them.
TTLS = 3, 6, 9

#: How often a request is sent before the round gives up.
ATTEMPTS = 5
#: Seconds between those attempts.
PAUSE = 0.3

#: The longest pause between two rounds of a task, in seconds.
_INTERVAL = 7.0

#: Seconds for which a round waits for a stream to catch up.
_PATIENCE = 2.5

type Play = "Callable[[Round], Awaitable[None]]"


class Inconclusive(Exception):
    """Ends a round, because the model no longer knows the state of its keys."""


async def play_rounds(user: User, who: str, rng: Random, play: Play) -> None:
    number = 0
    resume_at = rng.uniform(0, _INTERVAL / 2)
    while await user.continues():
        if user.now < resume_at:
            continue
        number += 1
        round_ = Round(user, who, rng, number)
        with suppress(Inconclusive), round_.resources:
            try:
                await play(round_)
            except HraftdError as error:
                round_.judge_error(error)
            user.cluster.transcript.seen["Completed a conformance round"] += 1
        resume_at = user.now + rng.uniform(0, _INTERVAL)


def http_request(
    method: str,
    target: str,
    headers: Mapping[str, str] | None = None,
    body: bytes | None = None,
) -> bytes:
    """Encode a request. It has a ``Content-Length`` if it has a body."""
    fields = {"Host": ALL_MEMBERS, **(headers or {})}
    if body is not None and "Transfer-Encoding" not in fields:
        fields.setdefault("Content-Length", str(len(body)))
    lines = [f"{method} {target} HTTP/1.1", *map(": ".join, fields.items())]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + (body or b"")


class Round:
    """
    What all rounds have in common: keys, connections, and a way to judge.

    :ivar resources: what is closed when the round ends.
    """

    def __init__(self, user: User, who: str, rng: Random, number: int) -> None:
        self.user = user
        self.who = who
        self.rng = rng
        self.number = number
        self.prefix = f"{PRIVATE}{who}/{number:04}/"
        self.start = user.history.start()
        self.resources = ExitStack()
        self._valid_until = inf
        self._connection: Connection | None = None

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def one_of[T](self, *choices: T) -> T:
        return self.rng.choice(choices)

    # Judging.

    def may_expire_at(self, time: float) -> None:
        """Judge nothing from this time on, when one of the keys may have expired."""
        self._valid_until = min(self._valid_until, time)

    def require(self, holds: object, details: str) -> None:
        """
        Fail the schedule unless a condition holds.

        A round whose keys may have been changed by an expiry, a restore, a recovery or
        a late retry does not fail the schedule.

        :raises Inconclusive: if the condition does not hold, or the keys may have
            expired or their writes been undone.
        """
        user = self.user
        if user.now >= self._valid_until or user.history.is_undone_since(self.start):
            raise Inconclusive
        if not holds:
            # Once its idempotency key is forgotten, a retry is a new write.
            if not Evictions.of(self.start.timeline).any_between(
                self.start.time, user.now
            ):
                user.verdict.fail(Promise.MANUAL, f"{self.who}: {details}")
            raise Inconclusive

    def expect(self, what: object, found: object, expected: object) -> None:
        if found == expected:
            self.require(True, "")
        else:
            details = f"{what!r:.600} gave {found!r:.900} instead of {expected!r:.900}"
            self.require(False, details)

    def require_if_calm(self, holds: object, details: str) -> None:
        """Require something that a fault during or just before the round excuses."""
        availability = self.user.cluster.availability
        is_calm = availability.has_been_calm(SETTLING + self.user.now - self.start.time)
        if not holds and (availability.current.impaired or not is_calm):
            raise Inconclusive
        self.require(holds, details)

    def expect_error(self, kind: type[Exception], call: Callable[[], object]) -> None:
        with suppress(kind):
            result = call()
            line = call.__code__.co_firstlineno
            self.require(False, f"the call in line {line} gave {result!r}, not {kind}")

    async def expect_failure[Error: Exception](
        self, kind: type[Error], call: Awaitable[object]
    ) -> Error:
        try:
            result = await call
        except kind as error:
            return error
        self.require_if_calm(False, f"a call gave {result!r} instead of {kind}")
        raise Inconclusive

    def judge_error(self, error: HraftdError) -> None:
        """End the round after a failed call; fail the schedule if it has no excuse."""
        if error.code not in _EXCUSES:
            details = f"a call failed with {error!r}"
            self.require(not isinstance(error, Refused), details)
            self.require_if_calm(False, details)
        raise Inconclusive

    def report(self, what: str, began: float, host: str, error: object) -> None:
        """Have a request to one node judged for availability."""
        call = Call(self.who, what, began, error, host=host, may_wait=True)
        # A connection to a process that has ended may still look open.
        has_exited = self.user.cluster.exited_at.get(host, -inf) >= self.start.time
        self.user.judge(evolve(call, is_excused=has_exited))

    # Waiting.

    async def until(self, what: str, host: str, is_done: Callable[[], object]) -> None:
        """Wait for something that a healthy node does promptly."""
        began = self.user.now
        await self._poll(is_done, _PATIENCE)
        self.require(True, "")
        self.report(what, began, host, None if is_done() else Inconclusive(what))

    async def eventually(
        self, what: str, is_done: Callable[[], object], seconds: float = _PATIENCE
    ) -> None:
        """Wait for something that happens in time unless there is a fault."""
        await self._poll(is_done, seconds)
        self.require_if_calm(is_done(), f"failed to {what} within {seconds:g} s")

    async def _poll(self, is_done: Callable[[], object], seconds: float) -> None:
        user = self.user
        end = self.user.now + seconds
        pause = 0.005
        while not is_done() and user.now < end:
            await user.sleep(min(pause, end - user.now + 0.001))
            pause = min(2 * pause, 0.3)

    def spawn(self, task: Coroutine[Any, Any, object]) -> list[object]:
        """Run a task until the round ends; the list gets its result or its error."""
        outcome: list[object] = []
        running = Deferred.fromCoroutine(task)
        running.addErrback(lambda failure: failure.value).addCallback(outcome.append)
        self.resources.callback(running.cancel)
        return outcome

    # Connections.

    async def connect(self) -> Connection:
        """Open a new connection to any member."""
        for _ in range(ATTEMPTS):
            if (connection := await Connection.open(self.user)) is not None:
                self.resources.callback(connection.close)
                return connection
        raise Inconclusive

    async def connection(self) -> Connection:
        """Return the current connection, or now and then a new one."""
        current = self._connection
        if current is None or current.is_lost or self.chance(0.1):
            current = self._connection = await self.connect()
        return current

    async def send(self, data: bytes, *, may_repeat: bool) -> Response:
        """
        Send a request until a node gives a definite response.

        :param may_repeat: whether it may be sent again if its outcome is unknown.
        """
        for _ in range(ATTEMPTS):
            connection = await self.connection()
            began = self.user.now
            response = await connection.send(data)
            said = response and (response.status, response.body)
            self.user.say(
                self.who, f"{data!r:.300} at {connection.host}: {said!r:.300}"
            )
            if response is not None and response.headers.get("connection") == "close":
                self._connection = None
            if response is not None and not _is_temporary(response):
                self.report("follow the manual", began, connection.host, None)
                return response
            if response is None or response.content.get("code") not in _EXCUSES:
                error = Inconclusive(said)
                self.report("follow the manual", began, connection.host, error)
            if (response is None or response.status == 504) and not may_repeat:
                break
            self._connection = None
            await self.user.sleep(PAUSE)
        raise Inconclusive


#: The temporary errors that even a healthy cluster may respond with.
_EXCUSES = "member_outdated", "overloaded"


def _is_temporary(response: Response) -> bool:
    return (
        response.status in (429, 503, 504) or response.content.get("code") in _EXCUSES
    )

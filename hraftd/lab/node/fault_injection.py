"""
Simulated connections ("wires") to the other members, which can be cut or slowed down.

A cut wire drops messages silently. A closed or refused connection would be noticed
immediately, but a real network often just loses packets. So connections stay open, and
requests time out without a response.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any, TypeVar
from zlib import crc32

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.peers.outbound import ANSWER_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: How much longer a message takes on a slow wire, each way.
SLOW_SECONDS = 0.2

#: The one-way delay of a healthy wire, before it is multiplied for slow motion.
_USUAL_SECONDS = 0.04

_T = TypeVar("_T")


class Wire(Enum):
    """The state of a simulated connection: intact, slow or cut."""

    WHOLE = "whole"
    SLOW = "slow"
    CUT = "cut"


@define(eq=False)
class Wires:
    """One node's simulated connections ("wires") to the other members."""

    clock: IReactorTime
    #: Slow motion: how many times longer everything takes.
    times: int = 1
    _states: dict[str, Wire] = field(factory=dict)
    #: When each wire was cut.
    _cut_at: dict[str, float] = field(factory=dict)
    #: Requests whose response will never arrive, each with its peer and its error.
    _lost: dict[Deferred[Any], tuple[str, Exception]] = field(factory=dict)

    def __getitem__(self, other: str) -> Wire:
        return self._states.get(other, Wire.WHOLE)

    def change(self, other: str, state: Wire) -> None:
        """Set the state of the simulated connection to another member."""
        if state is not self[other]:
            self._cut_at[other] = self.clock.seconds()
        self._states[other] = state
        if state is not Wire.CUT:
            # Fail the lost requests now, so that their callers can retry immediately.
            for answer, (end, error) in list(self._lost.items()):
                if end == other:
                    answer.errback(error)

    def seconds(self, other: str) -> float:
        """Return the one-way delay, in seconds, of messages to another member."""
        slow = SLOW_SECONDS if self[other] is Wire.SLOW else 0.0
        if self.times == 1:
            return slow
        # Give each wire a different delay, so that responses arrive in a visible order.
        length = 0.75 + crc32(other.encode()) % 11 / 20
        return self.times * (slow + _USUAL_SECONDS * length)

    def appears_connected(self, other: str) -> bool:
        """
        Return whether the connection to another member appears to be up.

        A connection that has been cut still appears to be up until a request on it
        would have timed out.
        """
        since = self.clock.seconds() - self._cut_at.get(other, 0.0)
        return self[other] is not Wire.CUT or since < ANSWER_SECONDS

    def lose(self, other: str, seconds: float, error: Exception) -> Deferred[_T]:
        """
        Simulate a lost request or response: return a Deferred that will fail.

        :param seconds: the timeout after which the Deferred fails.
        :param error: the exception with which the Deferred fails.
        """
        answer: Deferred[_T] = Deferred()
        timeout = self.clock.callLater(seconds, answer.errback, error)
        self._lost[answer] = other, error

        def ended(result: _T) -> _T:
            del self._lost[answer]
            if timeout.active():
                timeout.cancel()
            return result

        return answer.addBoth(ended)

    def carry(
        self,
        other: str,
        send: Callable[[], Deferred[_T]],
        seconds: float,
        error: Exception,
    ) -> Deferred[_T]:
        """
        Send a request over a simulated connection, and return its response.

        :param send: sends the request, and returns the response.
        :param seconds: the timeout that applies if the request or the response is lost.
        :param error: the exception to fail with after that timeout.
        """

        async def round_trip() -> _T:
            await self._pass(other, seconds, error)
            result = await send()
            await self._pass(other, seconds, error)
            return result

        return Deferred.fromCoroutine(round_trip())

    async def _pass(self, other: str, seconds: float, error: Exception) -> None:
        """Simulate one message's trip: wait for its delay, and fail if it is lost."""
        if delay := self.seconds(other):
            await deferLater(self.clock, delay)
        if self[other] is Wire.CUT:
            await self.lose(other, seconds, error)

    def stop(self) -> None:
        """Fail all pending Deferreds whose request or response was lost."""
        for answer, (_, error) in list(self._lost.items()):
            answer.errback(error)

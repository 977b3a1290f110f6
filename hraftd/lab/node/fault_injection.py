"""
The wires from this node to the other members, which one can cut or slow down.

A cut wire is silent. A connection that is closed or refused would be noticed at once,
but a real network often just loses what is sent. So requests get no answer until their
timeout, and connections stay open.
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

#: What a message takes on a whole wire, each way, in slow motion.
_USUAL_SECONDS = 0.04

_T = TypeVar("_T")


class Wire(Enum):
    """What a wire does to messages."""

    WHOLE = "whole"
    SLOW = "slow"
    CUT = "cut"


@define(eq=False)
class Wires:
    """The wires of one node."""

    clock: IReactorTime
    #: Slow motion: how many times longer everything takes.
    times: int = 1
    _states: dict[str, Wire] = field(factory=dict)
    #: When each wire was cut.
    _cut_at: dict[str, float] = field(factory=dict)
    #: Who waits for an answer that does not come: at which wire, and its error.
    _lost: dict[Deferred[Any], tuple[str, Exception]] = field(factory=dict)

    def __getitem__(self, other: str) -> Wire:
        return self._states.get(other, Wire.WHOLE)

    def change(self, other: str, state: Wire) -> None:
        if state is not self[other]:
            self._cut_at[other] = self.clock.seconds()
        self._states[other] = state
        if state is not Wire.CUT:
            # Whoever waits may try again at once.
            for answer, (end, error) in list(self._lost.items()):
                if end == other:
                    answer.errback(error)

    def seconds(self, other: str) -> float:
        """Return how long a message to another member is held back, each way."""
        slow = SLOW_SECONDS if self[other] is Wire.SLOW else 0.0
        if self.times == 1:
            return slow
        # No two ways are equally long, so that one sees who answers first.
        length = 0.75 + crc32(other.encode()) % 11 / 20
        return self.times * (slow + _USUAL_SECONDS * length)

    def seems_open(self, other: str) -> bool:
        """Return whether nobody can have noticed yet that the wire is cut."""
        since = self.clock.seconds() - self._cut_at.get(other, 0.0)
        return self[other] is not Wire.CUT or since < ANSWER_SECONDS

    def lose(self, other: str, seconds: float, error: Exception) -> Deferred[_T]:
        """
        Return what a caller gets whose message or answer is lost.

        :param seconds: the timeout, after which it fails.
        :param error: what it fails with.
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
        Send a request over a wire, and bring its answer back.

        :param send: sends it, and returns the answer.
        :param seconds: when the caller gives up if nothing comes back, and with which
            error.
        """

        async def there_and_back() -> _T:
            await self._pass(other, seconds, error)
            result = await send()
            await self._pass(other, seconds, error)
            return result

        return Deferred.fromCoroutine(there_and_back())

    async def _pass(self, other: str, seconds: float, error: Exception) -> None:
        """Wait for as long as a message takes, or for the timeout if it is lost."""
        if held_back := self.seconds(other):
            await deferLater(self.clock, held_back)
        if self[other] is Wire.CUT:
            await self.lose(other, seconds, error)

    def stop(self) -> None:
        """Answer all who still wait."""
        for answer, (_, error) in list(self._lost.items()):
            answer.errback(error)

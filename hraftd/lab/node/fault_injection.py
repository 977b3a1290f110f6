"""
Simulated connections ("wires") to the other members, which can be cut or slowed down.

A cut wire drops messages silently. A closed or refused connection would be noticed
immediately, but a real network often just loses packets. So connections stay open, and
requests time out without a response.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from zlib import crc32

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.lab.states import WireState
from hraftd.peers.outbound import ANSWER_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: How much longer a message takes on a slow wire, each way. A round trip and the wait
#: for a heartbeat must fit into an election timeout, or else a leader steps down.
SLOW_SECONDS = 0.1

#: The one-way delay of a healthy wire, before it is multiplied for slow motion.
_LATENCY_SECONDS = 0.04


@define(eq=False)
class Wires:
    """One node's simulated connections ("wires") to the other members."""

    clock: IReactorTime
    #: Slow motion: how many times longer everything takes.
    slowdown: int = 1
    _states: dict[str, WireState] = field(factory=dict)
    #: When each wire was cut.
    _cut_at: dict[str, float] = field(factory=dict)
    #: Requests whose response will never arrive, each with its peer and its error.
    _lost: dict[Deferred[Any], tuple[str, Exception]] = field(factory=dict)

    def __getitem__(self, other: str) -> WireState:
        return self._states.get(other, WireState.HEALTHY)

    def change(self, other: str, state: WireState) -> None:
        """Set the state of the simulated connection to another member."""
        if state is not self[other]:
            self._cut_at[other] = self.clock.seconds()
        self._states[other] = state
        if state is not WireState.CUT:
            # Fail the lost requests now, so that their callers can retry immediately.
            for response, (peer, error) in list(self._lost.items()):
                if peer == other:
                    response.errback(error)

    def delay(self, other: str) -> float:
        """Return the one-way delay, in seconds, of messages to another member."""
        extra = SLOW_SECONDS if self[other] is WireState.SLOW else 0.0
        if self.slowdown == 1:
            return extra
        # Give each wire a different delay, so that responses arrive in a visible order.
        # The factor is between 0.75 and 1.25, and depends only on the peer's id.
        factor = 0.75 + crc32(other.encode()) % 11 / 20
        return self.slowdown * (extra + _LATENCY_SECONDS * factor)

    def appears_connected(self, other: str) -> bool:
        """
        Return whether the connection to another member appears to be up.

        A connection that has been cut still appears to be up until a request on it
        would have timed out.
        """
        elapsed = self.clock.seconds() - self._cut_at.get(other, 0.0)
        return self[other] is not WireState.CUT or elapsed < ANSWER_SECONDS

    def time_out[T](self, other: str, timeout: float, error: Exception) -> Deferred[T]:
        """
        Simulate a lost request or response: return a Deferred that will fail.

        :param timeout: the timeout after which the Deferred fails.
        :param error: the exception with which the Deferred fails.
        """
        response: Deferred[T] = Deferred()
        timer = self.clock.callLater(timeout, response.errback, error)
        self._lost[response] = other, error

        def clean_up(result: T) -> T:
            del self._lost[response]
            if timer.active():
                timer.cancel()
            return result

        return response.addBoth(clean_up)

    def send_request[T](
        self,
        other: str,
        send: Callable[[], Deferred[T]],
        timeout: float,
        error: Exception,
    ) -> Deferred[T]:
        """
        Send a request over a simulated connection, and return its response.

        :param send: sends the request, and returns the response.
        :param timeout: the timeout that applies if the request or the response is lost.
        :param error: the exception to fail with after that timeout.
        """

        async def round_trip() -> T:
            await self._transmit(other, timeout, error)
            result = await send()
            await self._transmit(other, timeout, error)
            return result

        return Deferred.fromCoroutine(round_trip())

    async def _transmit(self, other: str, timeout: float, error: Exception) -> None:
        """Simulate one message's trip: wait for its delay, and fail if it is lost."""
        if delay := self.delay(other):
            await deferLater(self.clock, delay)
        if self[other] is WireState.CUT:
            await self.time_out(other, timeout, error)

    def stop(self) -> None:
        """Fail all pending Deferreds whose request or response was lost."""
        for response, (_, error) in list(self._lost.items()):
            response.errback(error)

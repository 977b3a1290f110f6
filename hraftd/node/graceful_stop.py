"""
The first part of a node's stop, which lets its clients move to other nodes.

The node keeps serving throughout, so that no request fails because of the stop:

1. ``/readyz`` begins to fail, the node starts no more elections, and a leader transfers
   its leadership.
2. The client ports close, and every connection is told that it will end.
3. The node answers the requests that it has read, or that were already on their way.

Only after that, or after :data:`SERVING_SECONDS`, does it refuse anything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

from hraftd.server.leadership.handover import HAND_OVER_SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.listening import Listener
    from hraftd.node.web.site import HttpSite
    from hraftd.server.raft_server import RaftServer

#: Seconds for which clients that were redirected to a former leader can still connect.
REDIRECT_SECONDS = 0.1

#: Seconds without a forwarded request after which a former leader expects no more. If
#: it left sooner, a follower could not tell whether its last writes had taken effect.
FORWARDING_SECONDS = 0.5

#: The longest that a node keeps serving, in seconds from the start of the stop.
SERVING_SECONDS = 3.0

#: Timeout in seconds for committing the writes that remain after that.
COMMIT_SECONDS = 0.5


@define(eq=False, slots=False)
class GracefulStop(Service):
    """A service that does nothing until it is stopped, which must precede the ports."""

    _clock: IReactorTime
    _server: RaftServer
    _gateway: Gateway
    _site: HttpSite
    _client_ports: Sequence[Listener]
    #: Whether the node keeps its data, so that a replicated class saves a checkpoint.
    _has_disk: bool

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        return Deferred.fromCoroutine(self._stop())

    async def drain_clients(self, seconds: float = SERVING_SECONDS) -> None:
        """Close the client ports, and wait up to ``seconds`` for clients to leave."""
        for port in self._client_ports:
            await port.close()
        await self._site.drain(seconds)

    async def _stop(self) -> None:
        end = self._clock.seconds() + SERVING_SECONDS
        self._server.health.record_stop_request()
        queues_left = self._site.end_lock_waits(HAND_OVER_SECONDS)
        if self._server.handover.is_needed:
            await self._hand_over()
        await queues_left
        await self.drain_clients(end - self._clock.seconds())
        await self._wait_for_followers(end)
        hosted = self._gateway.application.hosted
        if hosted is not None and self._has_disk:
            await hosted.prepare_to_stop()
        # A former leader's last commands are committed, but may be queued after a
        # long-running command.
        left = 0.0 if self._server.leads else end - self._clock.seconds()
        drains = (
            self._server.drain(max(left, COMMIT_SECONDS)),
            self._gateway.drain(COMMIT_SECONDS),
        )
        # These fail only if a stop that takes too long is cancelled.
        await DeferredList(drains, consumeErrors=True)

    async def _hand_over(self) -> None:
        self._gateway.prepare_to_hand_over()
        await self._server.hand_over(HAND_OVER_SECONDS)
        if not self._server.leads:
            await deferLater(self._clock, REDIRECT_SECONDS)

    async def _wait_for_followers(self, end: float) -> None:
        """Wait until no other node seems to take this node for the leader."""
        while not self._server.leads:
            quiet_at = min(self._server.last_asked_at + FORWARDING_SECONDS, end)
            # A rounding error must not set a timer that cannot advance the clock.
            if (left := round(quiet_at - self._clock.seconds(), 3)) <= 0:
                return
            await deferLater(self._clock, left)

"""
Moves a client to the successor of its cluster.

A *successor* descends from the pinned cluster (:mod:`.cluster_pin`): it is a recovery
of that cluster, or has restored its backup. A node says so when it refuses a request.
If the program has asked to follow any replacement, every cluster is a successor.

Descent is not enough, since staging may be restored from production. So the client
first asks every address that it knows for its cluster's id, and stays if any of them
names the pinned cluster. A node that knows that it was removed, or left out of a
recovery, names none. This runs in the background, so that it takes its full time
however short the timeouts of the program's calls are.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    FirstError,
    gatherResults,
    succeed,
)

from hraftd.client.errors import Closed
from hraftd.client.failover.cluster_pin import ANY
from hraftd.client.failover.endpoints import read_address
from hraftd.client.log import logger
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import PROBE, import_agents

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from hraftd.client.failover.endpoints import Endpoints
    from hraftd.client.responses import Reply
    from hraftd.client.transport.connections import Connections
    from hraftd.client.transport.waiters import Waiter

#: A node counts as gone if it is silent for this many seconds, or for a third of the
#: client's timeout if that is longer.
_SILENT_SECONDS = 4.0

#: Seconds between two checks, while the pinned cluster keeps answering them.
_PAUSE_SECONDS = 1.0

#: How often the successor's address is asked. It may be a load balancer that has both
#: clusters behind it, at addresses that the client cannot reach.
_SAMPLES = 8

#: Takes the place of the probe behind a proxy that forbids ``/healthz``.
_READ = Request(RequestKind.LOCAL, "GET", "/key", {"limit": "1", "level": "none"})


@define(eq=False)
class Succession:
    """Decides when one client leaves its cluster."""

    _endpoints: Endpoints
    _connections: Connections
    _seconds: Callable[[], float]
    #: Runs a coroutine until it ends or the client is closed.
    _start: Callable[[Coroutine[Any, Any, Any]], Deferred[Any]]
    #: The client's default timeout, in seconds.
    _timeout: float
    _follows_replacement: bool
    #: When the next check may begin; never while one is running.
    _next_check: float = field(default=-inf, init=False)

    async def record_refusal(
        self, waiter: Waiter, address: str, expected: str, refusal: Reply
    ) -> None:
        """
        Start a check if a ``wrong_cluster`` error comes from a successor.

        :param expected: the cluster that the refused request was for.
        """
        facts = refusal.content
        descends = facts.get("recovered") or facts.get("restored")
        is_successor = descends or self._follows_replacement
        # A node that has left its cluster does not name it.
        if is_successor and isinstance(facts.get("cluster"), str):
            import_agents()
            check = partial(self._check, address, expected, refusal)
            await waiter.run_in_reactor(check)

    def _check(self, address: str, former: str, refusal: Reply) -> Deferred[None]:
        is_current = self._endpoints.pin.cluster == former
        if is_current and self._seconds() >= self._next_check:
            self._next_check = inf
            check = self._start(self._move_if_gone(address, former, refusal))
            check.addErrback(lambda failure: failure.trap(CancelledError, Closed))
        return succeed(None)

    async def _move_if_gone(self, address: str, former: str, refusal: Reply) -> None:
        pin = self._endpoints.pin
        successes = pin.successes
        try:
            targets = self._targets(address)
            asking = [self._start(self._may_be_in(former, *it)) for it in targets]
            answers = await gatherResults(asking, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        finally:
            self._next_check = self._seconds() + _PAUSE_SECONDS
        if not any(answers) and pin.successes == successes:
            pin.move(address, refusal)
            logger.warning("cluster %s has been replaced by %s", former, pin.cluster)

    def _targets(self, successor: str) -> Iterator[tuple[str, str | None]]:
        """Yield the addresses to ask, each once for every IP address that it has."""
        endpoints = self._endpoints
        known = set(endpoints.route_with_leader())
        for member in endpoints.pin.addresses.copy():
            with suppress(ValueError):
                known.add(read_address(member))
        for address in sorted(known):
            if ips := self._connections.several_ips(address):
                yield from ((address, ip) for ip in ips)
            else:
                yield from [(address, None)] * (_SAMPLES if address == successor else 1)

    async def _may_be_in(self, cluster: str, address: str, ip: str | None) -> bool:
        """Return whether a node names a cluster as its own, or is too busy to tell."""
        seconds = max(_SILENT_SECONDS, self._timeout / 3)
        probe = partial(self._connections.probe, address, ip, seconds)
        reply = await probe(PROBE.for_cluster(ANY))
        if reply is not None and reply.is_proxy_rejection:
            reply = await probe(_READ.for_cluster(ANY))
        if reply is None:
            return False
        named = reply.headers.get("hraftd-cluster")
        return named == cluster if named else reply.code == "overloaded"

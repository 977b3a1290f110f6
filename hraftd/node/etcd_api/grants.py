"""
Grants and revokes etcd leases, even if the leader changes meanwhile.

Renewals come before grants, since a node can renew only so many leases. A stream renews
a few hundred in each round trip through the log, and every grant in flight lengthens
that trip. So only as many grants are in flight as the distance to the other nodes calls
for, and none starts while renewals are late. The others wait in the same order as other
writes do (:mod:`hraftd.common.overload.fair_queue`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.common.overload.fair_queue import FairQueue
from hraftd.node.etcd_api.execution import TIMED_OUT, TRY_SECONDS
from hraftd.node.etcd_api.renewals import LATE_SECONDS
from hraftd.node.kv.etcd.commands import Evaluated
from hraftd.node.kv.etcd.layout import LEASES
from hraftd.node.kv.etcd.requests import Grant, KeepAlive, Revoke
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from collections.abc import Hashable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.etcd_api.execution import EtcdRequests
    from hraftd.node.etcd_api.renewals import Renewals
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.security.users import User

#: A node has enough grants in flight for this rate. The longest round trip that counts
#: gives the maximum.
GRANTS_PER_SECOND = 1500

#: How many may always be in flight, even so many seconds after a late renewal.
MAX_THROTTLED_GRANTS = 32
THROTTLE_SECONDS = 10.0

#: How many round trips must have been timed before more are in flight. The first grants
#: of a burst are slow merely because the node is still reading the others.
MIN_SAMPLES = 4 * MAX_THROTTLED_GRANTS

#: The longest that a grant waits for late renewals once it is admitted, in seconds.
MAX_GRANT_DELAY = 2.0


class Grants:
    """Creates and deletes leases on one node."""

    def __init__(
        self,
        gateway: Gateway,
        etcd: EtcdRequests,
        renewals: Renewals,
        clock: IReactorTime,
    ) -> None:
        self._gateway = gateway
        self._etcd = etcd
        self._clock = clock
        self._renewals = renewals
        self._in_flight = 0
        #: The grants that wait to be admitted.
        self._queue: FairQueue[Deferred[None]] = FairQueue()

    async def grant(
        self, lease: int, seconds: int, user: User | None, flow: Hashable
    ) -> tuple[Evaluated, int]:
        """
        Create a lease, with a new id if ``lease`` is 0.

        :param flow: the grants of different flows take turns.
        :raises Refusal: a 503 if it has waited too long in the queue.
        """
        now = self._clock.seconds
        end = now() + TRY_SECONDS
        admitted: Deferred[None] = Deferred(self._queue.abandon)
        self._queue.add(admitted, flow)
        self._start_queued()
        await admitted
        try:
            if now() >= end:
                # Yield, or a long queue of refusals would overflow the stack.
                await deferLater(self._clock, 0)
                raise unavailable(ErrorCode.OVERLOADED, TIMED_OUT)
            end = min(end, now() + MAX_GRANT_DELAY)
            while now() < min(self._renewals.late_at + LATE_SECONDS, end):
                await deferLater(self._clock, LATE_SECONDS)
            began = now()
            if lease:
                # If a repeat found the lease, it might be another client's.
                granted = await self._etcd.write(Grant(lease, seconds), user)
            else:
                granted = await self._grant_with_new_id(seconds, user)
            if granted[0].status == 200:
                self._renewals.record_round_trip(began)
            return granted
        finally:
            self._in_flight -= 1
            self._start_queued()

    def _start_queued(self) -> None:
        renewals = self._renewals
        limit = MAX_THROTTLED_GRANTS
        was_late = self._clock.seconds() < renewals.late_at + THROTTLE_SECONDS
        if renewals.samples >= MIN_SAMPLES and not was_late:
            limit = max(limit, int(GRANTS_PER_SECOND * renewals.round_trip))
        while self._queue and self._in_flight < limit:
            self._in_flight += 1
            admitted, _ = self._queue.pop()
            admitted.callback(None)

    async def _grant_with_new_id(
        self, seconds: int, user: User | None
    ) -> tuple[Evaluated, int]:
        lease = 0

        async def attempt() -> tuple[Evaluated, int]:
            nonlocal lease
            if lease:
                # If the last attempt has succeeded, a renewal responds like a grant.
                result, revision = await self._etcd.write(KeepAlive(lease), user)
                if result.status != 200 or "TTL" in msgspec.json.decode(result.text):
                    return result, revision
            # With the same id, a late attempt could revive a lease that has ended.
            lease = self._gateway.rng.getrandbits(62) + 1
            return await self._etcd.write(Grant(lease, seconds), user)

        return await self._etcd.repeat(attempt)

    async def revoke(self, lease: int, user: User | None) -> tuple[Evaluated, int]:
        """Delete a lease and its keys. Like Go's client, this repeats the request."""
        existed = self._gateway.store.stored(f"{LEASES}{lease}") is not None
        attempts = 0

        async def attempt() -> tuple[Evaluated, int]:
            nonlocal attempts
            attempts += 1
            result, revision = await self._etcd.write(Revoke(lease), user)
            if result.status == 404 and attempts > 1:
                current = self._gateway.history.etcd_revision(revision)
                return Evaluated(200, current, "{}", ran_else=False), revision
            return result, revision

        # Only for a lease that existed does "not found" mean that it was revoked.
        return await (self._etcd.repeat(attempt) if existed else attempt())

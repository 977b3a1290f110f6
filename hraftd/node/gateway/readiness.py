"""
Whether this node is alive, and whether it is ready for requests.

Supervisors and load balancers ask these two questions all the time:

- *Alive*: the process responds and can keep working. If not, the supervisor should
  restart it. A node that is waiting for a leader, or to join a cluster, is alive,
  because a restart would not help. A node whose disk has stalled is not.
- *Ready*: this node can serve a request as well as any other node. If not, the load
  balancer should use another node. A node is not ready while it is stopping, is not a
  member, is a learner that is catching up, knows of no leader, or is behind what the
  leader has committed. A node that has just restarted counts as behind: it has its log
  on disk, but does not yet know how much of the log is committed. No node is ready
  while a new cluster is waiting for its expected voters, because writes would fail.
  Nor is a node whose data differs from the majority's.

To check that it has a leader and is not behind, the node performs a linearizable read:
the leader confirms its leadership with a majority, and this node applies everything
committed up to that point. So a partitioned leader is not ready, and neither is a node
that was suspended or is restoring a snapshot. The check costs one round of heartbeats,
shared by all concurrent callers. A node that replicates a class also waits for its copy
of the object, which applies calls later than the store does.

A long command, such as a large delete, holds up linearizable reads on all nodes alike.
During one, a node therefore only has to apply what the confirmed leader has applied,
which includes every acknowledged write.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen
from twisted.internet.defer import fail, succeed
from twisted.python.failure import Failure

from hraftd.common.timeouts import with_timeout
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.server.raft_server import RaftServer

#: The timeout for the freshness check, in seconds. Kubernetes probes time out after one
#: second by default, and a response with a reason is more useful than none.
READY_SECONDS = 0.8


@frozen(eq=False)
class Readiness:
    """Reports whether a node is alive and whether it is ready."""

    _server: RaftServer
    _gateway: Gateway
    _clock: IReactorTime

    def check_alive(self) -> None:
        """
        Check whether the node is alive.

        :raises Refusal: if it has failed permanently, or its disk has stalled.
        """
        availability.require(self._server, Need.LIVENESS)

    def until_ready(self) -> Deferred[None]:
        """
        Check whether the node is ready.

        :return: fires if it is ready, and otherwise fails with the reason, within
            :data:`READY_SECONDS`.
        """
        try:
            self._check()
        except Refusal:
            return fail()
        fresh = self._until_fresh()
        if (hosted := self._gateway.application.hosted) is not None:
            fresh.addCallback(lambda _: hosted.until_ready())
        # The node may have begun to stop in the meantime.
        return with_timeout(
            self._clock,
            READY_SECONDS,
            fresh.addCallback(lambda _: self._check()),
            lambda: Failure(
                unavailable(
                    ErrorCode.STALE,
                    f"this node has not caught up within {READY_SECONDS:g} seconds",
                )
            ),
        )

    def _until_fresh(self) -> Deferred[object]:
        """Read; start again halfway if a long command has begun since the start."""
        health = self._server.health
        if health.is_in_long_command:
            return self._read()
        # The caller's own timeout comes before the extended one.
        half = READY_SECONDS / 2
        extended = 2 * READY_SECONDS
        first = with_timeout(
            self._clock,
            half,
            self._read().addCallback(lambda _: True),
            lambda: False,
            extended=lambda: half if health.is_in_long_command else extended,
        )
        return first.addCallback(lambda is_fresh: None if is_fresh else self._read())

    def _read(self) -> Deferred[object]:
        return self._read_level().addCallback(
            lambda level: self._gateway.until_fresh(Consistency(level))
        )

    def _read_level(self) -> Deferred[ReadLevel]:
        if not self._server.health.is_in_long_command:
            return succeed(ReadLevel.LINEARIZABLE)
        # After a failure, the linearizable read retries or gives the reason.
        return self._server.confirm_leader().addCallbacks(
            lambda _: ReadLevel.WEAK, lambda _: ReadLevel.LINEARIZABLE
        )

    def _check(self) -> None:
        availability.require(self._server, Need.READINESS)

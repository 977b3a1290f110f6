"""Ends the streams that require a leader, once the node has lost its leader."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.etcd_api.grpc.status import NO_LEADER

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.node.etcd_api.grpc.streams import GrpcStream
    from hraftd.server.raft_server import RaftServer

#: Seconds without a leader after which the streams end. An ordinary election takes
#: less, and should not make every client start its watches again.
GRACE_SECONDS = 1.5

#: How many seconds a node that has just started waits to hear from a leader. The
#: cluster has probably had one all along, and Go's client takes "no leader" as final.
STARTUP_SECONDS = 10.0


class LeaderRequirement:
    """The streams on one node whose clients have sent the metadata ``hasleader``."""

    def __init__(self, server: RaftServer, clock: IReactorTime) -> None:
        self._server = server
        self._clock = clock
        self._streams: dict[GrpcStream, None] = {}
        self._timer: IDelayedCall | None = None
        #: Until when this node assumes a leader; 0 once it has known one.
        self._assumed_until = clock.seconds() + STARTUP_SECONDS
        self._update_timer()
        server.on_change(self._update_timer)

    @property
    def is_met(self) -> bool:
        """Whether this node knows a leader, or has not had time to hear from one."""
        return self._knows_leader or self._clock.seconds() < self._assumed_until

    @property
    def _knows_leader(self) -> bool:
        return self._server.consensus.leader_id is not None

    def add(self, stream: GrpcStream) -> None:
        """Register a stream, to be ended if the node stays without a leader."""
        self._streams[stream] = None
        self._update_timer()

    def discard(self, stream: GrpcStream) -> None:
        """Forget a stream, if it was added."""
        self._streams.pop(stream, None)
        self._update_timer()

    def _update_timer(self) -> None:
        if self._knows_leader or self._server.health.staleness is not None:
            self._assumed_until = 0.0
        is_needed = bool(self._streams) and not self._knows_leader
        if is_needed and self._timer is None:
            seconds = max(GRACE_SECONDS, self._assumed_until - self._clock.seconds())
            self._timer = self._clock.callLater(seconds, self._end_streams)
        elif self._timer is not None and not is_needed:
            self._timer.cancel()
            self._timer = None

    def _end_streams(self) -> None:
        streams = self._streams
        self._streams = {}
        self._timer = None
        for stream in streams:
            stream.finish(NO_LEADER)

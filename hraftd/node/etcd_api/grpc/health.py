"""gRPC's standard health check. As in etcd, it needs neither a user nor a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.etcd_api.grpc.status import Code, Status
from hraftd.node.etcd_api.grpc.streams import GrpcStream

if TYPE_CHECKING:
    from hraftd.node.etcd_api.api import EtcdAPI

#: The two encodings of a request for the service "", which means the whole server.
_WHOLE_SERVER = (b"", b"\x0a\x00")

#: The encoded responses, one for each status.
_SERVING = b"\x08\x01"
_NOT_SERVING = b"\x08\x02"
_SERVICE_UNKNOWN = b"\x08\x03"


class HealthCheck(GrpcStream, kw_only=True):
    """A call that asks whether the node is alive."""

    api: EtcdAPI

    def message_received(self, message: bytes) -> None:
        if message in _WHOLE_SERVER:
            is_alive = self.api.cluster.is_alive
            self.respond(_SERVING if is_alive else _NOT_SERVING)
        else:
            self.finish(Status(Code.NOT_FOUND, "unknown service"))


class HealthWatch(GrpcStream, kw_only=True):
    """A call that is told whether the node is alive, now and whenever that changes."""

    is_endless = True

    api: EtcdAPI
    #: The node's open watches, whose :meth:`report` is called twice a second.
    watches: dict[HealthWatch, None]
    _reported: bytes | None = None

    def message_received(self, message: bytes) -> None:
        if not self.api.backend.has_users:
            # Otherwise the connection times out, unless a user makes calls on it.
            self.connection.trust()
        if message in _WHOLE_SERVER:
            self.watches[self] = None
            self.report()
        else:
            self.send(_SERVICE_UNKNOWN)

    def report(self) -> None:
        """Send the node's health if it has changed, and the client is reading."""
        health = _SERVING if self.api.cluster.is_alive else _NOT_SERVING
        if health != self._reported and not self.is_blocked:
            self._reported = health
            self.send(health)

    def ended(self) -> None:
        self.watches.pop(self, None)

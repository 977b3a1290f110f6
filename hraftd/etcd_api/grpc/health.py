"""gRPC's standard health check. As in etcd, it needs neither a user nor a leader."""

from __future__ import annotations

from hraftd.etcd_api.grpc.status import Code, Status
from hraftd.etcd_api.grpc.streams import Stream

HEALTH_CHECK = b"/grpc.health.v1.Health/Check"

#: The two encodings of a request for the service "", which means the whole server.
_WHOLE_SERVER = (b"", b"\x0a\x00")

_SERVING, _NOT_SERVING = b"\x08\x01", b"\x08\x02"


class HealthCheck(Stream):
    """A call that asks whether the node is alive."""

    def message_received(self, message: bytes) -> None:
        if message in _WHOLE_SERVER:
            is_alive = self.site.root.etcd.cluster.is_alive
            self.respond(_SERVING if is_alive else _NOT_SERVING)
        else:
            self.finish(Status(Code.NOT_FOUND, "unknown service"))

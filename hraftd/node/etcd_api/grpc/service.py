"""Accepts a node's gRPC connections, and chooses the class that serves each call."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import DeferredLock

from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.calls import Call, GrpcRequest, convert
from hraftd.node.etcd_api.grpc.connection import GrpcConnection
from hraftd.node.etcd_api.grpc.health import HealthCheck, HealthWatch
from hraftd.node.etcd_api.grpc.leaders import LeaderRequirement
from hraftd.node.etcd_api.grpc.renewals import RenewalCall
from hraftd.node.etcd_api.grpc.saving import SnapshotCall
from hraftd.node.etcd_api.grpc.shortcuts import Shortcuts
from hraftd.node.etcd_api.grpc.status import Code, Status
from hraftd.node.etcd_api.grpc.streams import GrpcStream
from hraftd.node.etcd_api.grpc.watching import WatchCall
from hraftd.node.etcd_api.locks import Named
from hraftd.node.etcd_api.protocol import BY_PATH, HEALTH_CHECK, HEALTH_WATCH, PACKAGE

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.etcd_api.api import EtcdAPI
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.context import SiteContext


class _ObserveCall(Call, kw_only=True):
    """A call that has one request, and a response for each leader of an election."""

    is_endless = True

    async def answer(self, request: GrpcRequest) -> None:
        await self.admit(request)
        if self.leader is not None:
            self.leader.add(self)
        fields = convert(await self.decode_in_steps(request), Named)
        self.api.check_member(fields)
        await self.api.locks.observe(request, fields, self._send_leader)

    def _send_leader(self, text: str, revision: int) -> None:
        header = messages.encode_header(self.api.backend.header(revision))
        self.send(header + messages.encode(self.method.response, text))


_STREAMS: dict[str, type[Call]] = {
    "watch": WatchCall,
    "lease/keepalive": RenewalCall,
    "election/observe": _ObserveCall,
    "maintenance/snapshot": SnapshotCall,
}


class GrpcService:
    """The gRPC side of one node's HTTP port."""

    def __init__(self, api: EtcdAPI, context: SiteContext) -> None:
        self._api = api
        self._traffic = context.traffic
        self._stats = context.traffic.grpc.methods
        self._leader = LeaderRequirement(context.server, context.clock)
        self._health_watches: dict[HealthWatch, None] = {}
        self._new_save = partial(SnapshotCall, context=context, mutex=DeferredLock())
        context.server.on_change(self._report_health)

    def _report_health(self) -> None:
        for watch in list(self._health_watches):
            watch.report()

    def connect(self, channel: Channel) -> GrpcConnection:
        """Take over a channel that has received HTTP/2's preface."""
        return GrpcConnection(channel, self, self._traffic.grpc)

    def new_shortcut(self, connection: GrpcConnection) -> Shortcuts | None:
        """Return the shortcuts for a new connection, unless they are turned off."""
        if not self._api.backend.store.tuning.shortcuts:
            return None
        return Shortcuts(connection, self._api, self._leader, self._traffic)

    def open_stream(
        self, connection: GrpcConnection, stream_id: int, headers: dict[bytes, bytes]
    ) -> GrpcStream:
        """Return the stream that serves a call with these request headers."""
        stream = self._new_stream(connection, stream_id, headers)
        if stats := self._stats.get(headers.get(b":path", b"")):
            stream.count_in(stats)
        return stream

    def _new_stream(
        self, connection: GrpcConnection, stream_id: int, headers: dict[bytes, bytes]
    ) -> GrpcStream:
        site = connection.channel.site
        method = BY_PATH.get(headers.get(b":path", b""))
        if headers.get(b":path") == HEALTH_CHECK and _is_grpc(headers):
            return HealthCheck(
                connection, site, stream_id, headers, site.seconds(), api=self._api
            )
        if headers.get(b":path") == HEALTH_WATCH and _is_grpc(headers):
            return HealthWatch(
                connection,
                site,
                stream_id,
                headers,
                site.seconds(),
                api=self._api,
                watches=self._health_watches,
            )
        if method is None or self._api.withholds(method.name) or not _is_grpc(headers):
            return _Unsupported(
                connection, site, stream_id, headers, None, api=self._api
            )
        kind = _STREAMS.get(method.name, Call)
        create: Callable[..., Call] = self._new_save if kind is SnapshotCall else kind
        return create(
            connection,
            site,
            stream_id,
            headers,
            site.seconds() if kind.is_unary else None,
            api=self._api,
            method=method,
            leader=self._leader if headers.get(b"hasleader") == b"true" else None,
        )


class _Unsupported(GrpcStream, kw_only=True):
    """A call of another method, or a request that is not a gRPC call at all."""

    api: EtcdAPI

    def opened(self) -> None:
        if not _is_grpc(self.metadata):
            # gRPC's errors have the HTTP status 200, which would fool a health check.
            self.refuse_request(b"415")
            return
        name = self.metadata.get(b":path", b"").decode("latin-1").removeprefix(PACKAGE)
        self.finish(Status(Code.UNIMPLEMENTED, self.api.unsupported(name)))


def _is_grpc(headers: dict[bytes, bytes]) -> bool:
    kind = headers.get(b"content-type", b"").partition(b";")[0]
    is_protobuf = kind in (b"application/grpc", b"application/grpc+proto")
    return is_protobuf and headers.get(b":method") == b"POST"

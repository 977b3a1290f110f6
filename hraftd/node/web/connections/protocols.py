"""
What a :class:`~hraftd.node.web.connections.channel.Channel` needs of its collaborators.

Their modules import the channel's module, so the channel knows them only by these
protocols. For the same reason, the channel's own class is the type parameter ``C``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from hraftd.node.web.any_request import AnyRequest, RequestSite

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.web import http

    from hraftd.common.overload.load_shedder import LoadShedder
    from hraftd.common.overload.time_slicer import TimeSlicer
    from hraftd.common.overload.write_queue import WriteQueue


class GrpcHandler(Protocol):
    """A view of :class:`hraftd.node.etcd_api.grpc.connection.GrpcConnection`."""

    is_trusted: bool

    @property
    def is_idle(self) -> bool: ...
    def data_received(self, data: bytes) -> int: ...
    def resume(self) -> None: ...
    def expire_requests(self) -> None: ...
    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None: ...
    def drain(self, *, is_overdue: bool) -> None: ...
    def close(self) -> None: ...
    def lost(self) -> None: ...


class FastPathHandler[C](Protocol):
    """A view of :class:`hraftd.node.web.fast_path.dispatch.FastPath`."""

    def serve(self, channel: C, data: bytes, began: float) -> int: ...
    def is_awaiting_body(self, channel: C, data: bytes) -> bool: ...


class WaitingRequest(AnyRequest, Protocol):
    """A view of :class:`hraftd.node.web.fast_path.request.LightRequest`."""

    def make_last(self) -> None: ...
    def give_up(self) -> None: ...


class Restriction(Protocol):
    """A view of :class:`hraftd.node.web.restricted.RestrictedSite`."""

    def check(self, request: http.Request, method: bytes, target: bytes) -> None: ...


class ChannelSite[C](RequestSite, Protocol):
    """A view of :class:`.site.HttpSite`, which documents these members."""

    reactor: IReactorTime
    seconds: Callable[[], float]

    idle_seconds: int
    max_header_bytes: int
    max_body_bytes: int
    arriving_bytes: int
    max_arriving_bytes: int
    stream_bytes: int
    max_stream_bytes: int

    time_slicer: TimeSlicer
    write_queue: WriteQueue
    load_shedder: LoadShedder

    @property
    def requestFactory(self) -> type[http.Request]: ...
    def channel_made(self, channel: C) -> None: ...
    def channel_lost(self, channel: C) -> None: ...
    def connect_grpc(self, channel: C) -> GrpcHandler: ...
    def has_write_backlog(self, channel: C) -> bool: ...
    def log(self, request: AnyRequest) -> None: ...
    def abandoned(self, request: AnyRequest) -> None: ...

"""
The interface that the three classes of request have in common.

They are twisted.web's :class:`~hraftd.node.web.connections.request.Request`, the fast
path's :class:`~hraftd.node.web.fast_path.request.LightRequest`, and
:class:`~hraftd.node.etcd_api.grpc.calls.GrpcRequest`. Code that serves more than one of
them, such as the checks of permissions, takes an :class:`AnyRequest`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from hraftd.node.web.responses import Reply

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from ipaddress import IPv4Network, IPv6Network

    from twisted.internet.interfaces import ITransport

    from hraftd.node.web.connections.backpressure import Output, OutputBudget
    from hraftd.security.users import User


class RequestHeaders(Protocol):
    """The methods of twisted.web's ``Headers`` that every request's headers have."""

    def hasHeader(self, name: bytes, /) -> bool: ...
    def getRawHeaders(self, name: bytes, /) -> Sequence[bytes] | None: ...
    def setRawHeaders(self, name: bytes, values: list[bytes], /) -> None: ...


class RequestSite(Protocol):
    """What every request can use of :class:`hraftd.node.web.site.HttpSite`."""

    is_audited: bool
    trusted_proxies: Sequence[IPv4Network | IPv6Network]
    output_budget: OutputBudget


class RequestChannel(Protocol):
    """What every request can use of :class:`~.connections.channel.Channel`."""

    @property
    def site(self) -> RequestSite: ...
    @property
    def transport(self) -> ITransport: ...
    @property
    def address(self) -> str: ...
    @property
    def certificate(self) -> bytes | None: ...
    @property
    def is_multiplexed(self) -> bool: ...
    def __hash__(self) -> int: ...


class AnyRequest(Reply, Protocol):
    """A complete request, however it arrived."""

    #: The user whose access rights apply; ``None`` if access is unrestricted.
    as_user: User | None
    #: Whether the request is served despite lacking TLS or a user.
    is_insecure: bool
    #: Whether the request changes nothing, despite its method.
    only_reads: bool
    #: Whether the write queue has admitted it.
    is_admitted: bool
    #: Returns whether a user has the rights that an etcd watch or wait still needs.
    may_continue: Callable[[User], bool] | None
    #: For the audit log: what :meth:`record_target` got, and the start of the response.
    target: object
    answer_begins: bytes

    @property
    def channel(self) -> RequestChannel:
        """The connection."""

    @property
    def output(self) -> Output:
        """Where to reserve room for a large response."""

    @property
    def address(self) -> str:
        """The client's IP address, looking past any trusted proxies."""

    @property
    def path(self) -> bytes:
        """The path, percent-encoded."""

    @property
    def query(self) -> bytes:
        """The query string without its question mark, percent-encoded."""

    @property
    def requestHeaders(self) -> RequestHeaders:
        """The headers, at least those that matter."""

    @property
    def body(self) -> bytes:
        """The body, or the gRPC message."""

    @property
    def complete_at(self) -> float | None:
        """When its last byte arrived, by the reactor's clock."""

    @property
    def code(self) -> int:
        """The HTTP status of the response."""

    @property
    def outcome(self) -> tuple[int, bool] | None:
        """The arguments of :meth:`record_outcome`, if it was called."""

    def write(self, data: bytes) -> None:
        """Send the next part of a large response."""

    def record_target(self, target: object) -> None:
        """Record for the audit log which keys or which node the request concerns."""

    def record_outcome(self, index: int, *, ran_else: bool) -> None:
        """Record for the audit log a write's index, and which branch ran."""

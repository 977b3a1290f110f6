"""The node components that the HTTP routes depend on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import field, frozen
from twisted.logger import Logger

from hraftd.common.releases import CURRENT, PeerVersion

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
    from pathlib import Path

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.parsing import ReadLevel
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.gateway.timeline import Timeline
    from hraftd.node.status import NodeStatus
    from hraftd.node.web.access.control import AccessControl
    from hraftd.node.web.access.file_users import FileUsers
    from hraftd.node.web.access.origin_checks import OriginChecks
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.connections.protocols import GrpcHandler
    from hraftd.node.web.connections.proxies import Network
    from hraftd.node.web.connections.request import Request as HttpRequest
    from hraftd.node.web.monitoring.http_metrics import HttpMetrics
    from hraftd.node.web.responses import PendingResponse
    from hraftd.node.web.watching.watchers import Watchers
    from hraftd.security.certificates import Certificate
    from hraftd.server.monitoring.stats import PeerTraffic
    from hraftd.server.raft_server import RaftServer

_log = Logger()


class PeerStats(Protocol):
    """What a site needs of :class:`hraftd.peers.links.PeerLinks`."""

    def connected_version(self, server_id: str) -> PeerVersion:
        """Return a peer's version; ``UNKNOWN`` unless the peer is connected."""

    def traffic_of(self, server_id: str) -> PeerTraffic:
        """Return the counters for all connections to and from a peer."""

    def unanswered_bytes(self) -> Mapping[str, int]:
        """Return, for each peer, the size of the requests that it has not answered."""


class MemberConnections(Protocol):
    """Connections to other members, which stay open between requests."""

    def get(self, address: str, path: str, seconds: float) -> Deferred[object]:
        """Send a GET, and fire with the decoded body unless ``seconds`` pass first."""

    def close(self) -> None:
        """Close all connections."""


class Members(Protocol):
    """Sends HTTP requests to the other members, as the administrator."""

    def connect(self) -> MemberConnections:
        """Return new connections, which the caller must close."""

    async def statuses_of(self, addresses: Iterable[str]) -> list[NodeStatus]:
        """Ask nodes for their statuses at once. A failure gives an empty status."""


class WarningSource(Protocol):
    """Knows the problems of a node that its site cannot see."""

    def warnings(self) -> list[str]:
        """Return the standing problems, as sentences for the operator."""


@frozen
class Urls:
    """How the members are reached, if they were started with etcd's flags."""

    client_scheme: str
    peer_scheme: str
    #: Whether the common name in a client's certificate names one of etcd's users.
    uses_common_names: bool = False
    #: The certificate that this node has created for its client ports, if any.
    self_signed: Certificate | None = None


@frozen(kw_only=True)
class SiteOptions:
    """The settings of an :class:`~hraftd.node.web.site.HttpSite`."""

    #: The origins of web pages that may read and write, such as
    #: ``http://localhost:3000``.
    allowed_origins: Sequence[str]
    #: The proxies whose ``X-Forwarded-For`` is trusted.
    trusted_proxies: Sequence[Network]
    #: How many clients may be connected; ``None`` for no limit. Up to three quarters of
    #: the clients may be watchers.
    max_connections: int | None
    #: Whether the metrics include the standard metrics of the process.
    measures_process: bool
    #: How the members are reached; ``None`` unless they were started with etcd's flags.
    urls: Urls | None
    #: The node's data directory; ``None`` if it keeps its data in memory.
    data_dir: Path | None
    #: Whether to bypass twisted.web, for speed, when a request reads or writes keys and
    #: uses no unusual HTTP features. The responses are the same either way.
    fast_path: bool = True


@frozen
class SiteContext:
    """The shared dependencies of the classes that serve one site's API."""

    gateway: Gateway
    server: RaftServer
    clock: IReactorTime
    #: Decides which requests from web pages are allowed.
    origin_checks: OriginChecks
    #: All clients that are watching keys or the cluster.
    watchers: Watchers
    #: Recent cluster events.
    timeline: Timeline
    #: Counts the requests.
    traffic: HttpMetrics
    #: Identifies users, and decides their rights.
    access: AccessControl
    peers: PeerStats
    members: Members
    node_warnings: WarningSource
    options: SiteOptions
    #: The warnings that requests have given rise to.
    _request_warnings: list[str] = field(factory=list, init=False)

    def status_warnings(self) -> list[str]:
        """Return the standing problems that ``/status`` reports as ``weaknesses``."""
        found = [*self.node_warnings.warnings(), *self._request_warnings]
        if self.file_users is not None and self.server.health.has_caught_up:
            found += self.file_users.second_check.warnings()
        return found

    def warn(self, warning: str) -> None:
        """Report a warning in the status until the node stops, and log it once."""
        if warning not in self._request_warnings:
            self._request_warnings.append(warning)
            _log.warn("{warning}", warning=warning)

    def connected_version(self, server_id: str) -> PeerVersion:
        """Return a member's version; ``UNKNOWN`` for a peer that is not connected."""
        is_me = server_id == self.server.server_id
        return CURRENT if is_me else self.peers.connected_version(server_id)

    @property
    def file_users(self) -> FileUsers | None:
        """The users of a secure cluster; ``None`` on any other cluster."""
        return self.access.file_users

    @property
    def requires_users(self) -> bool:
        """Whether the node identifies the user of every request."""
        permissions = self.access.permissions
        return permissions is not None and permissions.users.is_enforced


class EtcdRoutes(Protocol):
    """What a site needs of :class:`hraftd.node.etcd_api.api.EtcdAPI`."""

    @property
    def plain_routes(self) -> Mapping[bytes, Callable[..., PendingResponse]]:
        """The routes that can bypass twisted.web, by path."""

    def render(self, request: HttpRequest) -> None:
        """Serve a JSON request whose headers have already been checked."""

    def until_fresh(self, level: ReadLevel) -> Awaitable[None]:
        """Wait for a fresh state, for as long as etcd's clients expect."""

    def connect(self, channel: Channel) -> GrpcHandler:
        """Take over a channel that has received HTTP/2's preface."""

    def end_lock_waits(self) -> Deferred[None]:
        """End the waits for locks, and fire once their keys are deleted."""

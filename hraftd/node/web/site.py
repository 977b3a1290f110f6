"""
The protocol factory for one node's HTTP API.

:class:`HttpSite` creates and closes connections. The code that needs twisted.web and
Klein is imported on first use, because importing it would slow down the node's start.

Each connection uses a file descriptor. If clients could use up all descriptors, the
node could no longer open its own files, so the site limits the number of connections.
At the limit, a new connection replaces an idle connection. If no connection is idle,
the client is refused and can try another node.
"""

from __future__ import annotations

from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocolNegotiationFactory
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.web.http import HTTPFactory
from zope.interface import implementer

from hraftd.common.overload.time_slicer import TimeSlicer
from hraftd.node.gateway.timeline import Timeline
from hraftd.node.web.access.control import AccessControl
from hraftd.node.web.access.origin_checks import OriginChecks
from hraftd.node.web.connections.backpressure import OutputBudget
from hraftd.node.web.connections.channel import Channel, raw_error_response
from hraftd.node.web.fast_path.dispatch import FastPath
from hraftd.node.web.monitoring.http_metrics import HttpMetrics
from hraftd.node.web.watching.watchers import Watchers
from hraftd.security.closing import abort_connection
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import (
        Awaitable,
        Callable,
        Iterator,
        Mapping,
        Sequence,
    )

    from prometheus_client.metrics_core import Metric
    from twisted.internet.interfaces import IAddress, IReactorTime
    from twisted.web import http

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.gateway.reads import ReadLevel
    from hraftd.node.web.access.audit import AuditLog
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.protocols import GrpcHandler, Restriction
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import (
        EtcdRoutes,
        Members,
        PeerStats,
        SiteContext,
        SiteOptions,
        WarningSource,
    )
    from hraftd.node.web.monitoring.metrics import Metrics
    from hraftd.node.web.responses import PendingResponse
    from hraftd.node.web.root import Root
    from hraftd.node.web.routes.calls import CallAPI
    from hraftd.node.web.routes.keys import KeyAPI
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer

#: How many seconds a request may take to arrive, and a connection may stay idle.
#: Without a limit, clients that have vanished would hold their connections forever. It
#: must exceed the 60 seconds that most load balancers use, because a request sent while
#: the node is closing the connection is lost.
TIMEOUT = 75

#: The size limit for a request's head, not counting the key in its path.
HEADER_BYTES = 12 * 1024

#: How many seconds a client has to read its final responses when the node stops.
CLOSE_SECONDS = 0.5

#: Seconds between two checks of whether the clients of a stopping node have left.
_DRAIN_POLL_SECONDS = 0.01

#: How many connections the site scans to find an idle connection. Scanning all of them
#: would take too long when many clients connect at once.
_IDLE_SCAN_LIMIT = 64

#: The longest time slice for reading clients' requests. Reading has to keep up even
#: while the node applies large batches: a request that waits in its socket cannot be
#: dropped, and seems fresh when it is read at last. A longer slice would starve the
#: sockets instead.
_MAX_SLICE_SECONDS = 0.02

#: Seconds between two log lines about refused clients.
_LOG_SECONDS = 60.0


def _has_route(method: bytes, parts: Sequence[bytes | str]) -> bool:
    # The routes are slow to import, so a node starts to listen without them.
    from hraftd.node.web.root import has_route

    return has_route(method, parts)


@implementer(IProtocolNegotiationFactory)
class HttpSite(HTTPFactory):
    """Creates the connections of one node's HTTP API."""

    noisy = False
    _log = Logger()
    #: The response that the TLS layer sends to a client that connects without TLS.
    answer_to_plain = raw_error_response(
        ErrorCode.TLS_REQUIRED, "this port speaks TLS; use https://"
    )
    # twisted.web declares a wrapper here that can switch to HTTP/2.
    protocol: Any = Channel

    def __init__(
        self,
        gateway: Gateway,
        server: RaftServer,
        reactor: IReactorTime,
        etcd_api: Callable[[SiteContext], EtcdRoutes],
        *,
        options: SiteOptions,
        peers: PeerStats,
        members: Members,
        security: NodeSecurity | None,
        audit: AuditLog | None,
        warnings: WarningSource,
    ) -> None:
        """
        Serve the API of one node.

        :param reactor: provides the time and schedules timeouts.
        :param etcd_api: creates etcd's API, when a client first uses it.
        :param peers: the links to the other members, for the status and the metrics.
        :param members: sends requests to the other members.
        :param security: provides the users of a secure cluster; ``None`` if access is
            unrestricted. This does not enable TLS. TLS is a separate layer below this
            site, and that layer should send :attr:`answer_to_plain` to clients that
            connect without TLS.
        :param audit: logs each write and each refusal; ``None`` for no audit log.
        :param warnings: provides the standing problems that ``/status`` reports.
        :raises ValueError: if one of the allowed origins is invalid.
        """
        HTTPFactory.__init__(self, timeout=TIMEOUT, reactor=reactor)
        self._gateway = gateway
        self._server = server
        self._clock = reactor
        self._etcd_api = etcd_api
        self._options = options
        self._peers = peers
        self._members = members
        self._security = security
        self._audit = audit
        self._warnings = warnings
        self._origin_checks = OriginChecks(server, options.allowed_origins)
        self._access = AccessControl(
            gateway,
            server,
            reactor,
            security,
            _has_route,
            self._forget_logins,
            options.data_dir,
        )
        limits = gateway.limits
        self._watchers = Watchers(
            gateway.store,
            server,
            reactor,
            gateway.tuning,
            limits.max_idle_seconds,
            options.max_connections,
        )
        self._timeline = Timeline(server, reactor)
        self.traffic = HttpMetrics()

        # The connections read these attributes; see ChannelSite.
        self.seconds = reactor.seconds
        self.trusted_proxies = options.trusted_proxies
        self.is_audited = audit is not None
        self.idle_seconds = TIMEOUT
        # Percent-encoded, a key is up to three times as long.
        self.max_header_bytes = HEADER_BYTES + 3 * limits.max_key_bytes
        self.max_body_bytes = limits.max_body_bytes
        #: The memory of the requests that are still arriving, or waiting to be served.
        self.arriving_bytes = 0
        self.max_arriving_bytes = gateway.tuning.arriving_bytes
        #: The estimated memory of the open gRPC calls of trusted clients.
        self.stream_bytes = 0
        self.max_stream_bytes = gateway.tuning.stream_bytes
        self.write_queue = gateway.write_queue
        self.load_shedder = gateway.load_shedder
        self.time_slicer = TimeSlicer(reactor, _MAX_SLICE_SECONDS, self.load_shedder)
        self.output_budget = OutputBudget(reactor, gateway.store)

        #: All open connections, with the most recently scanned connections last.
        self.channels: dict[Channel, None] = {}
        self._refused = 0
        self._logged_at: float | None = None
        #: Deferreds to fire once all connections are closed; ``None`` until
        #: :meth:`disconnect` is called.
        self._closed: list[Deferred[None]] | None = None
        self._fast_path: FastPath | None = None
        if options.fast_path:
            is_recorded = audit is not None or security is not None
            self._fast_path = FastPath(
                self,
                gateway,
                server,
                self.traffic,
                reactor,
                self._origin_checks,
                self._access.permissions,
                self._record if is_recorded else None,
            )

        if security is not None:
            security.on_change(self._users_changed)
        else:
            gateway.accounts.listeners.append(self._accounts_changed)
            if gateway.accounts.exist:
                self._accounts_changed()

    def _accounts_changed(self) -> None:
        if self._access.permissions is None:
            self._adopt_etcd_users()
        self._users_changed()

    def _adopt_etcd_users(self) -> None:
        """Check every request from now on, because the cluster has etcd's users."""
        urls = self._options.urls
        by_name = urls is not None and urls.uses_common_names
        permissions = self._access.adopt_etcd_users(uses_common_names=by_name)
        if self._fast_path is not None:
            self._fast_path.adopt(permissions, self._record)
        store = self._gateway.store
        for channel in list(self.channels):
            if store.accounts is None and channel.restriction is None:
                # A peer has told this node, so authentication may have been enabled
                # long ago. Requests that are waiting for a leader were not checked.
                channel.transport.abortConnection()

    @cached_property
    def requestFactory(self) -> type[Request]:
        """The class that twisted.web instantiates for each request."""
        if self._audit is not None:
            return self._audit.request_class
        from hraftd.node.web.connections.request import Request

        return Request

    @cached_property
    def key_api(self) -> KeyAPI:
        """The handlers for ``/key`` and ``/txn``, shared by Klein and the fast path."""
        from hraftd.node.web.routes.keys import KeyAPI

        return KeyAPI(self._gateway, self._server, self._clock, self._access)

    @cached_property
    def call_api(self) -> CallAPI:
        """The ``/call`` and ``/query`` handlers, shared by Klein and the fast path."""
        from hraftd.node.web.routes.calls import CallAPI

        return CallAPI(self._gateway.application)

    @property
    def etcd_routes(self) -> Mapping[bytes, Callable[..., PendingResponse]]:
        """The routes of etcd's API that the fast path serves, by path."""
        return self.root.etcd.plain_routes

    def until_fresh(self, request: AnyRequest, level: ReadLevel) -> Awaitable[None]:
        """Wait for a fresh state, for as long as a request's client expects."""
        return self.root.until_fresh(request, level)

    @cached_property
    def root(self) -> Root:
        """The root resource, which serves the requests that twisted.web parses."""
        from hraftd.node.web.root import APIS, Root

        for api in APIS:
            self.traffic.register_routes(api.app.url_map.iter_rules())
        return Root(
            self._context, self.key_api, self.call_api, self.metrics, self._etcd_api
        )

    @cached_property
    def _context(self) -> SiteContext:
        from hraftd.node.web.context import SiteContext

        return SiteContext(
            gateway=self._gateway,
            server=self._server,
            clock=self._clock,
            origin_checks=self._origin_checks,
            access=self._access,
            watchers=self._watchers,
            timeline=self._timeline,
            traffic=self.traffic,
            peers=self._peers,
            members=self._members,
            node_warnings=self._warnings,
            options=self._options,
        )

    @cached_property
    def metrics(self) -> Metrics:
        """The metrics served at ``/metrics``."""
        from hraftd.node.web.monitoring.metrics import (
            Metrics,
            gauges,
            output_metrics,
            overload_metrics,
            traffic_metrics,
        )

        metrics = Metrics(self._context)
        if self._options.measures_process:
            metrics.add_process()
        metrics.add(
            lambda: traffic_metrics(
                self.traffic,
                len(self.channels),
                self._watchers,
                self._peers.unanswered_bytes(),
            )
        )
        metrics.add(lambda: output_metrics(self.output_budget))
        queues = self.write_queue, self.time_slicer, self.output_budget
        metrics.add(
            lambda: overload_metrics(
                sum(queue.waiting for queue in queues), self.load_shedder.shed
            )
        )
        if (urls := self._options.urls) is not None:
            metrics.add(self._etcd_metrics)
            if (own := urls.self_signed) is not None:
                metrics.add(
                    lambda: gauges(hraftd_certificate_expires_seconds=own.seconds_left)
                )
        if (file_users := self._access.file_users) is not None:
            metrics.add(file_users.metrics)
        if self._audit is not None:
            metrics.add(self._audit.metrics)
        if (security := self._security) is not None:
            metrics.add(
                lambda: gauges(
                    hraftd_certificate_expires_seconds=(
                        security.current.certificates.seconds_left
                    ),
                    hraftd_security_outdated=(
                        bool(security.load_error) or security.is_file_outdated
                    ),
                )
            )
        return metrics

    def _etcd_metrics(self) -> Iterator[Metric]:
        from hraftd.node.web.monitoring import etcd_metrics

        # This registers the gRPC methods, whose series must start at 0.
        _ = self.root.etcd
        server = self._server
        id_of = self._gateway.roster.id_of
        yield from etcd_metrics.server_metrics(server, self.traffic)
        yield from etcd_metrics.peer_metrics(server, id_of, self._peers)
        yield from etcd_metrics.grpc_metrics(self.traffic.grpc)

    def prepare(self) -> None:
        """Import and build everything that requests need, before any arrives."""
        _ = self.requestFactory, self.root

    def getResourceFor(self, request: http.Request) -> Root:
        return self.root

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return a new connection; ``None`` to refuse the client."""
        return self.new_channel(restriction=None)

    def new_channel(self, restriction: Restriction | None) -> Channel | None:
        """
        Return a new connection; ``None`` to refuse the client.

        :param restriction: limits the routes that the connection serves. The fast path
            does not check restrictions, so such a connection has no fast path.
        """
        if self._closed is not None or not self._admit_connection():
            return None
        fast_path = self._fast_path if restriction is None else None
        channel: Channel = self.protocol(self, fast_path, restriction)
        return channel

    def connect_grpc(self, channel: Channel) -> GrpcHandler:
        """Pass a connection that has received HTTP/2's preface to the gRPC server."""
        return self.root.etcd.connect(channel)

    def _admit_connection(self) -> bool:
        """
        Return whether a new client may connect.

        At the connection limit, try to make room by closing an idle connection.
        """
        limit = self._options.max_connections
        if limit is None or len(self.channels) < limit:
            return True
        scanned = list(islice(self.channels, _IDLE_SCAN_LIMIT))
        for channel in scanned:
            del self.channels[channel]
            self.channels[channel] = None
        idle = [channel for channel in scanned if channel.is_idle]
        if idle:
            longest = min(idle, key=lambda channel: channel.idle_since)
            abort_connection(longest.transport)
            return True
        self._refused += 1
        now = self.seconds()
        if self._logged_at is None or now - self._logged_at >= _LOG_SECONDS:
            self._logged_at = now
            self._log.warn(
                "all {count} client connections are in use; clients refused so far: "
                "{refused}",
                count=limit,
                refused=self._refused,
            )
        return False

    def has_write_backlog(self, channel: Channel) -> bool:
        """
        Return whether a gRPC client must wait for its writes before it sends more.

        A large burst then stays with the client, instead of exceeding the node's limit.
        """
        is_crowded = self.arriving_bytes > self.max_arriving_bytes // 2
        return is_crowded and self.write_queue.has_waiting(channel)

    def _users_changed(self) -> None:
        """Clear cached permissions and close streams that are no longer authorised."""
        self._forget_logins()
        permissions = self._access.permissions
        assert permissions is not None
        self._watchers.end_unauthorized(permissions.still_allows)
        if self._security is not None:
            for channel in list(self.channels):
                channel.interrupt(self._access.must_interrupt)

    def _forget_logins(self) -> None:
        if self._fast_path is not None:
            self._fast_path.forget_users()

    def end_lock_waits(self, seconds: float) -> Deferred[None]:
        """End the waits for etcd's locks, and give them time to delete their keys."""
        # Both objects are created on first use.
        if "root" not in vars(self) or "etcd" not in vars(self.root):
            return succeed(None)
        left = self.root.etcd.end_lock_waits()
        return left.addTimeout(seconds, self.reactor, lambda *_: None)

    async def drain(self, seconds: float) -> None:
        """
        Ask all clients to leave, and serve them meanwhile, for up to ``seconds``.

        Watches end at once, since their clients can resume them on any node.
        """
        began = self.seconds()
        while True:
            elapsed = self.seconds() - began
            # Peers and probes have ports of their own, which are still open.
            clients = [it for it in self.channels if it.restriction is None]
            for channel in clients:
                channel.drain(elapsed)
            # Watches end after the GOAWAY. Otherwise a client would start a new watch
            # on the same connection.
            self._watchers.stop()
            if elapsed >= seconds or all(it.is_drained for it in clients):
                return
            await deferLater(self._clock, _DRAIN_POLL_SECONDS)

    def disconnect(self) -> Deferred[None]:
        """
        Close all connections and refuse new ones. Call this after closing the port.

        Buffered responses are given up to half a second to be sent.

        :return: fires when all connections are closed.
        """
        gone: Deferred[None] = Deferred()
        if self._closed is None:
            self._closed = []
            self._watchers.stop()
            for channel in list(self.channels):
                channel.stop(CLOSE_SECONDS)
        self._closed.append(gone)
        self._notify_if_all_closed()
        return gone

    def channel_made(self, channel: Channel) -> None:
        self.channels[channel] = None

    def channel_lost(self, channel: Channel) -> None:
        self.channels.pop(channel, None)
        self._notify_if_all_closed()

    def _notify_if_all_closed(self) -> None:
        if self._closed is not None and not self.channels:
            closed, self._closed = self._closed, []
            for gone in closed:
                gone.callback(None)

    def startFactory(self) -> None:
        """Do nothing, to keep twisted.web from opening an access log."""

    def stopFactory(self) -> None:
        """Do nothing: there is no access log to close."""

    def log(self, request: http.Request | AnyRequest) -> None:
        self._count(cast("AnyRequest", request), request.code)

    def abandoned(self, request: AnyRequest) -> None:
        """Count a request whose client disconnected before the response."""
        self._count(request, None)

    def _count(self, request: AnyRequest, code: int | None) -> None:
        if request.complete_at is not None:
            seconds = self.seconds() - request.complete_at
            self.traffic.record(request.method, request.path, code, seconds)
        self._record(request, code)

    def _record(self, request: AnyRequest, code: int | None) -> None:
        """Report a finished request to the audit log; also log any access denial."""
        if self._audit is not None:
            self._audit.record(request, code)
        access = self._access
        if access.permissions is None:
            return
        if request.is_insecure and access.file_users is not None:
            missing = "a user" if request.isSecure() else "TLS"
            access.file_users.record_insecure(request.address, missing)
        elif code == 401 or (code == 403 and request.as_user is not None):
            access.permissions.record_refusal(request)

    def acceptableProtocols(self) -> list[bytes]:
        return [b"http/1.1"]

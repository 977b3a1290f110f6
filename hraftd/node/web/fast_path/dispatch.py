"""Dispatches fast-path requests to their routes, and caches responses to reads."""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Protocol

from twisted.python.failure import Failure

from hraftd.common.reactor_patches import write_directly
from hraftd.errors import Overloaded
from hraftd.node.gateway.pending import Pending
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.web.admission import is_shed, names_many_keys
from hraftd.node.web.connections.channel import BUFFER_BYTES, SLICE_SECONDS, Flow
from hraftd.node.web.fast_path.reading import (
    MAX_BLOCK_BYTES,
    MAX_LINE_BYTES,
    REQUEST_LINE,
    HeaderBlocks,
)
from hraftd.node.web.fast_path.request import Context, LightRequest, Route
from hraftd.node.web.parsing.target import segments
from hraftd.node.web.responses import PendingResponse, Refusal, failed, rendered

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.access.origin_checks import OriginChecks
    from hraftd.node.web.access.permissions import Permissions
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.monitoring.http_metrics import HttpMetrics, RouteStats
    from hraftd.node.web.responses import Dependency
    from hraftd.node.web.routes.calls import CallAPI
    from hraftd.node.web.routes.keys import KeyAPI
    from hraftd.server.raft_server import RaftServer

#: The maximum size of a cached request plus its response.
MAX_CACHED_BYTES = 4096

#: How many seconds one client's pipelined requests are served without a break. The rest
#: wait until other clients have had a time slice.
PIPELINE_SECONDS = 5 * SLICE_SECONDS


class RouteSource(Protocol):
    """A view of :class:`.site.HttpSite`, which builds routes on first use."""

    @property
    def key_api(self) -> KeyAPI: ...
    @property
    def call_api(self) -> CallAPI: ...
    @property
    def etcd_routes(self) -> Mapping[bytes, Callable[..., PendingResponse]]: ...
    def until_fresh(self, request: AnyRequest, level: ReadLevel) -> Awaitable[None]: ...


class FastPath:
    """Serves common requests on all of a site's connections, bypassing twisted.web."""

    def __init__(
        self,
        source: RouteSource,
        gateway: Gateway,
        server: RaftServer,
        traffic: HttpMetrics,
        clock: IReactorTime,
        origin_checks: OriginChecks,
        permissions: Permissions | None,
        record: Callable[[AnyRequest, int | None], object] | None,
    ) -> None:
        """
        Set up a fast path for keys, remote calls and etcd's API.

        :param source: provides the routes. They are not looked up until a request needs
            them, because that imports Klein or etcd's API.
        :param record: called with each finished request and its status.
        """
        self._source = source
        self._max_cached = gateway.tuning.cached_responses
        self._max_body_bytes = min(gateway.limits.max_body_bytes, BUFFER_BYTES)
        self._gateway = gateway
        self._server = server
        self._store = gateway.store
        self._load_shedder = gateway.load_shedder
        self._look_up = gateway.store.permanent_record
        self._traffic = traffic
        self._origin_checks = origin_checks
        self._permissions = permissions
        #: Whether this node must be up to date before it checks a request's user.
        self._needs_lease = False
        self._lease = gateway.freshness(Consistency(ReadLevel.LEASE))
        self._has_lease = self._lease.is_fresh
        self._blocks = HeaderBlocks(permissions)
        #: Maps the raw bytes of a read to its response, the response's dependency and
        #: the route's counter. It speeds up clients that read the same keys repeatedly,
        #: and is cleared when ``Date`` or the users change. Connections with a client
        #: certificate bypass it, because their bytes do not identify the user.
        self._cache: dict[bytes, tuple[bytes, Dependency, RouteStats]] = {}
        self._context = Context(
            clock.seconds, gateway.time_of_day, record, self._cache.clear
        )

    @cached_property
    def _routes(self) -> dict[bytes, Route]:
        """The routes, looked up by method and path prefix, e.g. ``GET /key/``."""
        apis: list[KeyAPI | CallAPI] = [self._source.key_api, self._source.call_api]
        routes = {}
        rules = [(api, rule) for api in apis for rule in api.app.url_map.iter_rules()]
        self._traffic.register_routes(rule for _, rule in rules)
        for api, rule in rules:
            path = rule.rule.partition("<")[0].encode("ascii")
            has_parameter = bool(rule.arguments)
            for name in set(rule.methods or ()) - {"HEAD"}:
                method = name.encode("ascii")
                routes[b"%b %b" % (method, path)] = Route(
                    method,
                    path,
                    path.strip(b"/"),
                    has_parameter,
                    self._max_body_bytes if name in ("POST", "PUT") else 0,
                    getattr(api, rule.endpoint),
                    self._traffic.tally(method, rule.rule.encode("ascii")),
                )
        return routes

    @cached_property
    def _etcd_route_table(self) -> dict[bytes, Route]:
        return {
            b"POST " + path: Route(
                b"POST",
                path,
                segments(path)[0],
                False,
                self._max_body_bytes,
                handler,
                self._traffic.tally(b"POST", path),
            )
            for path, handler in self._source.etcd_routes.items()
        }

    def adopt(
        self,
        permissions: Permissions,
        record: Callable[[AnyRequest, int | None], object],
    ) -> None:
        """Check and record all later requests, because the cluster now has users."""
        self._permissions = permissions
        self._context.record = record
        self._needs_lease = permissions.users.is_replicated
        self._blocks = HeaderBlocks(permissions)
        self._cache.clear()

    def forget_users(self) -> None:
        """Clear cached logins and responses; call this when the users change."""
        self._blocks.forget()
        self._cache.clear()

    def serve(self, channel: Channel, data: bytes, began: float) -> int:
        """
        Serve the requests at the start of the data that a connection has received.

        :param began: when the connection's time slice began, by the reactor's clock.
        :return: how many bytes were served. The rest start at the first request that
            the fast path cannot serve now: a request that is unusual, incomplete or
            refused, or that must wait for other connections or for the previous
            response.
        """
        context = self._context
        channel.used_at = began
        if began >= context.date_until:
            context.update_date(began)
        if self._cache and (cached := self._cache.get(data)) is not None:
            answer, (key, record, is_fresh), tally = cached
            if (
                self._look_up(key) is record
                and is_fresh()
                and (
                    not self._needs_lease
                    or is_fresh is self._has_lease
                    or self._has_lease()
                )
                and channel.certificate is None
            ):
                tally.answered_at_once += 1
                # It is small, and the output is not blocked, so nothing is queued.
                write_directly(channel.transport, answer)
                return len(data)
        is_flooded = began < self._load_shedder.flood_until
        if is_flooded and (size := self._refuse_if_shed(channel, data, began)):
            return size
        # Responses to requests that arrived together are sent together.
        answers = b""
        position = 0
        while position < len(data):
            request, end = self._read(channel, data, position, began)
            if request is None:
                break
            is_slow = not request.route.has_parameter and names_many_keys(request)
            if is_slow and not channel.site.time_slicer.has_time():
                channel.postpone(Flow.MANY_KEYS)
                break
            try:
                body = self._call_route(request)
            except Refusal:
                # Nothing has changed yet. twisted.web will hit the same refusal, and
                # has everything needed to respond to it and log it.
                break
            if is_slow:
                channel.site.time_slicer.done()
            if body is None:
                channel.wait_for(request)
                position = end
                break
            answer = request.finish(body)
            if request.head.is_last:
                channel.answered_last(answers + answer)
                return end
            if request.depends_on is not None:
                self._cache_response(data[position:end], answer, request)
            answers += answer
            position = end
            if len(answers) >= BUFFER_BYTES:
                channel.output.send(answers)
                answers = b""
            if position < len(data) and (
                channel.is_full or context.seconds() > began + PIPELINE_SECONDS
            ):
                break
        if answers:
            channel.output.send(answers)
        return position

    def _refuse_if_shed(self, channel: Channel, data: bytes, began: float) -> int:
        """
        Refuse the first request if admission control sheds it, and skip its body.

        :return: how many bytes were served, as for :meth:`serve`.
        """
        request, end = self._read(channel, data, 0, began, only_head=True)
        if request is None or not is_shed(request):
            return 0
        refusal = self._gateway.refusal(Overloaded())
        answer = request.finish(failed(request, Failure(refusal)))
        if request.head.is_last:
            channel.answered_last(answer)
        else:
            channel.output.send(answer)
            channel.skip(max(end - len(data), 0))
        return end

    def is_awaiting_body(self, channel: Channel, data: bytes) -> bool:
        """Return whether the data is a fast-path request whose body is incomplete."""
        _, end = self._read(channel, data, 0, channel.used_at)
        return end > len(data)

    def _read(
        self,
        channel: Channel,
        data: bytes,
        position: int,
        began: float,
        *,
        only_head: bool = False,
    ) -> tuple[LightRequest | None, int]:
        """
        Parse the request that starts at ``position`` in the data.

        :param only_head: whether the body may be incomplete, and of any length.
        :return: the request and the offset where it ends. The result is ``(None, end)``
            if the request's body is incomplete, and ``(None, 0)`` if the fast path does
            not recognise the request.
        """
        line = REQUEST_LINE.match(data, position, position + MAX_LINE_BYTES)
        if line is None:
            return None, 0
        beginning, parameter, query = line.groups()
        route = self._routes.get(beginning)
        start = line.end()
        if route is None and beginning.startswith(b"POST /v3/"):
            route = self._etcd_route_table.get(beginning)
        if route is None or route.has_parameter is not bool(parameter):
            return None, 0
        last = data.find(b"\r\n\r\n", start, start + MAX_BLOCK_BYTES)
        parsed = None if last < 0 else self._blocks[data[start : last + 2]]
        if parsed is None:
            return None, 0
        head, headers = parsed
        if head.cluster is not None and head.cluster != self._server.cluster_id:
            return None, 0
        length = head.length
        if length > route.max_length and not only_head:
            return None, 0
        end = last + 4 + length
        if end > len(data) and not only_head:
            return None, end
        body = data[last + 4 : end]
        return LightRequest(
            self._context,
            channel,
            route,
            began,
            parameter,
            query,
            query or b"",
            body,
            head,
            headers,
            head.user,
        ), end

    def _call_route(self, request: LightRequest) -> bytes | None:
        """
        Call a request's route, and return the response body if it is ready.

        A return value of ``None`` means that the response will be sent later.

        :raises Refusal: if the request is not allowed, or is malformed.
        """
        route = request.route
        arguments = (request.parameter.decode(),) if route.has_parameter else ()
        try:
            if request.head.is_from_page:
                self._origin_checks.check(request)
            if self._permissions is not None:
                parts = route.first_part, *arguments
                self._permissions.check_found(request, parts)
                if self._needs_lease and not self._has_lease():
                    later = Pending.run(self._call_when_fresh(request, arguments))
                    return request.wait(PendingResponse(later, rendered))
            body = route.handler(request, *arguments)
        except Refusal:
            raise
        except Exception:
            return failed(request, Failure())
        if isinstance(body, bytes):
            return body
        if not isinstance(body, PendingResponse):
            body = PendingResponse(Pending.of(body), rendered)
        return request.wait(body)

    async def _call_when_fresh(
        self, request: LightRequest, arguments: tuple[str, ...]
    ) -> bytes:
        """Apply every acknowledged change to the users, and then call the route."""
        accounts = self._store.accounts
        until_fresh = partial(self._source.until_fresh, request)
        await until_fresh(ReadLevel.LEASE)
        request.waited_for = self._lease
        if self._store.accounts is not accounts:
            assert self._permissions is not None
            # Authentication may have been enabled, so that a password now matters.
            await self._permissions.users.prepare(request, until_fresh)
            self._permissions.check(request)
        body = request.route.handler(request, *arguments)
        if isinstance(body, PendingResponse):
            return body.render(request, await body.pending)
        return body if isinstance(body, bytes) else await body

    def _cache_response(
        self, raw_request: bytes, answer: bytes, request: LightRequest
    ) -> None:
        """
        Cache the response to a read, if it is small.

        Never cache the response to a request that was allowed despite lacking TLS or a
        user, because such requests need to be logged. Nor cache a response to a web
        page, because the origin checks depend on the connection and the membership.
        """
        if (
            request.code == 200
            and request.depends_on is not None
            and not (request.is_insecure or request.head.is_from_page)
            and request.channel.certificate is None
            and len(raw_request) + len(answer) <= MAX_CACHED_BYTES
        ):
            if len(self._cache) >= self._max_cached:
                self._cache.clear()
            self._cache[raw_request] = answer, request.depends_on, request.route.tally

"""
The root resource, which serves the requests that twisted.web parses.

:class:`Root` passes each request to the class in :mod:`hraftd.node.web.routes` that has
a route for its path. A node imports this module shortly after it starts listening.
"""

from __future__ import annotations

import re
from functools import cached_property, partial
from typing import TYPE_CHECKING, cast

from twisted.internet.defer import succeed
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET

from hraftd.common.causes import Cause
from hraftd.node.gateway.backups.streaming import Backups
from hraftd.node.gateway.pending import Pending
from hraftd.node.gateway.readiness import Readiness
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.web.access.cluster_check import check_cluster
from hraftd.node.web.access.user_changes import UserChanges
from hraftd.node.web.monitoring.probe_paths import RAW_PROBE_PATHS
from hraftd.node.web.parsing.headers import (
    FORM_BYTES,
    check_body_headers,
    check_host,
    check_no_form,
    no_preconditions,
    parse_idempotency_key,
    parse_since,
    preconditions,
)
from hraftd.node.web.parsing.target import (
    ELSEWHERE,
    RESTORE,
    bump_index,
    is_set,
    key_in_path,
    on_follower,
    parse_ttl,
    query,
    segments,
)
from hraftd.node.web.responses import Refusal, failed, refused, send
from hraftd.node.web.routes.backups import NO_BACKUP_ALONE, BackupAPI, Upload
from hraftd.node.web.routes.calls import CallAPI
from hraftd.node.web.routes.cluster import ClusterAPI
from hraftd.node.web.routes.history import HistoryAPI
from hraftd.node.web.routes.keys import KeyAPI
from hraftd.node.web.routes.operations import OperationsAPI
from hraftd.node.web.routes.page import PageAPI
from hraftd.node.web.routes.users import UsersAPI
from hraftd.node.web.routes.watch import WatchAPI
from hraftd.node.web.watching.cluster_events import ClusterEvents
from hraftd.node.web.watching.heartbeats import Heartbeats
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid, unavailable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Sequence
    from typing import Any

    from klein.resource import KleinResource
    from twisted.python.failure import Failure

    from hraftd.node.web.access.permissions import Permissions
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import EtcdRoutes, SiteContext
    from hraftd.node.web.monitoring.metrics import Metrics

#: All classes with routes.
APIS = (
    KeyAPI,
    CallAPI,
    WatchAPI,
    HistoryAPI,
    ClusterAPI,
    UsersAPI,
    OperationsAPI,
    BackupAPI,
    PageAPI,
)

_AUTHORITY = re.compile(rb"https?://[^/?]*", re.IGNORECASE)

#: The header in which some of etcd's clients send their token.
_ETCD_TOKEN = b"Grpc-Metadata-Token"

#: The paths of etcd's API outside ``/v3/``.
_ETCD_PATHS = {b"/version", b"/health", *RAW_PROBE_PATHS}

#: ``/readyz`` responds in etcd's format only if it has one of etcd's parameters.
_ETCD_READYZ = re.compile(rb"/readyz\?(.*&)?(verbose|exclude)([=&]|$)")


def has_route(method: bytes, parts: Sequence[bytes | str]) -> bool:
    """Return whether a route serves a method and a path, split by :func:`.segments`."""
    path = "/".join(each if isinstance(each, str) else each.decode() for each in parts)
    verb = method.decode("latin-1")
    return any(api.app.url_map.bind("").test(f"/{path}", verb) for api in APIS)


class Root(Resource):
    """Routes each request by its raw path, without normalising it."""

    isLeaf = True

    def __init__(
        self,
        context: SiteContext,
        keys: KeyAPI,
        calls: CallAPI,
        metrics: Metrics,
        etcd_api: Callable[[SiteContext], EtcdRoutes],
    ) -> None:
        """Set up all of a node's routes; ``metrics`` is served at ``/metrics``."""
        Resource.__init__(self)
        self._context = context
        self._etcd_api = etcd_api
        gateway = context.gateway
        server = context.server
        clock = context.clock
        self._freshness = {it: gateway.freshness(Consistency(it)) for it in ReadLevel}
        backups = Backups(gateway, server, clock, lambda: context.requires_users)
        users = UserChanges(context)
        self._backups = BackupAPI(backups, users, gateway.read_level, self._admit_early)
        #: Resources, keyed by the first segment of the path.
        self._resources: dict[bytes, KleinResource] = {}
        for api in (
            keys,
            calls,
            WatchAPI(
                gateway,
                server,
                Heartbeats(context.watchers, server, context.clock),
                context.access,
            ),
            HistoryAPI(context),
            ClusterAPI(context),
            UsersAPI(users, gateway),
            OperationsAPI(Readiness(server, gateway, clock), metrics),
            self._backups,
            PageAPI(ClusterEvents(context)),
        ):
            resource = api.app.resource()
            for rule in api.app.url_map.iter_rules():
                self._resources[rule.rule.split("/")[1].encode("ascii")] = resource
        self._cluster = self._resources[b"status"]

    @cached_property
    def etcd(self) -> EtcdRoutes:
        """The etcd API, created on first use because most nodes never need it."""
        return self._etcd_api(self._context)

    def render(self, request: Request) -> int:
        """Dispatch a request to the class that has the routes for its path."""
        try:
            self._check_headers(request)
        except Refusal as refusal:
            return _refuse(request, refusal)
        permissions = self._context.access.permissions
        if permissions is None or not permissions.users.is_replicated or request.upload:
            return self._dispatch(request)
        return self._dispatch_after(request, self._prepare(request, permissions))

    def _dispatch_after(
        self,
        request: Request,
        wait: Coroutine[Any, Any, None],
        *,
        is_check: bool = False,
    ) -> int:
        """Dispatch a request after a wait, which may be the last check of its user."""

        def proceed(failure: Failure | None) -> None:
            request.release_body()
            if failure is None:
                self._dispatch(request, is_allowed=is_check)
            else:
                send(request, failed(request, failure))

        # Otherwise anonymous clients could fill the memory of a node without a leader.
        request.hold_body()
        preparing = Pending.run(wait)
        request.notifyFinish().addErrback(lambda _: preparing.cancel())
        preparing.listen(proceed)
        return NOT_DONE_YET

    def until_fresh(self, request: AnyRequest, level: ReadLevel) -> Awaitable[None]:
        """Wait for a fresh state, for as long as a request's client expects."""
        if request.path.startswith(b"/v3/"):
            return self.etcd.until_fresh(level)
        freshness = self._freshness[level]
        return succeed(None) if freshness.is_fresh() else freshness.wait()

    async def _prepare(self, request: Request, permissions: Permissions) -> None:
        try:
            await permissions.users.prepare(request, partial(self.until_fresh, request))
        except Refusal as refusal:
            if refusal.status != 503 or request.path != b"/backup":
                raise
            message = refusal.message + NO_BACKUP_ALONE
            raise unavailable(
                refusal.code, message, Cause.USERS_NEED_LEADER
            ) from refusal

    async def _admit_early(self, request: Request) -> None:
        """Check a request's user, without waiting for the end of its body."""
        if (permissions := self._context.access.permissions) is not None:
            await Pending.run(self._prepare(request, permissions)).as_deferred()
            if (second_check := self._context.access.check(request)) is not None:
                await Pending.run(second_check()).as_deferred()

    def _dispatch(self, request: Request, *, is_allowed: bool = False) -> int:
        try:
            permissions = self._context.access.permissions
            second_check = None
            try:
                # If an upload's check has to wait, the upload makes that check itself.
                if permissions is not None and not (
                    is_allowed or (request.upload and permissions.users.is_replicated)
                ):
                    second_check = self._context.access.check(request)
            finally:
                # A client must not take another cluster's denial for its own cluster's.
                check_cluster(request, self._context)
            if second_check is not None and not request.upload:
                return self._dispatch_after(request, second_check(), is_check=True)
            check_body_headers(request)
            check_no_form(request, request.content.read(FORM_BYTES))
            request.content.seek(0)
            if self._context.origin_checks.preflight(request):
                send(request, b"")
                return NOT_DONE_YET
            request.postpath = segments(request.path)
        except Refusal as refusal:
            return _refuse(request, refusal)
        resource = self._resources.get(request.postpath[0])
        if resource is None or _ETCD_READYZ.match(request.uri):
            if request.path in _ETCD_PATHS or request.path.startswith(b"/v3/"):
                self.etcd.render(request)
                return NOT_DONE_YET
            # Any of the resources responds to an unknown path with a 404.
            resource = self._cluster
        return cast("int", resource.render(request))

    def check(self, request: Request, if_allowed: Callable[[], object] | None) -> bool:
        """
        Run the checks common to all routes, before a request's body has arrived.

        :param if_allowed: further checks, if any. They run only for a permitted user,
            because their result must not be revealed to anyone else.
        :return: false if the checks have to wait. A failure then ends the request
            later.
        :raises Refusal: if the request is malformed or not allowed.
        """
        self._check_headers(request)
        permissions = self._context.access.permissions
        try:
            is_checked = permissions is None or permissions.check_early(request)
        except Refusal as refusal:
            if not self._context.access.is_doubtful(request, refusal):
                raise
            is_checked = False
        check_body_headers(request)

        def check_admitted() -> None:
            check_cluster(request, self._context)
            if if_allowed is not None:
                if_allowed()

        if is_checked:
            check_admitted()
            return True

        async def admit() -> None:
            await self._admit_early(request)
            check_admitted()

        def refuse(failure: Failure | None) -> None:
            # Otherwise the request gets its answer from a later check.
            if failure and request.is_arriving:
                if request.upload is not None:
                    request.upload.give_up()
                request.end_early(failed(request, failure))

        admitting = Pending.run(admit())
        if admitting.outcome is not None:
            admitting.outcome.raiseException()
        admitting.listen(refuse)
        request.notifyFinish().addBoth(lambda _: admitting.cancel())
        return admitting.is_done

    def _check_headers(self, request: Request) -> None:
        request.uri = _canonical(request.uri)
        request.path = request.uri.partition(b"?")[0]
        if request.path.startswith(b"/v3/"):
            _adopt_etcd_token(request)
        if request.method != request.method.upper():
            raise invalid("the HTTP method must be uppercase")
        check_host(request)
        self._context.origin_checks.check(request)

    def check_early(self, request: Request, method: bytes, target: bytes) -> None:
        """
        Check a request's headers before the client sends the body.

        With ``Expect: 100-continue``, the client waits for the node's approval before
        it sends the body. Rejecting or redirecting a write at this point saves the
        upload. It also lets a client that reads the body from a pipe follow a redirect
        to the leader, since it has not consumed the data yet.

        :raises Refusal: if the request would be rejected or redirected.
        """
        request.method = method
        request.uri = target

        def approve() -> None:
            self._check_write(request)
            request.send_postponed_continue()

        if not self.check(request, approve):
            request.postpone_continue()

    def _check_write(self, request: Request) -> None:
        """Raise a refusal if a write's headers suffice to reject or redirect it."""
        known: tuple[str, ...] = ELSEWHERE
        match request.method, *segments(request.path):
            case b"PUT", b"key", segment:
                preconditions(
                    request, key_in_path(segment, self._context.gateway.limits)
                )
                known = (*ELSEWHERE, "ttl", "keep_ttl")
            case b"POST", b"key":
                no_preconditions(request)
                known = (*ELSEWHERE, "ttl")
            case b"POST", b"txn":
                no_preconditions(request)
            case b"POST", b"restore":
                no_preconditions(request)
                known = RESTORE
            case _:
                # No other route takes a large body.
                return
        parameters = query(request, known)
        parse_ttl(parameters)
        bump_index(parameters)
        is_set(parameters, "allow_other_cluster")
        if request.path != b"/restore":
            parse_since(request, parse_idempotency_key(request))
        self._context.gateway.check_write(on_follower(parameters))

    def upload(
        self, request: Request, method: bytes, target: bytes, is_long: bool
    ) -> Upload | None:
        """
        Return an :class:`Upload` for ``POST /restore``, otherwise ``None``.

        :raises Refusal: if the client may not send this body.
        """
        path = _canonical(target).partition(b"?")[0]
        if is_long and path == b"/v3/auth/authenticate":
            raise Refusal(ErrorCode.TOO_LARGE, "the user name or password is too long")
        is_restore = method == b"POST" and target.partition(b"?")[0] == b"/restore"
        if is_restore or (is_long and self._context.access.permissions is not None):
            # Check the request first: a restore starts before the body is complete, and
            # unauthenticated clients must not be able to fill memory.
            request.method = method
            request.uri = target
            self.check(request, if_allowed=None)
        return self._backups.upload(request) if is_restore else None


def _refuse(request: Request, refusal: Refusal) -> int:
    if request.upload is not None:
        request.upload.give_up()
    # Send the body instead of returning it: twisted.web logs a warning whenever a body
    # is returned for HEAD.
    send(request, refused(request, refusal))
    return NOT_DONE_YET


def _canonical(target: bytes) -> bytes:
    """Return a request's target in the one form that routes and checks know."""
    if target[:1] != b"/":
        # The absolute form that clients send to proxies. Servers must accept it too
        # (RFC 9112, 3.2.2).
        target = _AUTHORITY.sub(b"", target, 1)
    if target.startswith(b"/v3beta/"):
        return b"/v3/" + target.removeprefix(b"/v3beta/")
    return target


def _adopt_etcd_token(request: Request) -> None:
    """Move a token to ``Authorization``. As in etcd, the token takes precedence."""
    headers = request.requestHeaders
    if tokens := headers.getRawHeaders(_ETCD_TOKEN):
        headers.removeHeader(_ETCD_TOKEN)
        if any(tokens):
            headers.setRawHeaders(b"Authorization", tokens)

"""The paths of etcd's JSON API, and the checks that run before each request."""

from __future__ import annotations

from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Protocol

import msgspec
from twisted.internet.defer import CancelledError

from hraftd.common.etcd_version import cluster_version
from hraftd.common.parsing import ReadLevel
from hraftd.common.steps import run_in_steps
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.auth.changes import AccountChanges
from hraftd.node.etcd_api.auth.login import LoginService
from hraftd.node.etcd_api.auth.service import AuthService
from hraftd.node.etcd_api.backend import Backend
from hraftd.node.etcd_api.cluster import ClusterService
from hraftd.node.etcd_api.execution import level_of
from hraftd.node.etcd_api.keys import KeyService
from hraftd.node.etcd_api.leases import LeaseService
from hraftd.node.etcd_api.locks import LockService
from hraftd.node.etcd_api.members import MemberService
from hraftd.node.etcd_api.protocol import CALL_TYPES
from hraftd.node.etcd_api.rights import require_leases
from hraftd.node.etcd_api.unsupported import unsupported
from hraftd.node.etcd_api.watches import WatchService
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.requests import Fields, Range, Txn
from hraftd.node.web.monitoring.grpc_metrics import MethodStats
from hraftd.node.web.monitoring.probe_paths import PROBE_PATHS
from hraftd.node.web.responses import (
    PendingResponse,
    failed,
    json_answer,
    refused,
    rendered,
    send,
)
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.connections.protocols import GrpcHandler
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext

#: The last segment of each read-only path.
_READS = (
    "range",
    "timetolive",
    "leases",
    "list",
    "status",
    "authenticate",
    "watch",
    "alarm",
    "defragment",
    "hashkv",
    "compaction",
    "leader",
    "observe",
    "get",
)

#: The last segment of each path whose requests wait in the node's write queue. Renewals
#: go first, and grants have a stricter queue of their own (:mod:`.grants`).
_QUEUED = (
    "put",
    "deleterange",
    "txn",
    "revoke",
    "lock",
    "unlock",
    "campaign",
    "proclaim",
    "resign",
)


class GrpcServer(Protocol):
    """A view of :class:`hraftd.node.etcd_api.grpc.service.GrpcService`."""

    def connect(self, channel: Channel) -> GrpcHandler: ...


class EtcdAPI:
    """Serves ``/version``, the probes and ``/v3/...`` on one node."""

    def __init__(
        self,
        context: SiteContext,
        load_grpc: Callable[[EtcdAPI, SiteContext], GrpcServer],
        version: str,
    ) -> None:
        """
        Set up all of etcd's services.

        :param load_grpc: creates the gRPC server, when a client first uses it.
        :param version: the version of etcd to report.
        """
        self._context = context
        self._versions = {
            "etcdserver": version,
            "etcdcluster": cluster_version(version),
        }
        self._load_grpc = load_grpc
        self._server = context.server
        self._clock = context.clock
        self._write_queue = context.gateway.write_queue
        self.backend = backend = Backend(context)
        self.keys = KeyService(backend, context)
        self.leases = LeaseService(backend, context)
        self.locks = LockService(backend, self.keys, self.leases, context.clock)
        self.watches = WatchService(backend, context)
        self.cluster = ClusterService(backend, context, version)
        self.unsupported = partial(unsupported, context=context)
        self.until_fresh = backend.until_fresh
        changes = AccountChanges(backend, context)
        self._auth = AuthService(backend, context, changes)
        self.methods: Methods = {
            **LoginService(backend, context, changes).methods,
            **self._auth.methods,
            **self.keys.methods,
            **self.leases.methods,
            **self.locks.methods,
            **self.watches.methods,
            **self.cluster.methods,
            **MemberService(backend, context).methods,
        }
        paths = map("/v3/{}".format, self.methods)
        context.traffic.register_paths(["/version", "/health", *PROBE_PATHS, *paths])
        for path, kind in CALL_TYPES.items():
            context.traffic.grpc.methods[path] = MethodStats(kind)

    @property
    def plain_routes(self) -> dict[bytes, Callable[[AnyRequest], PendingResponse]]:
        """The key and lease routes by path. These can bypass twisted.web."""
        return {
            b"/v3/" + name.encode("ascii"): partial(self._begin, name)
            for name in self.methods
            if name.startswith(("kv/", "lease/"))
        }

    def withholds(self, name: str) -> bool:
        """Return whether only other kinds of node serve a method."""
        return name in self._auth.methods and not self._auth.is_offered

    def render(self, request: Request) -> None:
        """Serve a request whose headers have already been checked."""
        if request.path == b"/version":
            send(
                request, json_answer(request, 200, msgspec.json.encode(self._versions))
            )
            return
        if request.path == b"/health":
            answering = Pending.run(self.cluster.health(request)).as_deferred()
        elif not request.path.startswith(b"/v3/"):
            answering = Pending.run(self.cluster.probes.respond(request)).as_deferred()
        else:
            name = request.path.removeprefix(b"/v3/").decode("ascii", "replace")
            answering = Pending.run(self._answer(name, request)).as_deferred()
        answering.addErrback(_failed, request)
        # Stop working on the request if the client disconnects.
        request.notifyFinish().addErrback(lambda _: answering.cancel())
        answering.addCallback(
            lambda body: None if request.channel is None else send(request, body)
        )

    def connect(self, channel: Channel) -> GrpcHandler:
        """Take over a channel that has received HTTP/2's preface."""
        return self._grpc.connect(channel)

    @cached_property
    def _grpc(self) -> GrpcServer:
        return self._load_grpc(self, self._context)

    def end_lock_waits(self) -> Deferred[None]:
        """End the waits for locks, and fire once their keys are deleted."""
        return self.backend.waiters.stop()

    def _begin(self, name: str, request: AnyRequest) -> PendingResponse:
        return PendingResponse(Pending.run(self._answer(name, request)), rendered)

    async def _answer(self, name: str, request: AnyRequest) -> bytes:
        try:
            return await self._dispatch(name, request)
        except EtcdError as error:
            refusal = wire.etcd_refusal(error.status, str(error), grpc=error.grpc)
            return refused(request, refusal)
        except Refusal as refusal:
            return refused(request, refusal)

    async def _dispatch(self, name: str, request: AnyRequest) -> bytes:
        request.only_reads = only_reads(name)
        if (
            name not in self.methods
            or self.withholds(name)
            or request.method != b"POST"
        ):
            raise wire.etcd_refusal(501, self.unsupported(name))
        kind, _ = self.methods[name]
        decoding = wire.decode(request.body, kind, self.backend.limits.max_operations)
        size = len(request.body)
        if is_queued(name) and size > wire.LONG_BYTES:
            fields = await self._write_queue.admit_and_parse(request, decoding, size)
        else:
            if is_queued(name) and (wait := self._write_queue.admit(request, size)):
                await wait
            fields = await run_in_steps(decoding, self._clock.callLater)
        try:
            outcome = await self.call(name, request, fields)
        except Refusal as refusal:
            await self.backend.access.reconsider(request, refusal)
            outcome = await self.call(name, request, fields)
        if isinstance(outcome, bytes):
            return outcome
        text, revision = outcome
        body = wire.encode(self.backend.header(revision), text)
        # In etcd, renewals are a stream, so their messages are wrapped.
        form = b'{"result":%b}\n' if name.endswith("keepalive") else b"%b\n"
        return json_answer(request, 200, form % body)

    def call(
        self, name: str, request: AnyRequest, fields: Fields
    ) -> Awaitable[Answer | bytes]:
        """Serve a decoded request, from JSON or gRPC."""
        self.check_member(fields)
        if "lease/" in name:
            require_leases(request.as_user, is_write=not request.only_reads)
        return self.methods[name][1](request, fields)

    def check_member(self, fields: Fields) -> None:
        """Raise a ``Refusal`` if a request needs a membership that this node lacks."""
        if not (_may_be_stale(fields) and self._server.health.is_member):
            availability.require(self._server, Need.MEMBERSHIP)

    @property
    def is_member(self) -> bool:
        """Whether this node is a member, and has not learned of its removal."""
        return availability.refusal(self._server, Need.MEMBERSHIP) is None


@lru_cache(64)
def only_reads(name: str) -> bool:
    """Return whether the method with this path never changes anything."""
    return name.rpartition("/")[2] in _READS


@lru_cache(64)
def is_queued(name: str) -> bool:
    """Return whether the method with this path waits in the node's write queue."""
    return name.rpartition("/")[2] in _QUEUED


def _may_be_stale(fields: Fields) -> bool:
    """Return whether a request is accepted until the node's log shows its removal."""
    # A watch is refused later, after a pause; see :meth:`WatchService.admit`.
    if isinstance(fields, Range | Txn):
        return level_of(fields) is ReadLevel.LOCAL
    return isinstance(fields, wire.Authenticate | wire.Watch)


def _failed(failure: Failure, request: AnyRequest) -> bytes:
    return b"" if failure.check(CancelledError) else failed(request, failure)

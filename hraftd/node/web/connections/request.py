"""
Requests parsed by twisted.web, with limits on the size of their bodies.

A body is kept in memory up to a limit, and is never written to a file. A request that
is rejected because of its headers or its length gets its response before the body has
arrived. Errors are sent as JSON where twisted.web would send HTML.
"""

from __future__ import annotations

import re
from io import BytesIO
from typing import TYPE_CHECKING, Any, Protocol, cast

from twisted.web import server

from hraftd.node.web.base_request import BaseRequest
from hraftd.node.web.connections.channel import BUFFER_BYTES
from hraftd.node.web.responses import PHRASES, REVALIDATE, failed, refuse, refused, send
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.node.gateway.reads import Freshness
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.responses import Dependency
    from hraftd.security.users import User

#: The path of a gRPC method, such as ``/etcdserverpb.KV/Put``.
_GRPC_PATH = re.compile(rb"/\w+\.[\w.]+/\w+")

_UNIMPLEMENTED = b"12"
_NEEDS_HTTP_2 = (
    b"this gRPC call reached hraftd over HTTP/1.1, which a node prefers if TLS offers "
    b"both protocols; make the proxy offer only h2, or pass TCP through"
)


class BodyConsumer(Protocol):
    """A view of :class:`hraftd.node.web.routes.backups.Upload`."""

    def received(self, data: bytes) -> None: ...
    def ended(self) -> Deferred[bytes]: ...
    def give_up(self) -> None: ...


class EarlyChecks(Protocol):
    """What a request needs of :class:`.root.Root` before its body arrives."""

    def check_early(self, request: Request, method: bytes, target: bytes) -> None: ...
    def upload(
        self, request: Request, method: bytes, target: bytes, is_long: bool
    ) -> BodyConsumer | None: ...


class _SiteWithRoot(Protocol):
    """The member that ``ChannelSite`` cannot declare without importing this module."""

    @property
    def root(self) -> EarlyChecks: ...


class PlainRequest(server.Request):
    """
    A minimal request class that works with :mod:`hraftd.node.web.responses`.

    It can be used on its own by twisted.web sites other than a node's HTTP API.
    """

    # twisted.web declares no types for these.
    setHeader: Callable[[bytes, bytes], None]
    registerProducer: Callable[[object, bool], None]
    unregisterProducer: Callable[[], None]
    #: See :attr:`hraftd.node.web.responses.Reply.error_code`.
    error_code: ErrorCode | None = None

    def describe(self, code: int, kind: bytes | None, length: int) -> None:
        """See :meth:`hraftd.node.web.responses.Reply.describe`."""
        self.setResponseCode(code, PHRASES.get(code))
        self.setHeader(b"Server", b"hraftd")
        self.setHeader(b"Cache-Control", REVALIDATE)
        if kind is not None:
            self.setHeader(b"Content-Type", kind)
            self.setHeader(b"Content-Length", b"%d" % length)


class Request(BaseRequest, PlainRequest):
    """A request that enforces size limits while its body arrives."""

    #: The connection. Its site holds the limits, the counters and the root resource.
    channel: Channel
    content: BytesIO
    #: The user whose permissions apply, set by the site; ``None`` if unrestricted.
    as_user: User | None = None
    #: Only the fast path records this, to spare a read its second wait.
    waited_for: Freshness | None = None
    #: Whether the request is served despite lacking TLS or a user.
    is_insecure = False
    #: Set by the route if the request changes nothing, despite its method.
    only_reads = False
    #: Set by the write queue.
    is_admitted = False
    #: See :class:`~hraftd.node.web.any_request.AnyRequest`.
    may_continue: Callable[[User], bool] | None = None
    target: object = None
    answer_begins = b""
    #: Receives a body that should not be held in memory in full.
    upload: BodyConsumer | None = None
    #: Lets the fast path cache the response. twisted.web never caches responses.
    depends_on: Dependency | None = None
    #: The arguments passed to :meth:`record_outcome`.
    outcome: tuple[int, bool] | None = None
    #: The time at which the last byte of the request arrived.
    complete_at: float | None = None
    #: This request's share of the site's ``arriving_bytes``.
    _arriving = 0
    _body_refused = False
    _owes_continue = False

    def __init__(self, channel: Channel, *args: Any, **options: Any) -> None:
        # curl sends JSON with the Content-Type of a form.
        options["parsePOSTFormSubmission"] = False
        server.Request.__init__(self, channel, *args, **options)

    def gotLength(self, length: int | None) -> None:
        """Reject a body that is too long; ``length`` is ``None`` if it is unknown."""
        self.content = BytesIO()
        site = cast("_SiteWithRoot", self.channel.site)
        target = self.channel.target
        # twisted.web sets this only once the request is complete, and the format of an
        # early error depends on it.
        self.uri = target[1]
        if _GRPC_PATH.fullmatch(self.uri) and self._is_grpc():
            self._refuse_grpc()
            return
        try:
            if self.channel.restriction is not None:
                self.channel.restriction.check(self, *target)
            if self.requestHeaders.hasHeader(b"Expect"):
                site.root.check_early(self, *target)
            is_long = length is None or length > BUFFER_BYTES
            self.upload = site.root.upload(self, *target, is_long)
        except Refusal as refusal:
            self.end_early(refused(self, refusal))
            return
        if self.upload is None and length is not None and length > self._max_body_bytes:
            self._refuse_body()

    def postpone_continue(self) -> None:
        """Keep twisted.web from sending ``100 Continue`` after the headers."""
        expected = self.requestHeaders.getRawHeaders(b"Expect", [b""])[0]
        self._owes_continue = (
            expected.lower() == b"100-continue" and self.channel.is_http_1_1
        )
        self.requestHeaders.removeHeader(b"Expect")

    def send_postponed_continue(self) -> None:
        """Ask for the body after :meth:`postpone_continue`, if it is still needed."""
        if self._owes_continue and self.is_arriving:
            self.channel.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def handleContentChunk(self, data: bytes) -> None:
        """Buffer a chunk of the body, unless that would exceed a limit."""
        if self._body_refused:
            return
        site = self.channel.site
        if self.upload is not None:
            self.channel.restart_timeout(read=False)
            self.upload.received(data)
        elif self.content.tell() + len(data) > self._max_body_bytes:
            self._refuse_body()
        elif site.arriving_bytes + len(data) > site.max_arriving_bytes:
            refusal = unavailable(
                ErrorCode.OVERLOADED, "this node is receiving too much data; try again"
            )
            self.end_early(refused(self, refusal))
        else:
            self.content.write(data)
            self._arriving += len(data)
            site.arriving_bytes += len(data)

    def hold_body(self) -> None:
        """Count the complete body as still arriving, until :meth:`release_body`."""
        self._arriving = len(self.body)
        self.channel.site.arriving_bytes += self._arriving

    def release_body(self) -> None:
        """Stop counting the body against the node's limit for arriving data."""
        if self._arriving:
            self.channel.site.arriving_bytes -= self._arriving
            self._arriving = 0

    @property
    def _max_body_bytes(self) -> int:
        # Other methods need no large body, and may be open to anonymous clients.
        is_write = self.channel.target[0] in (b"POST", b"PUT")
        return self.channel.site.max_body_bytes if is_write else BUFFER_BYTES

    def _refuse_body(self) -> None:
        limit = self._max_body_bytes
        self.end_early(
            refuse(self, ErrorCode.TOO_LARGE, f"the body is larger than {limit} bytes")
        )

    def _is_grpc(self) -> bool:
        kinds = self.requestHeaders.getRawHeaders(b"Content-Type", [b""])
        return kinds[0].startswith(b"application/grpc")

    def _refuse_grpc(self) -> None:
        """Send a status that a gRPC client shows. A stream's body would never end."""
        self.describe(200, b"application/grpc", 0)
        self.setHeader(b"Grpc-Status", _UNIMPLEMENTED)
        self.setHeader(b"Grpc-Message", _NEEDS_HTTP_2)
        self.end_early(b"")

    def end_early(self, body: bytes) -> None:
        """Respond before the request body has arrived, then close the connection."""
        self._body_refused = True
        self.content = BytesIO()
        self.release_body()
        # Otherwise twisted.web would send "100 Continue".
        self.requestHeaders.removeHeader(b"Expect")
        # twisted.web needs both to write a response, but sets them only once the
        # request is complete.
        self.method = b"POST"
        self.clientproto = b"HTTP/1.1"
        self.responseHeaders.setRawHeaders(b"Connection", [b"close"])
        server.Request.write(self, body)
        self.channel.loseConnection()

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        self.complete_at = self.channel.site.seconds()
        self.release_body()
        if self._body_refused:
            # The response went out before the method and path were set, and the site
            # needs both to count the request.
            self.method = command
            self.path = path.partition(b"?")[0]
            server.Request.finish(self)
        else:
            server.Request.requestReceived(self, command, path, version)

    def finish(self) -> None:
        """End the response, and drop the data that Klein's cycle would keep."""
        server.Request.finish(self)
        self.depends_on = self.target = None

    def connectionLost(self, reason: Failure) -> None:
        """Stop any upload, and count the request as abandoned."""
        self.release_body()
        if self.upload is not None:
            self.upload.give_up()
        if self.complete_at is not None:
            self.channel.site.abandoned(self)
        elif self._body_refused:
            # The response was sent, but few clients finish sending a rejected body.
            self.complete_at = self.channel.site.seconds()
            self.method, target = self.channel.target
            self.path = target.partition(b"?")[0]
            self.channel.site.log(self)
        server.Request.connectionLost(self, reason)
        # These attributes refer back to this request, or hold its data.
        self.producer = self.upload = self.target = self.transport = None

    @property
    def is_arriving(self) -> bool:
        """Whether the body is incomplete, and was neither refused nor abandoned."""
        if self.complete_at is not None or self._body_refused:
            # twisted.web may have deleted the attribute ``channel`` by now.
            return False
        return self.channel is not None

    @property
    def body(self) -> bytes:
        return self.content.getvalue()

    @property
    def query(self) -> bytes:
        """The query string: everything after the question mark in the target."""
        query: bytes = self.uri.partition(b"?")[2]
        return query

    def record_target(self, target: object) -> None:
        """Tell the audit log which node, keys or transaction this request is for."""

    def process(self) -> None:
        if self.path == b"*":
            # twisted.web would respond to this path itself, and not in JSON.
            self.path = self.uri = b"/*"
        server.Request.process(self)

    def getRequestHostname(self) -> bytes:
        """Return a fixed host name, because a node has no virtual hosts."""
        return b"hraftd"

    def processingFailed(self, reason: Failure) -> Failure:
        """Respond with a 500 after an unexpected exception."""
        body = failed(self, reason)
        # A request has no channel once it has finished or lost its connection.
        if not self.finished and self.channel is not None:
            send(self, body)
        return reason

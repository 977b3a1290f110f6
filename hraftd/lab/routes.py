"""
The HTTP API behind the ``hraftd dev`` page.

===========================  ===========================================================
``GET /`` and ``/page/...``  the page and its files
``GET /save``                the page as one file, for saving a recording
``GET /events``              the session so far and new events, as server-sent events
``POST /process``            kills, pauses and starts a process
``POST /wires``              cuts, slows down and restores connections between nodes
``POST /disk``               makes a node's disk slow, hung or healthy
``POST /speed``              sets the slow-motion factor
``POST /tour``               records the tour's progress
``POST /nodes/ID/txn``       sends a write to one particular node
``POST /txn``                sends a write to the leader, or to any node
===========================  ===========================================================

Every path is prefixed with a secret, which :class:`Guard` checks. Other programs and
web pages therefore cannot reach any route unless they know the full URL.
"""

from __future__ import annotations

import json
from hmac import compare_digest
from inspect import signature
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.web.resource import Resource
from zope.interface import implementer

from hraftd.client.messages.request import Request as NodeRequest
from hraftd.client.messages.request import RequestKind
from hraftd.client.transport.connections import Connections, NotSent, ResponseLost
from hraftd.lab.laboratory import LabError, clock_offset
from hraftd.lab.outside_nodes import OutsideNodes
from hraftd.lab.session import Session
from hraftd.lab.stage_files import FILES, as_one_file
from hraftd.node.web.app import new_app
from hraftd.node.web.page_files import KINDS
from hraftd.node.web.responses import Refusal, answer, begin_events, raw_answer, refuse
from hraftd.node.web.routes.page import POLICY
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.responses import Reply
    from hraftd.lab.event_merger import Event
    from hraftd.lab.laboratory import Laboratory
    from hraftd.lab.plan import NodePlan
    from hraftd.security.access import Latest

#: Timeout in seconds for a request that is forwarded to a node.
_TIMEOUT = 15.0

#: The maximum size of a request body, in bytes.
_MAX_BODY_BYTES = 8 << 20

#: How many bytes of events are buffered for a browser that is not reading.
_MAX_BUFFER_BYTES = 4 << 20

#: Seconds between status events while the cluster is busy.
_BUSY_INTERVAL = 0.1

#: Seconds between status events while the nodes exchange only heartbeats.
_IDLE_INTERVAL = 0.2

#: A twisted.web request. Much of the API used here has no type annotations.
type Request = Any


class Guard(Resource):
    """Rejects cross-site requests, and requests whose path lacks the secret."""

    isLeaf = True

    def __init__(self, secret: str, port: int, routes: Routes) -> None:
        """
        Wrap the routes, so that every request is checked before it reaches them.

        :param port: the loopback port on which the server listens.
        """
        Resource.__init__(self)
        self._secret = secret.encode("ascii")
        self._hosts = {b"127.0.0.1:%d" % port, b"localhost:%d" % port}
        self._resource: Any = routes.app.resource()

    def render(self, request: Request) -> Any:
        """Check a request's origin and secret, and then pass it to the routes."""
        host = request.getHeader(b"host")
        origin = request.getHeader(b"origin")
        if host not in self._hosts or origin not in (None, b"http://" + host):
            return refuse(
                request,
                ErrorCode.ORIGIN_NOT_ALLOWED,
                "requests from other sites are not allowed",
            )
        secret, *request.postpath = request.postpath
        if not compare_digest(secret, self._secret):
            reason = (
                "missing or invalid access token; open the full URL that hraftd dev "
                "printed"
            )
            return refuse(request, ErrorCode.NOT_ALLOWED, reason)
        request.prepath.append(secret)
        for name, value in (
            (b"Content-Security-Policy", POLICY),
            (b"X-Content-Type-Options", b"nosniff"),
            # The page links to the nodes' own pages, which must not learn the secret.
            (b"Referrer-Policy", b"no-referrer"),
        ):
            request.setHeader(name, value)
        return self._resource.render(request)


@implementer(IPushProducer)
class _EventStream:
    """The event stream to one open browser page."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._is_paused = False
        self._buffer = b""
        request.registerProducer(self, True)

    def send(self, events: bytes) -> None:
        """Send events, or buffer them while the browser is not reading."""
        self._buffer += events
        if not self._is_paused:
            self.resumeProducing()
        elif len(self._buffer) > _MAX_BUFFER_BYTES:
            # The browser will reconnect and receive the whole session.
            self._request.transport.abortConnection()

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        buffered, self._buffer = self._buffer, b""
        self._request.write(buffered)

    def stopProducing(self) -> None:
        """Do nothing: ``request.notifyFinish()`` already reports a lost connection."""


class Routes:
    """The HTTP routes for the ``hraftd dev`` page."""

    app = new_app()

    def __init__(
        self, laboratory: Laboratory, reactor: IReactorTime, access: Latest | None
    ) -> None:
        """
        Create the routes that show and control a development cluster.

        :param access: the administrator's credentials, if the cluster is secure.
        """
        self._laboratory = laboratory
        self._reactor = reactor
        self._connections = Connections(reactor, access=access)
        self._outside_nodes = OutsideNodes(laboratory.nodes, self._connections)
        self._session = Session(clock_offset())
        self._streams: dict[_EventStream, None] = {}
        #: Whether the cluster has become ready. Until then there is nothing to show.
        self.is_ready = False
        #: Whether anything but heartbeats has happened since the last status event.
        self._is_busy = False
        self._status_sent_at = 0.0
        #: Events that have not been sent to the pages yet.
        self._unsent: list[Event] = []

    # The page.

    @app.route("/", methods=["GET"])
    def page(self, request: Request) -> bytes:
        html = FILES["stage.html"].read_bytes()
        return raw_answer(request, 200, KINDS[".html"], html)

    @app.route("/save", methods=["GET"])
    def save(self, request: Request) -> bytes:
        """Return the page as one HTML file, in which the browser embeds a recording."""
        return raw_answer(request, 200, KINDS[".html"], as_one_file(None).encode())

    @app.route("/page/<name>", methods=["GET"])
    def file(self, request: Request, name: str) -> bytes:
        if path := FILES.get(name):
            return raw_answer(request, 200, KINDS[path.suffix], path.read_bytes())
        raise Refusal(ErrorCode.PATH_NOT_FOUND, "there is no such file")

    @app.route("/events", methods=["GET"])
    def events(self, request: Request) -> Deferred[None]:
        """Stream the past events, followed by new events as they happen."""
        begin_events(request)
        stream = _EventStream(request)
        if self.is_ready:
            stream.send(self._session.replay())
        self._streams[stream] = None
        request.notifyFinish().addBoth(lambda _: self._streams.pop(stream))
        return Deferred()

    def mark_ready(self) -> None:
        """Mark the cluster as ready, and send the events so far to all open pages."""
        self.is_ready = True
        self._session.add(self._laboratory.status())
        self._broadcast(self._session.replay())

    def _broadcast(self, events: bytes) -> None:
        for stream in list(self._streams):
            stream.send(events)

    def poll(self) -> None:
        """Send new events to the open pages. Call this frequently."""
        new_events = self._laboratory.poll()
        now = self._reactor.seconds()
        self._unsent += new_events
        # Only heartbeats have an empty label.
        has_activity = any(event.get("words") != "" for event in new_events)
        self._is_busy |= has_activity
        interval = _BUSY_INTERVAL if self._is_busy else _IDLE_INTERVAL
        is_status_due = now - self._status_sent_at >= interval
        if not has_activity and not is_status_due:
            # Batch heartbeats, because every update costs the browser time.
            return
        events, self._unsent = self._unsent, []
        if is_status_due:
            self._status_sent_at = now
            self._is_busy = False
            if self.is_ready:
                events.append(self._laboratory.status())
            self._outside_nodes.poll()
        encoded = b"".join(map(self._session.add, events))
        # Until the cluster is ready, an SSE comment keeps the connection open.
        self._broadcast(encoded if self.is_ready else b": not yet\n\n")

    # Changes to the cluster.

    @app.route("/<any(process, wires, disk, speed, tour):what>", methods=["POST"])
    def change(self, request: Request, what: str) -> bytes:
        """Apply the cluster change described by the JSON request body."""
        if not self.is_ready:
            raise Refusal(ErrorCode.NOT_READY, "the cluster is not ready yet")
        change = getattr(self._laboratory, f"change_{what}")
        names = list(signature(change).parameters)
        try:
            arguments = json.loads(_read_body(request))
        except RecursionError, ValueError:
            arguments = None
        if not isinstance(arguments, dict) or set(arguments) != set(names):
            raise invalid(
                "the request body must be a JSON object with the fields "
                f"{', '.join(names)}"
            )
        try:
            change(**arguments)
        except LabError as error:
            raise Refusal(ErrorCode.INVALID_REQUEST, str(error), status=409) from error
        return answer(request, 200, {})

    # Writes, which are forwarded to the nodes.

    @app.route("/nodes/<name>/txn", methods=["POST"])
    async def write_at(self, request: Request, name: str) -> bytes:
        """
        Send a write to a specific node, even if it is a deposed leader.

        The user may be deliberately provoking a failed write. The node's response is
        therefore wrapped in a 200 response, so that the browser does not report an
        error.
        """
        try:
            node = self._laboratory.find_node(name)
        except LabError as error:
            raise Refusal(ErrorCode.MEMBER_NOT_FOUND, str(error)) from error
        reply = await self._forward(request, node)
        return answer(request, 200, {"status": reply.status, "answer": reply.content})

    @app.route("/txn", methods=["POST"])
    async def write(self, request: Request) -> bytes:
        """Send a write to the leader, or to any running node if there is none."""
        try:
            node = self._laboratory.best_node()
        except LabError as error:
            raise Refusal(ErrorCode.NOT_READY, str(error)) from error
        reply = await self._forward(request, node)
        return answer(request, reply.status, reply.content)

    async def _forward(self, request: Request, node: NodePlan) -> Reply:
        """Forward a write to a node, and return its response."""
        query = {"forward": "true"} if request.uri.endswith(b"?forward") else {}
        forwarded = NodeRequest(
            RequestKind.CHANGE, "POST", "/txn", query, body=_read_body(request)
        )
        try:
            return await self._connections.ask(node.http, forwarded, _TIMEOUT)
        except (NotSent, ResponseLost) as error:
            raise Refusal(
                ErrorCode.OUTCOME_UNKNOWN, f"{node.id}: {error}", status=502
            ) from error


def _read_body(request: Request) -> bytes:
    """Return a request's body, or refuse the request if the body is too large."""
    body: bytes = request.content.read(_MAX_BODY_BYTES + 1)
    if len(body) > _MAX_BODY_BYTES:
        raise Refusal(
            ErrorCode.TOO_LARGE,
            f"the request body must not exceed {_MAX_BODY_BYTES} bytes",
        )
    return body

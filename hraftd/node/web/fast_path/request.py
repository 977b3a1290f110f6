"""The fast path's request object, which also builds the bytes of the response."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from attrs import define
from twisted.python.failure import Failure
from twisted.web.http import RESPONSES, datetimeToString

from hraftd.node.web.base_request import BaseRequest
from hraftd.node.web.responses import PHRASES, REVALIDATE, failed

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.node.gateway.reads import Freshness
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.channel import Channel
    from hraftd.node.web.fast_path.reading import Head, Headers
    from hraftd.node.web.monitoring.http_metrics import RouteStats
    from hraftd.node.web.responses import Dependency, PendingResponse
    from hraftd.security.users import User
    from hraftd.server.requests.error_codes import ErrorCode

#: Seconds between checks of the wall clock. ``Date`` has a resolution of one second.
DATE_SECONDS = 0.1

_STATUS = {
    code: b"%d %b" % (code, text) for code, text in (RESPONSES | PHRASES).items()
}

_WITHOUT_BODY = b"Cache-Control: %b\r\n" % REVALIDATE
_WITH_BODY = _WITHOUT_BODY + b"Content-Type: %b\r\nContent-Length: %d\r\n"


class Route(msgspec.Struct, frozen=True):
    """A fast-path route: one Klein URL rule combined with one HTTP method."""

    method: bytes
    #: The path up to its parameter, and the path's first segment.
    path: bytes
    first_part: bytes
    has_parameter: bool
    #: The longest body that the fast path accepts, in bytes.
    max_length: int
    handler: Callable[..., bytes | PendingResponse | Deferred[bytes]]
    tally: RouteStats


@define(eq=False)
class Context:
    """State shared by all requests that one fast path serves."""

    #: Returns the current time on the reactor's clock.
    seconds: Callable[[], float]
    #: Returns the seconds since the Unix epoch.
    time_of_day: Callable[[], float]
    #: Called with each finished request and its status.
    record: Callable[[AnyRequest, int | None], object] | None
    on_new_date: Callable[[], object]
    #: The value of the ``Date`` header, and when it must next be checked.
    date: bytes = b""
    date_until: float = -1.0

    def update_date(self, now: float) -> None:
        self.date_until = now + DATE_SECONDS
        date = datetimeToString(self.time_of_day())
        if date != self.date:
            self.date = date
            self.on_new_date()


class LightRequest(BaseRequest, msgspec.Struct, eq=False):
    """The fast path's :class:`~hraftd.node.web.any_request.AnyRequest`."""

    context: Context
    channel: Channel
    route: Route
    #: When it arrived, by the reactor's clock.
    complete_at: float
    #: The parameter in its path, percent-encoded, and its query if it has one.
    parameter: bytes
    raw_query: bytes | None
    query: bytes
    body: bytes
    head: Head
    requestHeaders: Headers
    as_user: User | None
    is_insecure: bool = False
    #: For the audit log: the pairs or transaction, and the start of the response.
    target: object = None
    answer_begins: bytes = b""
    outcome: tuple[int, bool] | None = None
    only_reads: bool = False
    is_admitted: bool = False
    may_continue: Callable[[User], bool] | None = None
    error_code: ErrorCode | None = None
    #: Set by a route whose response may be cached.
    depends_on: Dependency | None = None
    #: A freshness that the state has reached since the request arrived.
    waited_for: Freshness | None = None
    #: The status and headers of the response.
    code: int = 200
    _headers: bytes = b""
    _has_sent_head: bool = False
    #: The pending result that the response is waiting for.
    _later: PendingResponse | None = None

    @property
    def method(self) -> bytes:
        return self.route.method

    @property
    def path(self) -> bytes:
        return self.route.path + self.parameter

    @property
    def uri(self) -> bytes:
        return self.path if self.raw_query is None else self.path + b"?" + self.query

    def setHeader(self, name: bytes, value: bytes) -> None:
        self._headers += b"%b: %b\r\n" % (name, value)

    def describe(self, code: int, kind: bytes | None, length: int) -> None:
        self.code = code
        self._headers += _WITHOUT_BODY if kind is None else _WITH_BODY % (kind, length)

    def write(self, data: bytes) -> None:
        """Send the next part of a large body, which :meth:`describe` has announced."""
        if not self._has_sent_head:
            self._has_sent_head = True
            self.context.update_date(self.context.seconds())
            status = _STATUS[self.code]
            data = self.head.response % (status, self.context.date, self._headers, data)
        self.output.send(data)

    def finish(self, body: bytes) -> bytes:
        """Record the request in the metrics, and return the response as bytes."""
        context = self.context
        now = context.seconds()
        if now >= context.date_until:
            context.update_date(now)
        self.route.tally.record(self.code, now - self.complete_at)
        if context.record is not None:
            self.answer_begins = body
            context.record(self, self.code)
        if self._has_sent_head:
            return body
        status = _STATUS[self.code]
        return self.head.response % (status, context.date, self._headers, body)

    # Deferred responses. The connection serves no other request in the meantime.

    def wait(self, later: PendingResponse) -> bytes | None:
        """
        Return the response body if it is ready.

        Otherwise return ``None``, and send the response once its result is available.
        """
        self._later = later
        pending = later.pending
        if pending.is_done:
            return self._render(pending.outcome)
        pending.listener = self._resolved
        return None

    def make_last(self) -> None:
        """Close the connection after the response, if that can still be announced."""
        if not self._has_sent_head:
            self.head = self.head.as_last()

    def _resolved(self, outcome: object) -> None:
        answer = self.finish(self._render(outcome))
        if self.head.is_last:
            self.channel.answered_last(answer)
        else:
            self.channel.answered(answer)

    def _render(self, outcome: Any) -> bytes:
        later, self._later = self._later, None
        assert later is not None
        if isinstance(outcome, Failure):
            return failed(self, outcome)
        try:
            return later.render(self, outcome)
        except Exception:
            return failed(self, Failure())

    def give_up(self) -> None:
        """Cancel the request, and record that its client has disconnected."""
        self.route.tally.record(None, 0.0)
        if self.context.record is not None:
            self.context.record(self, None)
        later, self._later = self._later, None
        if later is not None:
            later.pending.cancel()

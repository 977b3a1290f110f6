"""
HTTP responses, which are JSON even when something goes wrong.

Every response is ``application/json`` with a Content-Length, and ends with a newline so
that a shell prompt starts on its own line. Any code that a route calls can raise a
:exc:`~hraftd.server.requests.refusals.Refusal`. :func:`failed` turns it, and any other
error, into ``{"error": "a message", "code": "a_code"}``.

Caches between the client and the node must revalidate every time (:data:`REVALIDATE`).
Otherwise a cache would choose its own freshness lifetime (RFC 9111, 4.2.2), and a
linearizable read could return a stale value.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
from twisted.logger import Logger

from hraftd.common.tracebacks import clear_traceback
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure
    from twisted.web.http import Request

    from hraftd.node.gateway.pending import Pending
    from hraftd.raft.configuration import Server
    from hraftd.security.users import User

__all__ = [
    "PHRASES",
    "REVALIDATE",
    "KeysAndRanges",
    "PendingResponse",
    "Refusal",
    "Reply",
    "answer",
    "attach",
    "begin_events",
    "error_content",
    "failed",
    "json_answer",
    "named",
    "not_modified",
    "raw_answer",
    "refuse",
    "refused",
    "rendered",
    "send",
    "tag",
    "unbuffered",
]

_log = Logger()

#: Reason phrases for status codes that twisted.web does not know.
PHRASES = {
    421: b"Misdirected Request",
    422: b"Unprocessable Content",
    429: b"Too Many Requests",
}

#: The gRPC code for each HTTP status. etcd's clients check the message first and then
#: this code. Code 14 makes them try another node.
_GRPC_CODES = {400: 3, 401: 16, 403: 7, 404: 5, 412: 9, 413: 8, 429: 8, 501: 12}
_GRPC_CODES |= {421: 14, 503: 14, 504: 14}

#: etcd's clients recognize a lack of space by exactly this message.
_NO_SPACE = Refusal(
    ErrorCode.QUOTA_EXCEEDED, "etcdserver: mvcc: database space exceeded", status=429
)

#: Reusing one encoder is faster than calling msgspec.json.encode.
_encoder = msgspec.json.Encoder()

#: The Cache-Control header of responses. A cache may store them, but must revalidate
#: before each use. A key's ETag makes that cheap: the response is a 304 without a body.
REVALIDATE = b"no-cache"


#: A key, its record, and a function that returns whether this node's state is fresh
#: enough. A response built from them stays valid while the store holds that same record
#: and is fresh.
type Dependency = "tuple[str, bytes | None, Callable[[], bool]]"


class Reply(Protocol):
    """
    The interface through which a response's status and headers are set.

    It is implemented by twisted.web requests, and by the lighter requests of the fast
    path, which bypasses twisted.web.
    """

    #: The ``code`` in the response if it is an error, for the audit log.
    error_code: ErrorCode | None

    @property
    def method(self) -> bytes:
        """The request method."""

    @property
    def uri(self) -> bytes:
        """The request target, exactly as the client sent it."""

    @property
    def as_user(self) -> User | None:
        """The user whose access rights apply; ``None`` if access is unrestricted."""

    def isSecure(self) -> bool:
        """Return whether the request arrived over TLS."""

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Set a response header; call this at most once for each header name."""

    def describe(self, code: int, kind: bytes | None, length: int) -> None:
        """
        Set the status, and the headers that every complete response has.

        :param kind: the Content-Type of the body; ``None`` if there is no body.
        :param length: the length of the body, in bytes.
        """


class KeysAndRanges(msgspec.Struct, frozen=True):
    """The keys and ranges named in an etcd request, for the audit log."""

    keys: list[str]
    #: The start and exclusive end of each range; the end is ``None`` if unbounded.
    ranges: list[tuple[str, str | None]]


class UserAndRole(msgspec.Struct, frozen=True):
    """What a call that changes etcd's users names, for the audit log."""

    user: str | None
    role: str | None


class PendingResponse(msgspec.Struct, frozen=True):
    """A response that a route will complete once its read or write has finished."""

    pending: Pending[Any]
    #: Takes the request and the outcome, and returns the body as a route would.
    render: Callable[[Any, Any], bytes]

    def as_deferred(self, request: Reply) -> Deferred[bytes]:
        return self.pending.as_deferred().addCallback(partial(self.render, request))


def rendered(_: Reply, body: bytes) -> bytes:
    """
    Return ``body`` unchanged.

    Use this as the ``render`` function of a :class:`PendingResponse` whose outcome is
    already the response body.
    """
    return body


def answer(request: Reply, code: int, content: Mapping[str, object]) -> bytes:
    """Set the status and headers, and return a JSON body for the caller to write."""
    # One line, with a space after each comma and colon, as Python's json module writes
    # it. msgspec is much faster than that module.
    body = msgspec.json.format(_encoder.encode(content), indent=0)
    return json_answer(request, code, body + b"\n")


def json_answer(request: Reply, code: int, body: bytes) -> bytes:
    """Set the status and headers for a body that is already encoded as JSON."""
    request.describe(code, b"application/json", len(body))
    return body


def raw_answer(request: Reply, code: int, kind: bytes, body: bytes) -> bytes:
    """Set the status and headers for a body that is not JSON."""
    request.describe(code, kind, len(body))
    return body


def attach(request: Request, name: str, length: int) -> None:
    """Set the status and headers for the download of a file."""
    request.setResponseCode(200)
    request.setHeader(b"Server", b"hraftd")
    request.setHeader(b"Cache-Control", REVALIDATE)
    request.setHeader(b"Content-Type", b"application/octet-stream")
    # A proxy that speaks HTTP/1.0 could not otherwise tell a truncated response.
    request.setHeader(b"Content-Length", b"%d" % length)
    disposition = f'attachment; filename="{name}"'
    request.setHeader(b"Content-Disposition", disposition.encode("ascii"))


def begin_events(request: Reply) -> None:
    """Set the headers for a stream of server-sent events."""
    request.setHeader(b"Server", b"hraftd")
    request.setHeader(b"Content-Type", b"text/event-stream")
    unbuffered(request)
    if request.method == b"HEAD":
        # This matches the streamed GET.
        request.setHeader(b"Transfer-Encoding", b"chunked")


def unbuffered(request: Reply) -> None:
    """Keep caches from storing a stream, and nginx from buffering it."""
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Accel-Buffering", b"no")


def tag(request: Reply, index: int) -> None:
    """
    Set the ``ETag`` header to ``index``, the index of a key's last change.

    The number is enclosed in quotes.
    """
    request.setHeader(b"ETag", b'"%d"' % index)


def not_modified(request: Reply) -> bytes:
    """Respond with a 304, the only response that has no body."""
    request.describe(304, None, 0)
    return b""


def send(request: Request, body: bytes) -> None:
    """Write a body returned by :func:`answer`, and finish the request."""
    request.write(body)
    request.finish()


def error_content(refusal: Refusal) -> dict[str, object]:
    """Return the JSON object of an error, in a response or in an event."""
    content: dict[str, object] = {"error": refusal.message, "code": refusal.code.value}
    if refusal.leader is not None:
        content["leader"] = named(refusal.leader)
    if refusal.cause is not None:
        content["cause"] = refusal.cause.value
    return content | refusal.more


def etcd_error_content(refusal: Refusal) -> dict[str, object]:
    """Return the JSON object of an error in etcd's API, whose ``code`` is gRPC's."""
    # This message makes Patroni authenticate again.
    is_unauthenticated = refusal.status == 401
    message = (
        "etcdserver: invalid auth token" if is_unauthenticated else refusal.message
    )
    code = refusal.more.get("grpc") or _GRPC_CODES.get(refusal.status, 2)
    return {"error": message, "message": message, "code": code}


def refuse(request: Reply, code: ErrorCode, message: str, **more: Any) -> bytes:
    """
    Set the status and headers of an error response, and return its JSON body.

    :param more: additional fields for the body.
    """
    return refused(request, Refusal(code, message, **more))


def refused(request: Reply, refusal: Refusal) -> bytes:
    """Respond to a request that was refused, or whose outcome is unknown."""
    clear_traceback(refusal)
    if refusal.leader is not None and refusal.status == 307:
        scheme = b"https://" if request.isSecure() else b"http://"
        location = scheme + refusal.leader.http.encode("ascii") + request.uri
        request.setHeader(b"Location", location)
    if refusal.retry_after is not None:
        request.setHeader(b"Retry-After", b"%d" % refusal.retry_after)
    if request.uri.startswith((b"/v3/", b"/v3beta/")):
        if refusal.code in (ErrorCode.QUOTA_EXCEEDED, ErrorCode.DISK_FULL):
            refusal = _NO_SPACE
        # Scripts search for etcd's spelling, which has no spaces.
        body = _encoder.encode(etcd_error_content(refusal))
        return json_answer(request, refusal.status, body + b"\n")
    request.error_code = refusal.code
    return answer(request, refusal.status, error_content(refusal))


def failed(request: Reply, failure: Failure) -> bytes:
    """
    Send an error response for a request whose handling has failed.

    The details of an unexpected error go only to the log, not to the client.
    """
    if isinstance(failure.value, Refusal):
        return refused(request, failure.value)
    _log.failure(
        "cannot answer {method} {uri}",
        failure=failure,
        method=request.method.decode("ascii", "replace"),
        uri=request.uri.decode("ascii", "replace"),
    )
    return refuse(
        request,
        ErrorCode.INTERNAL_ERROR,
        "internal error; see this node's log for details",
    )


def named(server: Server) -> dict[str, str]:
    """Return a server's id and addresses as a JSON object for a response."""
    return {"id": server.id, "http": server.http, "raft": server.raft}


def in_milliseconds(seconds: float | None) -> int | None:
    """Convert a duration for a response's JSON."""
    return None if seconds is None else round(seconds * 1000)

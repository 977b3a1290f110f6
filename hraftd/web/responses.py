"""
Answers over HTTP: in JSON, also when something goes wrong.

Every answer is ``application/json`` with a Content-Length, and ends with a newline, so
that the prompt of a shell stands on a line of its own. Code below a route can raise a
:exc:`~hraftd.server.refusals.Refusal` anywhere. :func:`failed` answers it, and every
other error, with ``{"error": "a sentence"}``.

Caches between client and node have to ask this node each time (:data:`REVALIDATE`).
Otherwise a cache would choose itself how long it keeps an answer (RFC 9111, 4.2.2), and
a linearizable read would return an old value.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

import msgspec
from twisted.logger import Logger

from hraftd.server.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure
    from twisted.web.http import Request

    from hraftd.gateway.pending import Pending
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
    "as_stream",
    "attach",
    "begin_events",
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

#: Phrases of status codes that twisted.web does not know.
PHRASES = {
    421: b"Misdirected Request",
    422: b"Unprocessable Content",
    429: b"Too Many Requests",
}

#: Made once, which is faster than msgspec.json.encode.
_encoder = msgspec.json.Encoder()

#: The Cache-Control of answers. A cache may keep them, but has to ask this node before
#: it uses one. The ETag of a key makes that cheap: the answer is a 304 without a body.
REVALIDATE = b"no-cache"


#: A key, its record, and what says whether this node's state is fresh enough. An answer
#: that was made of these is valid while the store has that same record and is fresh.
Dependency: TypeAlias = "tuple[str, bytes | None, Callable[[], bool]]"


class Reply(Protocol):
    """
    Takes status and headers of an answer.

    It is a request of twisted.web, or what the fast lane has in place of one.
    """

    @property
    def method(self) -> bytes:
        """Method of the request."""

    @property
    def uri(self) -> bytes:
        """Target of the request, as the client has written it."""

    @property
    def as_user(self) -> User | None:
        """Whose permissions the request has; ``None`` if it may do everything."""

    def isSecure(self) -> bool:
        """Return whether the request has come with TLS."""

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Set a header that the answer does not have yet."""

    def describe(self, code: int, kind: bytes | None, length: int) -> None:
        """
        Set the status, and the headers that every complete answer has.

        :param kind: the Content-Type of the body; ``None`` if there is no body.
        :param length: of the body, in bytes.
        """


class KeysAndRanges(msgspec.Struct, frozen=True):
    """What a request of etcd's API names, for the audit log."""

    keys: list[str]
    #: The first key of each range, and the first one after it; ``None`` for no end.
    ranges: list[tuple[str, str | None]]


class PendingResponse(msgspec.Struct, frozen=True):
    """What a route returns if its answer has to wait for the gateway."""

    pending: Pending[Any]
    #: Takes the request and the outcome, and returns the body as a route would.
    render: Callable[[Any, Any], bytes]

    def as_deferred(self, request: Reply) -> Deferred[bytes]:
        return self.pending.as_deferred().addCallback(partial(self.render, request))


def rendered(_: Reply, body: bytes) -> bytes:
    """Render a :class:`PendingResponse` whose outcome is the body itself."""
    return body


def answer(request: Reply, code: int, content: Mapping[str, object]) -> bytes:
    """Set status and headers, and return the body, which the caller has to write."""
    # On one line, with a space behind each comma and colon, as Python writes it. That
    # takes a fifth of the time of Python's own module: 2 ms for ten thousand results.
    body = msgspec.json.format(_encoder.encode(content), indent=0)
    return json_answer(request, code, body + b"\n")


def json_answer(request: Reply, code: int, body: bytes) -> bytes:
    """Like :func:`answer`, for a body that is JSON already, newline included."""
    request.describe(code, b"application/json", len(body))
    return body


def raw_answer(request: Reply, code: int, kind: bytes, body: bytes) -> bytes:
    """Like :func:`json_answer`, for a body of another Content-Type."""
    request.describe(code, kind, len(body))
    return body


def attach(request: Request, name: str) -> None:
    """Set status and headers for a download with this name, of unknown length."""
    request.setResponseCode(200)
    request.setHeader(b"Server", b"hraftd")
    request.setHeader(b"Cache-Control", REVALIDATE)
    request.setHeader(b"Content-Type", b"application/octet-stream")
    disposition = f'attachment; filename="{name}"'
    request.setHeader(b"Content-Disposition", disposition.encode("ascii"))


def begin_events(request: Reply) -> None:
    """Set the headers of a stream of server-sent events."""
    request.setHeader(b"Server", b"hraftd")
    request.setHeader(b"Content-Type", b"text/event-stream")
    unbuffered(request)
    if request.method == b"HEAD":
        as_stream(request)


def unbuffered(request: Reply) -> None:
    """Keep caches from storing a stream, and nginx from buffering it."""
    request.setHeader(b"Cache-Control", b"no-store")
    request.setHeader(b"X-Accel-Buffering", b"no")


def as_stream(request: Reply) -> None:
    """Set the header that twisted.web gives a stream, for an answer to ``HEAD``."""
    request.setHeader(b"Transfer-Encoding", b"chunked")


def tag(request: Reply, index: int) -> None:
    """Set the ETag to the index of the last change, in quotes."""
    request.setHeader(b"ETag", b'"%d"' % index)


def not_modified(request: Reply) -> bytes:
    """Answer that the client's copy is valid, as the only answer without a body."""
    request.describe(304, None, 0)
    return b""


def send(request: Request, body: bytes) -> None:
    """Write the body that :func:`answer` has returned, and finish the request."""
    request.write(body)
    request.finish()


def refuse(request: Reply, code: int, sentence: str, **more: object) -> bytes:
    """Answer with an error; like :func:`answer`."""
    return answer(request, code, {"error": sentence, **more})


def refused(request: Reply, refusal: Refusal) -> bytes:
    """Answer a request that was not carried out, or may not have been."""
    more = refusal.more
    if refusal.leader is not None:
        if refusal.code == 307:
            scheme = b"https://" if request.isSecure() else b"http://"
            location = scheme + refusal.leader.http.encode("ascii") + request.uri
            request.setHeader(b"Location", location)
        more = {"leader": named(refusal.leader), **more}
    if refusal.retry_after is not None:
        request.setHeader(b"Retry-After", b"%d" % refusal.retry_after)
    return refuse(request, refusal.code, refusal.sentence, **more)


def failed(request: Reply, failure: Failure) -> bytes:
    """
    Answer a request that has failed.

    The details of an error that nobody foresaw are only in the log.
    """
    if isinstance(failure.value, Refusal):
        return refused(request, failure.value)
    _log.failure(
        "cannot answer {method} {uri}",
        failure=failure,
        method=request.method.decode("ascii", "replace"),
        uri=request.uri.decode("ascii", "replace"),
    )
    return refuse(request, 500, "internal error; this node's log says more")


def named(server: Server) -> dict[str, str]:
    """Return a server's id and addresses for an answer."""
    return {"id": server.id, "http": server.http, "raft": server.raft}

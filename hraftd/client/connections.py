"""
The one HTTP client of hraftd: a request to a node, and what becomes of it.

It ends with a :class:`~hraftd.client.answers.Reply`, whatever the node says in it, or
with one of two errors. For a write the difference between them matters: after
:exc:`NotSent` the node has certainly not received the request, after :exc:`AnswerLost`
it may have.

Connections are kept and used again, except for requests that cannot be repeated: a node
may close an idle connection at the very moment when a request is sent on it, and then
nobody knows whether the request was received.

Programs use it through :class:`hraftd.client.Client`, a new node through
:mod:`hraftd.node.join_attempts`.
"""

from __future__ import annotations

from collections import Counter
from ssl import SSLError
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from attrs import frozen
from hyperlink import URL
from treq.client import HTTPClient
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.defer import TimeoutError as HandshakeTimeout
from twisted.internet.error import (
    ConnectionDone,
    ConnectionLost,
    ConnectionRefusedError,
    DNSLookupError,
    TimeoutError,
)
from twisted.python.failure import Failure
from twisted.web.client import (
    Agent,
    HTTPConnectionPool,
    ResponseFailed,
    ResponseNeverReceived,
)
from twisted.web.http import PotentialDataLoss
from twisted.web.iweb import IAgentEndpointFactory
from zope.interface import implementer

from hraftd.addresses import Host
from hraftd.client.answers import NotUnderstood, Reply
from hraftd.client.asking import RequestKind
from hraftd.client.bodies import AnswerBody, RequestBody
from hraftd.client.trust import SecretHeaders, advice, has_hung_up
from hraftd.clock import within

try:
    from twisted.web._newclient import ParseError
except ImportError:
    # Twisted has no public name for it. Without it, an answer that is not HTTP counts
    # as a lost answer, which is safe but says less.
    class ParseError(Exception):  # type: ignore[no-redef]
        pass


if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping

    from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
    from twisted.web.client import URI
    from twisted.web.http_headers import Headers
    from twisted.web.iweb import IAgent, IBodyProducer, IResponse

    from hraftd.client.asking import Ask
    from hraftd.security.access import Latest

_T = TypeVar("_T")

#: The longest answer that hraftd gives, backups apart: a transaction that reads 8 MiB
#: of values, with each byte of them written as an escape.
MAX_ANSWER_BYTES = 64 << 20

#: Timeout in seconds for opening a connection; a machine that is up takes milliseconds.
CONNECT_SECONDS = 2.0

#: The same for the handshake of TLS. It takes a node two milliseconds of work, so many
#: clients at once may have to wait.
HANDSHAKE_SECONDS = 5.0

#: How many idle connections to one node are kept, and for how many seconds. A node
#: closes an idle connection after 75 seconds.
KEPT = 32
KEPT_SECONDS = 30.0


class _NoReply(Exception):
    """
    A request without a usable answer. The text says why.

    :ivar is_late: whether the only reason is the timeout.
    :ivar is_no_node: whether no node serves clients at this address, as far as one can
        see: nothing listens there, or not for HTTP.
    :ivar is_untrusted: whether TLS has failed, as it will again.
    """

    is_late = False
    is_no_node = False
    is_untrusted = False


class NotSent(_NoReply):
    """The node has not received the request."""


class AnswerLost(_NoReply):
    """The node may have received the request; its answer is missing or unreadable."""


class Connections:
    """Sends requests to nodes, for one client."""

    def __init__(
        self,
        reactor: IReactorTime,
        agent: IAgent | None = None,
        max_answer_bytes: int = MAX_ANSWER_BYTES,
        access: Latest | None = None,
    ) -> None:
        """
        Start without connections.

        :param agent: makes all requests, if it is given; then the agent decides whether
            connections are kept.
        :param max_answer_bytes: a longer answer to :meth:`ask` is an error.
        :param access: for the nodes of a secure cluster. An agent that is given decides
            by itself whom it trusts.
        """
        self._access = access
        self._reactor: Any = reactor
        self._max_answer_bytes = max_answer_bytes
        self._pool: HTTPConnectionPool | None = None
        #: How often to go on to the next one of the nodes that share an address.
        self._turns: Counter[str] = Counter()
        if agent is None:
            self._pool = new_pool(reactor)
            self._kept = new_agent(reactor, self._pool, access, self._turns)
            self._fresh = new_agent(reactor, None, access, self._turns)
        else:
            self._kept = self._fresh = agent

    def close(self) -> Deferred[None]:
        """
        Close the idle connections.

        :return: fires when they are closed.
        """
        if self._pool is None:
            return succeed(None)
        closed: Deferred[Any] = self._pool.closeCachedConnections()
        return closed.addBoth(lambda _: None)

    def move_on(self, address: str) -> None:
        """
        Connect anew from now on: an address has not answered.

        A balancer may have forgotten the idle connections. If the address is a name for
        several nodes, the next one is asked.
        """
        self._turns[address] += 1
        self.close()

    def ask(
        self, address: str, ask: Ask, seconds: float, patience: float | None = None
    ) -> Deferred[Reply]:
        """
        Make one request, and read the whole answer.

        :param seconds: the timeout for both.
        :param patience: the timeout until the answer begins, if that is shorter.
        :return: fires with the answer, whatever its status; fails with :exc:`NotSent`
            or :exc:`AnswerLost`. Cancelling it closes the connection.
        """
        body = RequestBody(ask.body or b"") if ask.changes_something else None
        agent = self._fresh if ask.kind is RequestKind.CHANGE else self._kept

        async def whole() -> Reply:
            head: Awaitable[IResponse] = self._head(agent, address, ask, body)
            if patience is not None and patience < seconds:
                head = self._limited(head, patience, body)
            return await self._whole(await head)

        return self._limited(whole(), seconds, body)

    def open(
        self,
        address: str,
        ask: Ask,
        seconds: float | None,
        body: IBodyProducer | None = None,
    ) -> Deferred[IResponse]:
        """
        Make a request whose body, or whose answer, may be of any length.

        :param seconds: the timeout for the head of the answer; ``None`` for no limit.
        :return: fires with the response, whose body is still to be read; fails as
            :meth:`ask` does.
        """
        return self._limited(self._head(self._fresh, address, ask, body), seconds)

    def read(self, response: IResponse, seconds: float) -> Deferred[Reply]:
        """Read the body of a response that is an ordinary answer after all."""
        return self._limited(self._whole(response), seconds)

    def next_piece(self, body: AnswerBody, seconds: float) -> Deferred[bytes]:
        """Wait for a piece of a long answer."""
        return self._limited(body.next(), seconds)

    def _limited(
        self,
        work: Awaitable[_T],
        seconds: float | None,
        body: RequestBody | None = None,
    ) -> Deferred[_T]:
        """
        Wait for a part of a request, with a timeout, and with errors of this module.

        :param body: of a request that changes something. Other requests are never in
            doubt, so they need no :exc:`NotSent`.
        """

        async def meant() -> _T:
            try:
                return await work
            except Exception as error:
                _raise_meaning(error, body)

        def too_late() -> Failure:
            was_sent = body is None or body.was_begun
            kind = AnswerLost if was_sent else NotSent
            error = kind(f"no answer within {seconds:.3g} seconds")
            error.is_late = True
            return Failure(error)

        return within(self._reactor, seconds, Deferred.fromCoroutine(meant()), too_late)

    async def _whole(self, response: IResponse) -> Reply:
        body = AnswerBody()
        response.deliverBody(body)
        content = bytearray()
        try:
            while piece := await body.next():
                content += piece
                if len(content) > self._max_answer_bytes:
                    body.close()
                    raise NotUnderstood("the answer is too long")
        except PotentialDataLoss:
            # The answer does not say how long it is. Its content will show.
            pass
        return Reply.read(response.code, response.headers, content)

    async def _head(
        self, agent: IAgent, address: str, ask: Ask, body: IBodyProducer | None
    ) -> IResponse:
        """Send a request, and wait for the head of the answer."""
        headers = SecretHeaders({name: [value] for name, value in ask.headers.items()})
        access = None if self._access is None else self._access()
        if access is not None and access.authorization is not None:
            headers.addRawHeader(b"Authorization", access.authorization)
        scheme = "http" if access is None else "https"
        node: Any = _Node(agent, f"{scheme}://{address}")
        return await HTTPClient(node).request(
            ask.method,
            ask.target,
            headers=headers,
            data=body,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._reactor,
        )


@frozen
class _Node:
    """
    The agent through which treq asks one node.

    It adds the node's address to a path, as treq refuses IPv6 addresses and names with
    an underscore. And it asks for no compression: a proxy that compresses an answer
    weakens its ``ETag``, which is the version of a key. It drops the cookies of load
    balancers, since treq's cookie jar cannot handle a request without a host.
    """

    agent: IAgent
    origin: str

    def request(
        self, method: bytes, path: bytes, headers: Headers, body: IBodyProducer | None
    ) -> Deferred[IResponse]:
        headers.removeHeader(b"Accept-Encoding")
        origin = self.origin
        if not origin.isascii():
            origin = URL.from_text(origin).to_uri().to_text()
        response = self.agent.request(method, origin.encode() + path, headers, body)
        return response.addCallback(_without_cookies)


def _without_cookies(response: IResponse) -> IResponse:
    for name in (b"Set-Cookie", b"Set-Cookie2"):
        response.headers.removeHeader(name)
    return response


def _raise_meaning(error: Exception, body: RequestBody | None) -> NoReturn:
    """Raise what an error means for the request with this body."""
    if isinstance(error, CancelledError | NotSent | AnswerLost):
        raise error
    cause = _cause(error)
    speaks_no_http = isinstance(cause, ParseError)
    not_received = body is not None and (not body.was_begun or speaks_no_http)
    meaning = (NotSent if not_received else AnswerLost)(why(error))
    if isinstance(cause, SSLError):
        meaning.is_no_node = has_hung_up(cause)
        meaning.is_untrusted = not meaning.is_no_node
    else:
        meaning.is_no_node = speaks_no_http or isinstance(
            cause, ConnectionRefusedError | DNSLookupError | ResponseNeverReceived
        )
    raise meaning from error


def _cause(error: BaseException) -> BaseException:
    """Return what is behind the error of an HTTP request."""
    if isinstance(error, ResponseFailed) and error.reasons:
        cause: BaseException = error.reasons[0].value
        # The connection may end at any time. It matters that it did before any answer.
        is_end = isinstance(cause, ConnectionDone | ConnectionLost)
        if not (is_end and isinstance(error, ResponseNeverReceived)):
            return cause
    return error


def why(error: BaseException) -> str:
    """Return in a few words what went wrong with a connection."""
    cause = _cause(error)
    match cause:
        case ConnectionRefusedError():
            return "connection refused"
        case DNSLookupError():
            return "this host name is not known"
        case TimeoutError() | HandshakeTimeout():
            return "no connection in time"
        case SSLError():
            return advice(cause)
        case NotUnderstood():
            return str(cause)
        case ParseError():
            said = cause.data[:40].decode("ascii", "backslashreplace")
            return f"a program other than hraftd listens there, and says {said!r}"
        case ResponseNeverReceived():
            return (
                "it has closed the connection without an answer, as the Raft port of a "
                "node does, or a server for HTTPS"
            )
        case ConnectionDone() | ConnectionLost():
            return "the connection was lost before the end of the answer"
        case _:
            return f"no answer: {str(cause) or type(cause).__name__}"


def new_agent(
    reactor: IReactorTime,
    pool: HTTPConnectionPool | None = None,
    access: Latest | None = None,
    turns: Mapping[str, int] | None = None,
) -> IAgent:
    """
    Return an agent for requests to nodes.

    :param pool: keeps its connections. Without one, each request has its own
        connection.
    :param access: for the nodes of a secure cluster.
    :param turns: for each ``host:port``, how many addresses of that host to skip.
    """
    endpoints = _Endpoints(reactor, access, {} if turns is None else turns)
    agent: IAgent = Agent.usingEndpointFactory(reactor, endpoints, pool)
    return agent


def new_pool(reactor: IReactorTime) -> HTTPConnectionPool:
    """Return a pool that keeps connections, and never repeats a request on its own."""
    pool: Any = HTTPConnectionPool(reactor, persistent=True)
    pool.maxPersistentPerHost = KEPT
    pool.cachedConnectionTimeout = KEPT_SECONDS
    pool.retryAutomatically = False
    assert isinstance(pool, HTTPConnectionPool)
    return pool


@implementer(IAgentEndpointFactory)
@frozen
class _Endpoints:
    """Makes the endpoint to which an agent connects for a URL."""

    reactor: IReactorTime
    access: Latest | None
    turns: Mapping[str, int]

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        host = uri.host.decode("ascii")
        endpoint: IStreamClientEndpoint
        turn = self.turns.get(f"{host}:{uri.port}", 0)
        endpoint = Host(self.reactor, host, uri.port, CONNECT_SECONDS, turn)
        if self.access is not None:
            from hraftd.security.access import SecureEndpoint

            endpoint = SecureEndpoint(
                self.access, endpoint, host, self.reactor, HANDSHAKE_SECONDS
            )
        return endpoint

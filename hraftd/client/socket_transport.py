"""
The transport for non-streaming requests; it runs in the caller's thread or event loop.

It takes a connection from the pool or opens a new one, sends a request, and reads the
whole response. It never retries; retries are left to :mod:`hraftd.client.retry`.
"""

from __future__ import annotations

from functools import partial
from ssl import SSLError
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionClosed
from twisted.python.failure import Failure

from hraftd.client.http1 import ResponseParser, encode_request
from hraftd.client.node_timer import NodeTimer
from hraftd.client.pool import ConnectionPool
from hraftd.client.responses import InvalidResponse, Reply
from hraftd.client.transport_errors import (
    DeadlinePassed,
    NoResponse,
    NotHttp,
    NotSent,
    ResponseLost,
    TruncatedResponse,
    classify,
)
from hraftd.clock import steady_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.attempt_timeout import AttemptTimeout
    from hraftd.client.connector import Connector
    from hraftd.client.http1 import Response
    from hraftd.client.request import Request
    from hraftd.client.sockets import Connection
    from hraftd.client.suspects import Peer
    from hraftd.client.waiters import Waiter
    from hraftd.security.access import Latest

#: What can go wrong once a request is under way. Any other error belongs to the caller:
#: its cancellation, or an exception from one of its signal handlers.
_FAILURES = (NoResponse, TruncatedResponse, InvalidResponse, SSLError, ConnectionClosed)

#: A wait that overruns by this many seconds was held up by the client itself.
_LATE_SECONDS = 0.1


class SocketTransport:
    """
    Sends requests over connections that are not tied to an event loop.

    :ivar pool: the pool of idle connections.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        connector: Connector,
        new_peer: Callable[[str], Peer],
        access: Latest | None,
        max_answer_bytes: int,
    ) -> None:
        """
        Initialize with no open connections.

        :param new_peer: returns the peer for a new connection to an address.
        :param access: the TLS settings and credentials for a secure cluster.
        """
        self._reactor = reactor
        self._seconds = steady_seconds(reactor)
        self._connector = connector
        self._new_peer = new_peer
        self._access = access
        self._max_answer_bytes = max_answer_bytes
        self.pool = ConnectionPool(reactor)

    async def exchange(
        self,
        address: str,
        request: Request,
        timeout: AttemptTimeout,
        waiter: Waiter,
    ) -> Reply:
        """See :meth:`hraftd.client.connections.Connections.exchange`."""
        began = self._seconds()
        host, request = request.at(address)
        connection = self.pool.take(address) if request.is_idempotent else None
        peer = self._new_peer(address) if connection is None else connection.peer
        try:
            if connection is None:
                opening = partial(self._open, host, peer, request, began, timeout)
                connection = await waiter.run_in_reactor(opening)
                connection.peer = peer
            response = await self._request(connection, request, began, timeout, waiter)
        except BaseException as error:
            if connection is not None:
                connection.close()
            if isinstance(error, NotSent | ResponseLost) and not error.is_own_delay:
                peer.record_failure()
            raise
        peer.record_response(response.status)
        if response.keep_alive and request.is_idempotent:
            self.pool.put(address, connection)
        else:
            connection.close()
        return Reply.read(response.status, response.headers, response.body)

    def _open(
        self,
        address: str,
        peer: Peer,
        request: Request,
        began: float,
        timeout: AttemptTimeout,
    ) -> Deferred[Connection]:
        """
        Open a connection for a request.

        :return: a Deferred that fails with ``NotSent`` or ``ResponseLost`` if the
            connection cannot be opened.
        """
        is_unsent = request.is_mutating

        def failed(failure: Failure) -> Failure:
            assert failure.value is not None
            return Failure(classify(failure.value, is_unsent=is_unsent))

        timer = NodeTimer(self._reactor, began)
        timer.start(timeout)
        connecting = self._connector.connect(address, peer, timer.record_step)
        opening = Deferred.fromCoroutine(connecting).addErrback(failed)
        return timer.guard(opening, partial(timeout.error, is_unsent=is_unsent))

    async def _request(
        self,
        connection: Connection,
        request: Request,
        began: float,
        timeout: AttemptTimeout,
        waiter: Waiter,
    ) -> Response:
        """
        Send a request and read its response.

        :param began: the time from which ``timeout`` is measured.
        """
        elapsed = self._seconds() - began
        if elapsed >= timeout.limit:
            timeout.restart(elapsed)
            raise timeout.error(is_unsent=request.is_mutating)
        parser = ResponseParser(self._max_answer_bytes)
        try:
            self._write(connection, request)
            timeout.restart(self._seconds() - began)
            while True:
                seconds = timeout.seconds
                try:
                    data = await connection.receive(waiter, began + seconds)
                except DeadlinePassed:
                    if self._seconds() - began > seconds + _LATE_SECONDS:
                        # An upload may have been waiting for the client.
                        connection.flush()
                    size = len(request.body or b"")
                    sent = size - connection.unsent_bytes
                    timeout.record_upload(connection.sent_at - began, sent, size)
                    if timeout.seconds > seconds:
                        continue
                    raise timeout.error(is_unsent=False) from None
                if (response := parser.feed(data)) is not None:
                    return response
                if parser.has_head:
                    timeout.record_download(self._seconds() - began, *parser.progress)
        except NotHttp as error:
            # A server for another protocol has not applied a write. But on a reused
            # connection these bytes may just be the tail of the previous response.
            is_unsent = request.is_mutating and not connection.is_reused
            raise classify(error, is_unsent=is_unsent) from None
        except _FAILURES as error:
            raise classify(error, is_unsent=False) from None

    def _write(self, connection: Connection, request: Request) -> None:
        """
        Begin to send a request.

        This is a separate, synchronous function so that the password is not kept in the
        local variables of a suspended coroutine.
        """
        authorization = None if self._access is None else self._access().authorization
        connection.write(encode_request(request, connection.host, authorization))
        connection.flush()

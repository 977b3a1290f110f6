"""The bodies of requests and responses."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.web.iweb import IBodyProducer
from zope.interface import implementer

from hraftd.client.transport.attempt_timeout import INSTANT_SEND_BYTES
from hraftd.client.transport.suspects import Peer

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IConsumer
    from twisted.python.failure import Failure

#: Bytes of a response that are buffered before the program reads them. An idle watch
#: takes two weeks to receive this much.
READ_AHEAD = 1 << 20


@implementer(IBodyProducer)
class RequestBody:
    """
    A request body that is written as fast as the connection accepts it.

    Twisted and treq have similar classes, but theirs are scheduled on the global
    reactor.

    :ivar was_begun: whether any byte of the request may have been sent. Twisted writes
        the request headers immediately before it starts producing the body, so while
        this is false, the node has certainly not received the request.
    """

    def __init__(self, body: bytes, on_progress: Callable[[int, int], None]) -> None:
        """
        Wrap a body.

        :param on_progress: called with the number of bytes written so far, and the
            size of the body.
        """
        self._body = body
        self._on_progress = on_progress
        self._written = 0
        self._consumer: IConsumer | None = None
        self._is_paused = False
        self._finished: Deferred[None] = Deferred(lambda _: self.stopProducing())
        self.length = len(body)
        self.was_begun = False

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        self.was_begun = True
        self._consumer = consumer
        self.resumeProducing()
        return self._finished

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        while (consumer := self._consumer) is not None and not self._is_paused:
            chunk = self._body[self._written : self._written + INSTANT_SEND_BYTES]
            self._written += len(chunk)
            consumer.write(chunk)
            self._on_progress(self._written, self.length)
            if self._written == self.length and self._consumer is not None:
                self._consumer = None
                self._finished.callback(None)

    def stopProducing(self) -> None:
        self._consumer = None


class ResponseBody(Protocol):
    """
    A response body, with backpressure if the program reads it slowly.

    :ivar peer: where the body comes from.
    """

    def __init__(self) -> None:
        self.peer = Peer()
        self._buffer = b""
        self._is_paused = False
        self._end: Failure | None = None
        self._waiting: Deferred[bytes] | None = None

    def next(self) -> Deferred[bytes]:
        """
        Wait for the next chunk. Cancelling the wait closes the connection.

        :return: fires with ``b""`` at the end; fails if the body is truncated.
        """
        waiting = self._waiting = Deferred(self.close)
        if self._is_paused:
            self._is_paused = False
            self._transport.resumeProducing()
        self._deliver()
        return waiting

    def close(self, _: object = None) -> None:
        """Close the connection, unless the response body has already ended."""
        self._waiting = None
        if self.transport is not None and self._end is None:
            self._transport.loseConnection()

    @property
    def _transport(self) -> Any:
        return self.transport

    def dataReceived(self, data: bytes) -> None:
        """Deliver a chunk, or buffer it until it is requested."""
        self._buffer += data
        self._deliver()
        if len(self._buffer) >= READ_AHEAD and not self._is_paused:
            self._is_paused = True
            self._transport.pauseProducing()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Record whether the response body ended normally or was truncated."""
        self._end = reason
        self._deliver()

    def _deliver(self) -> None:
        waiting = self._waiting
        if waiting is None or not (self._buffer or self._end):
            return
        self._waiting = None
        chunk, self._buffer = self._buffer, b""
        if chunk or self._end is None or _is_complete(self._end):
            waiting.callback(chunk)
        else:
            waiting.errback(self._end)


def _is_complete(end: Failure) -> bool:
    # Slow to import, but already loaded by the time that there is a response.
    from twisted.web.client import ResponseDone

    return end.check(ResponseDone) is not None

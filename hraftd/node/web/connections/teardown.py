"""
Closes a connection in stages, so that the client gets all of its last response.

A socket that is closed while input is unread, or that receives more input afterwards,
resets the connection and destroys whatever the client has not read yet. So the node
sends its output, closes only its own direction, and discards input until the client
closes too (RFC 9112, 9.6).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.security.closing import half_close

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.node.web.connections.backpressure import Output

#: How many seconds a client has to close, once all output has been sent.
LINGER = 30.0


class Teardown:
    """
    The last stages of one connection. Its protocol discards all input meanwhile.

    :ivar is_lingering: whether all output has been sent.
    :ivar has_client_finished: whether there is no more input to wait for.
    """

    def __init__(self, transport: Any, output: Output, clock: IReactorTime) -> None:
        self._transport = transport
        self._output = output
        self._clock = clock
        self.is_lingering = False
        self._is_flushed = self.has_client_finished = self._has_deadline = False
        self._timer: IDelayedCall | None = None

    def allow(self, seconds: float) -> None:
        """Abort the connection if the client reads nothing for this long."""
        if not (self._has_deadline or self.is_lingering):
            self._set_timer(seconds, self._check, seconds, self._output.unsent)

    def end_within(self, seconds: float) -> None:
        """End the connection after this long, even if the client is still reading."""
        self._has_deadline = True
        self._set_timer(seconds, self._end)

    def proceed(self) -> None:
        """Close the node's direction, if the transport has taken all output."""
        if self._is_flushed or not self._output.is_flushed:
            return
        self._is_flushed = True
        self._transport.unregisterProducer()
        if self.has_client_finished:
            self._transport.loseConnection()
        else:
            half_close(self._transport)

    def sent(self) -> None:
        """Start to linger, because the node's direction is closed."""
        self.is_lingering = True
        self._output.discard()
        if not self._has_deadline:
            self._set_timer(LINGER, self._end)

    def client_finished(self) -> None:
        """Close as soon as the output is sent, because no more input can arrive."""
        self.has_client_finished = True
        if self._is_flushed:
            self._transport.loseConnection()

    def cancel(self) -> None:
        """Stop the timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None

    def _set_timer(
        self, seconds: float, call: Callable[..., None], *arguments: object
    ) -> None:
        self.cancel()
        self._timer = self._clock.callLater(seconds, call, *arguments)

    def _check(self, seconds: float, unsent_before: int) -> None:
        if self._output.unsent in (0, unsent_before):
            self._transport.abortConnection()
        else:
            self.allow(seconds)

    def _end(self) -> None:
        if self.is_lingering:
            self._transport.loseConnection()
        else:
            self._transport.abortConnection()

"""
The timeout of one attempt at one node, which a progressing transfer extends.

A node is not charged for the client's own delays, such as a blocked event loop or a
lack of processor time. While an attempt depends on further steps of the client, it
therefore *checks in* at short intervals. A check-in that comes late reveals such a
delay, and the node's time is extended by as much. The caller's deadline never moves.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.python.failure import Failure

from hraftd.client.transport.transport_errors import timed_out
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.transport.transport_errors import NotSent, ResponseLost


#: Seconds between two check-ins.
CHECK_IN_SECONDS = 0.05

#: The most that a node is charged for the time between two check-ins, in seconds.
_LONGEST_GAP = 0.1

#: A request up to this size takes no noticeable time to send.
INSTANT_SEND_BYTES = 32 * 1024

#: How much of an upload may still be in the buffers of both machines, and of a proxy,
#: when the client has sent its last byte.
_BUFFERED_BYTES = 512 * 1024


class AttemptTimeout:
    """
    Decides how long an attempt may take. All times are seconds since it began.

    :ivar seconds: when the attempt times out, unless it makes progress. It only grows.
    :ivar limit: the most that ``seconds`` can grow to.
    :ivar own_delay: how much of the time so far the client has spent itself.
    """

    __slots__ = ("_checked_in", "_share", "_silence", "limit", "own_delay", "seconds")

    def __init__(self, silence: float, share: float, limit: float) -> None:
        """
        Create a timeout; each argument is at most the next one.

        :param silence: how long the node may take to begin its response, and to
            continue it.
        :param share: the timeout for the whole attempt, which leaves time for other
            nodes.
        :param limit: the same, for a transfer that is fast enough to end by then.
        """
        self.seconds = self._silence = silence
        self._share = share
        self.limit = limit
        self._checked_in = self.own_delay = 0.0

    def check_in(self, elapsed: float) -> None:
        """Record that the client is running, and make up for its delay, if any."""
        delay = elapsed - self._checked_in - _LONGEST_GAP
        self._checked_in = elapsed
        if delay > 0:
            self.own_delay += delay
            self.seconds = min(self.seconds + delay, self.limit)
            self._share = min(self._share + delay, self.limit)

    def record_request(self, elapsed: float) -> None:
        """Record that the client has begun to send the request."""
        self.check_in(elapsed)
        if self.own_delay:
            # The node was still charged a little for each of the client's late steps.
            self._extend(elapsed + self._silence, is_on_pace=False)

    def record_wait(self, elapsed: float) -> None:
        """Record the end of a wait without check-ins, which only the node could end."""
        # If it has ended after the timeout, the client was late in looking.
        self._checked_in = min(elapsed, self.seconds)

    def error(self, *, is_unsent: bool) -> NotSent | ResponseLost:
        """
        Return the error for an attempt that has timed out.

        :param is_unsent: whether the node has certainly not received the request.
        """
        seconds = max(self.seconds - self.own_delay, self._silence)
        return timed_out(seconds, is_unsent=is_unsent)

    def enforce[T](
        self,
        reactor: IReactorTime,
        elapsed: Callable[[], float],
        pending: Deferred[T],
        is_unsent: Callable[[], bool],
    ) -> Deferred[T]:
        """
        Wait for a Deferred while checking in; cancel it if the attempt times out.

        :param elapsed: returns the seconds since the attempt began.
        :param is_unsent: returns the argument for :meth:`error`.
        """
        scheduled = 0.0

        def next_check_in() -> float:
            nonlocal scheduled
            now = elapsed()
            self.check_in(now)
            scheduled += min(self.seconds - now, CHECK_IN_SECONDS)
            return scheduled

        def on_timeout() -> Failure:
            return Failure(self.error(is_unsent=is_unsent()))

        first = next_check_in()
        return with_timeout(reactor, first, pending, on_timeout, next_check_in)

    def record_upload(self, elapsed: float, sent: int, size: int) -> None:
        """Record that the network has accepted ``sent`` of ``size`` bytes."""
        if size > INSTANT_SEND_BYTES and sent > 0:
            draining = elapsed * min(1.0, _BUFFERED_BYTES / sent)
            is_on_pace = elapsed * size <= self.limit * sent
            self._extend(elapsed + draining + self._silence, is_on_pace=is_on_pace)

    def record_download(self, elapsed: float, received: int, size: int | None) -> None:
        """
        Record that the head of the response has arrived, and some of its body.

        :param size: the size of the body, if known.
        """
        is_on_pace = size is not None and elapsed * size <= self.limit * received
        self._extend(elapsed + self._silence, is_on_pace=is_on_pace)

    def _extend(self, seconds: float, *, is_on_pace: bool) -> None:
        longest = self.limit if is_on_pace else self._share
        self.seconds = max(self.seconds, min(seconds, longest))

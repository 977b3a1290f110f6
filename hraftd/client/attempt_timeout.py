"""The timeout of one attempt at one node, which a progressing transfer extends."""

from __future__ import annotations

from hraftd.client.transport_errors import NotSent, ResponseLost, timed_out

#: A request up to this size takes no noticeable time to send.
SMALL_BYTES = 32 * 1024

#: How much of an upload may still be in the buffers of both machines, and of a proxy,
#: when the client has sent its last byte.
_BUFFERED_BYTES = 512 * 1024


class AttemptTimeout:
    """
    Decides how long an attempt may take. All times are seconds since it began.

    The node's time starts again at each step of the client, so only ``limit`` includes
    the client's own delays; see :mod:`hraftd.client.node_timer`.

    :ivar seconds: when the attempt times out, unless it makes progress. It only grows.
    :ivar limit: as passed to the constructor.
    """

    __slots__ = ("_share", "_silence", "_started", "limit", "seconds")

    def __init__(self, silence: float, share: float, limit: float) -> None:
        """
        Create a timeout; each argument is at most the next one.

        :param silence: how long the node may take to begin its response, and to
            continue it.
        :param share: the node's time for the whole request and response, which leaves
            time for other nodes. A transfer that is fast enough may exceed it.
        :param limit: the caller's deadline, which nothing extends.
        """
        self.seconds = self._silence = silence
        self._share = share
        self._started = 0.0
        self.limit = limit

    def restart(self, elapsed: float) -> None:
        """Start the node's time, because the client has just sent it something."""
        self._started = elapsed
        self.seconds = max(self.seconds, min(elapsed + self._silence, self.limit))

    def error(self, *, is_unsent: bool) -> NotSent | ResponseLost:
        """
        Return the error for an attempt that has timed out.

        :param is_unsent: whether the node has certainly not received the request.
        """
        node_seconds = self.seconds - self._started
        error = timed_out(max(node_seconds, self._silence), is_unsent=is_unsent)
        error.is_own_delay = node_seconds < self._silence / 2
        return error

    def record_upload(self, elapsed: float, sent: int, size: int) -> None:
        """Record that the network has accepted ``sent`` of ``size`` bytes."""
        if size > SMALL_BYTES and sent > 0:
            draining = elapsed * min(1.0, _BUFFERED_BYTES / sent)
            is_on_pace = elapsed * size <= self.limit * sent
            self._extend(elapsed, draining + self._silence, is_on_pace=is_on_pace)

    def record_download(self, elapsed: float, received: int, size: int | None) -> None:
        """
        Record that the head of the response has arrived, and some of its body.

        :param size: the size of the body, if known.
        """
        is_on_pace = size is not None and elapsed * size <= self.limit * received
        self._extend(elapsed, self._silence, is_on_pace=is_on_pace)

    def _extend(self, elapsed: float, more: float, *, is_on_pace: bool) -> None:
        # Progress after the timeout means that the client was late in looking.
        self._share += max(0.0, elapsed - self.seconds)
        longest = self.limit
        if not is_on_pace:
            longest = min(longest, self._started + self._share)
        self.seconds = max(self.seconds, min(elapsed + more, longest))

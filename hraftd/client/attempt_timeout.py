"""The timeout of one attempt at one node, which a progressing transfer extends."""

from __future__ import annotations

#: A request up to this size takes no noticeable time to send.
SMALL_BYTES = 32 * 1024

#: How much of an upload may still be in the buffers of both machines, and of a proxy,
#: when the client has sent its last byte.
_BUFFERED_BYTES = 512 * 1024


class AttemptTimeout:
    """
    Decides how long an attempt may take. All times are seconds since it began.

    :ivar seconds: when the attempt times out, unless it makes progress. It only grows.
    :ivar share: as passed to the constructor.
    """

    __slots__ = ("_limit", "_silence", "seconds", "share")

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
        self.share = share
        self._limit = limit

    def restart(self, elapsed: float) -> None:
        """Give the node its time again, because the client itself caused a delay."""
        self._extend(elapsed + self._silence, is_on_pace=False)

    def record_upload(self, elapsed: float, sent: int, size: int) -> None:
        """Record that the network has accepted ``sent`` of ``size`` bytes."""
        if size > SMALL_BYTES and sent > 0:
            draining = elapsed * min(1.0, _BUFFERED_BYTES / sent)
            is_on_pace = elapsed * size <= self._limit * sent
            self._extend(elapsed + draining + self._silence, is_on_pace=is_on_pace)

    def record_download(self, elapsed: float, received: int, size: int | None) -> None:
        """
        Record that the head of the response has arrived, and some of its body.

        :param size: the size of the body, if known.
        """
        is_on_pace = size is not None and elapsed * size <= self._limit * received
        self._extend(elapsed + self._silence, is_on_pace=is_on_pace)

    def _extend(self, seconds: float, *, is_on_pace: bool) -> None:
        longest = self._limit if is_on_pace else self.share
        self.seconds = max(self.seconds, min(seconds, longest))

"""
A stream of lease renewals. It makes one request at a time, for all that wait.

Go's client repeats a renewal twice a second until it is answered. Equal messages that
wait are therefore served once, though each gets a response, in order. They never join a
request that is in flight, because its TTL may have begun before they were sent.

Repeats that are still in the socket cannot be merged, and renewing costs far more than
reading. So the next request waits while messages are pouring in.
"""

from __future__ import annotations

from itertools import islice, takewhile
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.calls import Call
from hraftd.node.etcd_api.grpc.status import TOO_MANY_REQUESTS
from hraftd.node.etcd_api.grpc.streams import PREFIX_BYTES
from hraftd.node.etcd_api.leases import ttl_of

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hraftd.node.etcd_api.grpc.calls import GrpcRequest

#: How many of a stream's messages may await their responses.
MAX_RENEWALS = 200_000

#: Roughly how many bytes of memory a waiting renewal takes.
_RENEWAL_BYTES = 256

#: A request renews this share of the waiting leases, within these bounds. A small one
#: ends before the client repeats it, but a slow disk or network needs large ones.
_SHARE = 0.25
_MIN_LEASES = 300
_MAX_LEASES = 1000

#: Messages are pouring in if so many arrive between two polls. They delay a request for
#: a limited time, not a number of polls, because a busy node polls far less often.
_BURST_MESSAGES = 50
_POLL_SECONDS = 0.002
_MAX_DELAY_SECONDS = 0.05


class _Renewal(msgspec.Struct, gc=False):
    """What the waiting messages for one lease share."""

    arrived_at: float
    response: bytes = b""


class RenewalCall(Call, kw_only=True):
    """Serves ``LeaseKeepAlive``."""

    is_unary = False
    is_endless = True
    messages_at_once = 512
    _is_half_closed: bool = False
    #: The renewals that have not been submitted, by framed message, oldest first.
    _waiting: dict[bytes, _Renewal] = {}
    #: An item for each message that has had no response, oldest first.
    _unanswered: list[_Renewal] = []
    #: How many of those items :meth:`_count` has yet to see, and their messages' size.
    _uncounted: int = 0
    _uncounted_bytes: int = 0
    #: How many messages have been counted since the last poll or request began.
    _arrivals: int = 0
    _poll_timer: IDelayedCall | None = None

    @property
    def is_answered(self) -> bool:
        # A client that renews just once opens a stream before it sends its message.
        return self._has_sent_headers and not self._unanswered

    def data_received(self, data: bytes, is_last: bool) -> None:
        # A backlog shrinks only if its messages cost next to nothing.
        is_whole = int.from_bytes(data[:PREFIX_BYTES]) == len(data) - PREFIX_BYTES
        if is_whole and not (is_last or self._received or self.is_over):
            self._add(data)
        else:
            super().data_received(data, is_last)

    def message_received(self, message: bytes) -> None:
        self._add(len(message).to_bytes(PREFIX_BYTES) + message)

    def _add(self, framed: bytes) -> None:
        if (renewal := self._waiting.get(framed)) is None:
            renewal = self._waiting[framed] = _Renewal(self.site.seconds())
            self._uncounted_bytes += len(framed)
        self._unanswered.append(renewal)
        self._uncounted += 1
        if self._uncounted >= _BURST_MESSAGES or not (
            self._pending or self._poll_timer
        ):
            self._count(0)
            self._proceed()

    def _count(self, size: int) -> None:
        """Apply the limits to the uncounted messages, and to ``size`` more bytes."""
        count, self._uncounted = self._uncounted, 0
        size = size + self._uncounted_bytes
        self._uncounted_bytes = 0
        self._arrivals += count
        self.hold(size + count * _RENEWAL_BYTES)
        if len(self._unanswered) > MAX_RENEWALS:
            self.finish(TOO_MANY_REQUESTS)

    def half_closed(self) -> None:
        self._is_half_closed = True
        self._proceed()

    def _answered(self, request: GrpcRequest, outcome: bytes | Failure | None) -> None:
        super()._answered(request, outcome)
        self._proceed()

    def _proceed(self, end: float = inf) -> None:
        """Start the next request or end the call, unless a request is in flight."""
        if self._pending or self._poll_timer or self.is_over:
            return
        arrivals, self._arrivals = self._arrivals, 0
        if arrivals >= _BURST_MESSAGES and (now := self.site.seconds()) < end:
            end = min(end, now + _MAX_DELAY_SECONDS)
            call_later = self.site.reactor.callLater
            self._poll_timer = call_later(_POLL_SECONDS, self._poll, end)
        elif self._waiting:
            super().message_received(b"")
        elif self._is_half_closed:
            self.finish()

    def _poll(self, end: float) -> None:
        self._poll_timer = None
        self._proceed(end)

    def ended(self) -> None:
        if self._poll_timer is not None:
            self._poll_timer.cancel()
        super().ended()

    async def answer(self, request: GrpcRequest) -> None:
        """Renew the leases that have waited longest, and send the responses."""
        api = self.api
        count = min(max(int(len(self._waiting) * _SHARE), _MIN_LEASES), _MAX_LEASES)
        oldest = [*islice(self._waiting, count)]
        renewals = [*map(self._waiting.pop, oldest)]
        request.complete_at = renewals[0].arrived_at
        # A renewal that arrives during this wait needs a later check of its user.
        await self.admit(request)
        leases = [messages.lease_in(it[PREFIX_BYTES:]) for it in oldest]
        outcomes = await api.leases.renew(request, leases)
        self._count(-sum(map(len, oldest)))
        header = messages.encode_header(api.backend.header(api.backend.revision))
        try:
            for lease, renewal in zip(leases, renewals, strict=True):
                ttl = ttl_of(request, outcomes[lease])
                renewal.response = header + messages.encode_renewal(lease, ttl)
        finally:
            # The messages before a refused one still get their responses.
            self._send_responses()

    def _send_responses(self) -> None:
        ready = [*takewhile(bool, map(attrgetter("response"), self._unanswered))]
        del self._unanswered[: len(ready)]
        self._count(-len(ready) * _RENEWAL_BYTES)
        for response in ready:
            self.send(response)

"""
Streams key changes to one client.

A :class:`Watcher` is one request, whose response lasts as long as the client stays
connected. It stores only its position in the :class:`~hraftd.node.kv.history.History`
of changes. While the client is not reading, the watcher sends nothing, and later it
resumes from its position. The history keeps a limited backlog for watchers that are
behind. If it has dropped the position all the same, the watcher ends.

:mod:`.watchers` decides when it is served, and :mod:`.event_format` encodes its events.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from hraftd.node.web.responses import error_content
from hraftd.node.web.watching.event_format import change_event, event_lines
from hraftd.node.web.watching.sharing import Sent
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Hashable, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.history import Change, History
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.backpressure import Output
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.watching.sharing import SentCache

#: Seconds between keep-alive messages to an idle watcher.
ALIVE_SECONDS = 15.0

#: A watcher is dropped if its client is not reading at this many consecutive checks.
STALLED_TIMES = 4

#: A watcher is dropped for this reason if the history no longer has its next change.
COMPACTED = "compacted"
#: The reason if its client is not reading.
STALLED = "stalled"

#: The error for a client that asks for changes which the history has dropped.
MISSED = "changes after that index are no longer available; list the keys again"

#: Watchers that are alike stop at the same positions, wherever they have started. These
#: lie this many steps' worth of changes apart.
_ALIGNED_STEPS = 4


#: The position of a watcher that has certainly missed changes.
_MISSED = -1

#: The position of a watcher that needs changes from before the history, if any exist.
_ADRIFT = -2


class Scheduler(Protocol):
    """What a watcher uses of :class:`hraftd.node.web.watching.watchers.Watchers`."""

    history: History
    tuning: Tuning
    alive_seconds: float
    sent: SentCache
    waiting: dict[Hashable, list[Watcher]]
    dropped: dict[str, int]

    @property
    def applied(self) -> int: ...
    @property
    def recovered_at(self) -> int: ...
    @property
    def caught_up_to(self) -> int: ...
    @property
    def may_share(self) -> bool: ...
    def complete_after(self) -> int: ...
    def erased_after(self, prefix: str, index: int) -> int: ...
    def add(self, watcher: Watcher) -> None: ...
    def remove(self, watcher: Watcher) -> None: ...
    def enqueue(self, watcher: Watcher) -> None: ...


@implementer(IPushProducer)
class Watcher:
    """
    One client's request to watch keys for changes.

    :ivar request: the request being served.
    :ivar over: a Deferred that fires with an empty body when the watch ends. Cancel the
        Deferred if the client disconnects.
    :ivar after: the index after which the client has yet to be sent changes.
    :ivar position: the position in the history of the next change to examine; ``None``
        if the watcher has seen all changes. While it is not ``None``, either the
        watcher is queued to be served or its client is not reading.
    :ivar is_behind: whether it has started in the past, or lost its position, and has
        not been told of a new change since it caught up.
    """

    __slots__ = (
        "_begun",
        "_is_current",
        "_is_paused",
        "_output",
        "_reached",
        "_times_paused",
        "_watchers",
        "after",
        "is_behind",
        "is_queued",
        "likeness",
        "over",
        "position",
        "prefix",
        "request",
    )

    #: Whether to notify this watcher of changes. While any such watchers exist, every
    #: write has to look up the watchers of its key, and an open page should not add
    #: that cost.
    watches_keys = True

    #: Whether a client that starts in the past is sent the index once it has caught up.
    announces_catching_up = True

    #: Whether the headers say that the connection will end with the stream.
    announces_closing = True

    #: The memory of a watcher that shares its connection; 0 for any other watcher.
    shared_bytes = 0

    def __init__(
        self,
        watchers: Scheduler,
        request: AnyRequest,
        prefix: str,
        after: int,
        likeness: Hashable = None,
    ) -> None:
        """
        Start streaming changes; the response headers must already be set.

        :param after: the index after which to send changes. The history must still have
            all changes after this index.
        :param likeness: if this is equal for two watchers, they encode all changes
            alike. ``None`` equals nothing.
        """
        self._watchers = watchers
        self.request = request
        self.prefix = prefix
        self.after = after
        self.position: int | None = watchers.history.position_after(after)
        self.is_behind = self.position != watchers.history.end
        self.is_queued = False
        self._is_paused = False
        #: Whether its last step has reached the end of the history, and left nothing
        #: unsent or reserved.
        self._is_current = False
        self.likeness = likeness
        #: While it works for the watchers that are alike: its key in their cache, the
        #: index at which it began, and the chunks so far.
        self._begun: tuple[Hashable, int, list[bytes]] | None = None
        self._times_paused = 0
        #: The index of the last change that was sent; ``None`` once it has caught up.
        self._reached: int | None = after if self.announces_catching_up else None
        self._output = self.connect()
        self.write(self.greeting(after))
        watchers.add(self)

    @property
    def _http_request(self) -> Request:
        """The request, unless a subclass overrides :meth:`connect` and :meth:`end`."""
        return cast("Request", self.request)

    def connect(self) -> Output:
        """Take over the request's connection, and return its output."""
        # This is a cycle until it fires, so only watchers that fire it may have one.
        self.over: Deferred[bytes] = Deferred(lambda _: self.stopProducing())
        if self.announces_closing:
            self.request.setHeader(b"Connection", b"close")
        self._http_request.registerProducer(self, True)
        return self._http_request.channel.output

    def write(self, data: bytes) -> None:
        """Send one chunk to the client."""
        self.request.write(data)

    @property
    def caught_up_to(self) -> int:
        """The index to report once this watcher has been sent all of its changes."""
        return max(self.after, self._watchers.caught_up_to)

    # The wire format. Subclasses may override these methods.

    def greeting(self, after: int) -> bytes:
        """Return the first message of a watch that starts after index ``after``."""
        return self.progress(after)

    def progress(self, index: int) -> bytes:
        """Return a message that has no data, only ``index`` as its event id."""
        return b"id: %d\n\n" % index

    def encode_changes(self, changes: Sequence[tuple[Change, bool]]) -> list[bytes]:
        """
        Encode changes as events, and return the HTTP chunks to write.

        :param changes: pairs of a change and a flag that says whether it is the last
            change in its log entry.
        """
        events = (change_event(change, is_last=is_last) for change, is_last in changes)
        return [b"".join(events)]

    @property
    def is_assembling(self) -> bool:
        """Whether :meth:`encode_changes` is holding back the start of a message."""
        return False

    def size_of(self, changes: Sequence[tuple[Change, bool]], rest: int | None) -> int:
        """
        Estimate how many bytes the messages for these changes need.

        :param rest: the position in the history that follows the changes.
        """
        size = 0
        for (_, key, record, _), _ in changes:
            size += len(key) + len(record or b"")
        return size

    def missed(self, first: int) -> bytes:
        """
        Return the ``compacted`` event, which tells the client to list keys again.

        :param first: the index from which the history still has every change.
        """
        refusal = Refusal(ErrorCode.COMPACTED, MISSED, first=first)
        return event_lines("compacted", "", error_content(refusal))

    def changed_at(self, position: int) -> None:
        if self.position is None:
            self.position = position
            self.is_behind = False
            if not self._is_paused:
                self._watchers.enqueue(self)

    def miss(self) -> None:
        """Record that the history dropped changes before this watcher sent them."""
        self.position = _MISSED
        self.drop_unsent()
        self._watchers.enqueue(self)

    def lose_position(self) -> None:
        """Record that the history does not reach back to :attr:`after`."""
        if self.position != _MISSED:
            self.position = _ADRIFT
            self.is_behind = True
        self.drop_unsent()
        self._watchers.enqueue(self)

    def history_replaced(self, complete_after: int) -> None:
        """Move to a history that a snapshot has restarted after the given index."""
        if self.after < complete_after:
            self.lose_position()
        elif self.position is not None and self.position != _MISSED:
            # It has missed nothing: it started after the snapshot, or is waiting for
            # entries that have not been applied yet.
            self.position = max(self.position, self._watchers.history.first)

    def drop_unsent(self) -> None:
        """Drop whatever was prepared at a position that this watcher has left."""
        self._is_current = False
        self._output.release()
        self._end_shared_work()

    def _end_shared_work(self) -> None:
        if self._begun is not None:
            (key, _, _), self._begun = self._begun, None
            for watcher in self._watchers.waiting.pop(key):
                watcher.is_queued = False
                self._watchers.enqueue(watcher)

    def skip_ahead(self) -> bool:
        """Work on raising :attr:`after`; return false if that might skip a change."""
        return False

    def send_next(self) -> bool:
        """
        Send the next batch of changes, or the current index if there are none.

        Return whether the watcher should be queued again to send more.
        """
        history = self._watchers.history
        if self.position is not None and self.position < history.first:
            self.drop_unsent()
            complete_after = self._watchers.complete_after()
            if self.position == _MISSED or self.after < complete_after:
                if self.position != _MISSED and self.skip_ahead():
                    return True
                self._watchers.dropped[COMPACTED] += 1
                self.end(self.missed(complete_after + 1))
                return False
            # All of the dropped changes precede those that it needs.
            self.position = history.position_after(self.after)
        if erased := self._erasure_ahead():
            self.drop_unsent()
            self._watchers.dropped[COMPACTED] += 1
            self.end(self.missed(erased + 1))
            return False
        # Others may be waiting for a message that is being assembled.
        if (self._is_paused and not self.is_assembling) or self._output.is_waiting:
            return False
        if self.position is None:
            self.after = self.caught_up_to
            self.write(self.progress(self.after))
            return False
        return self._send_changes(self.position)

    def _erasure_ahead(self) -> int:
        """Return the index of an erasure that may concern unsent changes, or 0."""
        watchers = self._watchers
        if self.position is None or not watchers.erased_after(self.prefix, self.after):
            return 0
        index = watchers.history.index_at(self.position)
        return index and watchers.erased_after(self.prefix, index)

    def _send_changes(self, position: int) -> bool:
        watchers = self._watchers
        history = watchers.history
        tuning = watchers.tuning
        self._is_current = False
        key = (self.likeness, position)
        first = 0
        if self.likeness and not self.is_assembling:
            first = history.index_at(position)
        # A watcher that skips some changes gets other messages than the rest.
        is_shared = self.after < first and watchers.may_share
        if is_shared and key in watchers.waiting:
            self._output.release()
            self.is_queued = True
            watchers.waiting[key].append(self)
            return False
        # A limit of 1 stops at the end of the log entry, for which room is reserved.
        scan_limit = 1 if self.is_assembling else tuning.watch_step_changes
        stride = _ALIGNED_STEPS * tuning.watch_step_changes
        changes, rest = history.read(
            position,
            self.prefix,
            self.after,
            scan_limit,
            tuning.watch_step_bytes,
            position - position % stride + stride,
        )
        if not (self._output.reserved or self._reserve(self.size_of(changes, rest))):
            return False
        if is_shared:
            self._begun = (key, first, [])
            watchers.waiting[key] = []
        self.position = rest
        chunks = self.encode_changes(changes) if changes else []
        if changes and self.position == rest:
            (index, _, _, _), is_last = changes[-1]
            self.after = index if is_last else index - 1
        self._share(chunks)
        self._is_current = self.position is None
        if not self.is_assembling:
            self._output.release()
        for chunk in chunks:
            self.write(chunk)
        if self._reached is not None:
            if changes:
                [(self._reached, *_), _] = changes[-1]
            if self.position is None:
                reached, self._reached = self._reached, None
                return reached < watchers.caught_up_to
        return self.position is not None and (self.is_assembling or not self._is_paused)

    def _share(self, new_chunks: list[bytes]) -> None:
        """Offer chunks to similar watchers, once no message is left unfinished."""
        if self._begun is None:
            return
        key, first, chunks = self._begun
        chunks += new_chunks
        if not self.is_assembling:
            is_last = self.position is None
            rest = self.position or self._watchers.history.end
            size = sum(map(len, chunks))
            after = max(self.after, first - 1)
            is_small = size <= self._watchers.tuning.small_response_bytes
            sent = Sent(first, tuple(chunks), size, is_small, rest, is_last, after)
            self._watchers.sent.add(key, sent)
            self._end_shared_work()

    def send_same(self, sent: Sent) -> bool:
        """Send what a similar watcher got at this position, if that is possible."""
        if self.after >= sent.index or self._is_paused:
            return False
        watchers = self._watchers
        is_last = sent.rest == watchers.history.end
        # Thousands of watchers may get each write, and they need no further checks.
        if not (self._is_current and is_last and sent.is_small):
            if not self._can_use(sent, is_last=is_last):
                return False
            watchers.sent.is_used = True
            self._is_current = False
            if not (self._output.reserved or self._reserve(sent.size)):
                return True
            self._output.release()
            self._is_current = is_last
        self.position = None if is_last else sent.rest
        self.after = sent.after
        for chunk in sent.chunks:
            self.write(chunk)
        if not (is_last or self._is_paused):
            watchers.enqueue(self)
        return True

    def _can_use(self, sent: Sent, *, is_last: bool) -> bool:
        has_position = (self.position or 0) >= self._watchers.history.first
        if self._output.is_waiting or self.is_assembling or not has_position:
            return False
        # The end of a replay tells the client how far the history reaches now. And a
        # small message is better rebuilt with the later changes than followed by them.
        is_outdated = not is_last and (self.is_behind or sent.is_small)
        return not (sent.was_last and (is_outdated or self._reached is not None))

    def _reserve(self, size: int) -> bool:
        """
        Reserve room for output, and return whether it was granted at once.

        If it was not, the watcher is queued again once there is room.
        """
        if size <= self._watchers.tuning.small_response_bytes:
            return True
        granted = self._output.reserve(size)
        if granted.called:
            return True
        # The wait fails only if the connection ends, which also ends the watcher.
        granted.addCallbacks(lambda _: self._watchers.enqueue(self), lambda _: None)
        return False

    def is_stalled(self) -> bool:
        """
        Return whether sending has been paused for several checks in a row.

        Sending pauses when the client stops reading. Each call counts as one check.
        """
        self._times_paused = self._times_paused + 1 if self._is_paused else 0
        # More frequent checks must not leave a client less time.
        seconds = self._times_paused * self._watchers.alive_seconds
        return seconds >= STALLED_TIMES * ALIVE_SECONDS

    def end(self, last_words: bytes = b"") -> None:
        """
        Finish the response and close the connection.

        :param last_words: a final event to send first.
        """
        self.stopProducing()
        if last_words:
            self.request.write(last_words)
        self._http_request.unregisterProducer()
        channel = self._http_request.channel
        # Do not start a pipelined request, which would get no response.
        channel.persistent = False
        self.over.callback(b"")
        channel.close()

    def pauseProducing(self) -> None:
        """Stop sending, because the send buffer is full."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Resume sending, because the send buffer has drained."""
        self._is_paused = False
        self._times_paused = 0
        if self.position is not None:
            self._watchers.enqueue(self)

    def stopProducing(self) -> None:
        self._watchers.remove(self)
        self._end_shared_work()

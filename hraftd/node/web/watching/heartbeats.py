"""
Heartbeats for the watchers that ask for them with the ``Hraftd-Heartbeat`` header.

A silent stream may mean that no key has changed, or that the node is frozen or cut off
from its cluster. Heartbeats let a client tell these apart within seconds. Each reports
the node's *staleness*: how many seconds ago it last had every committed change. The
client decides when that is too long, and moves to another node.

A heartbeat has an id only if the watcher has been sent every change that the node has.
A watcher with a backlog gets its heartbeats on time too, without waiting in the queue,
so that a busy node is not mistaken for a frozen one.
"""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from typing import TYPE_CHECKING

from twisted.web.http import toChunk

from hraftd.node.web.watching.watcher import Watcher

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.watching.sharing import Sent
    from hraftd.node.web.watching.watchers import Watchers
    from hraftd.server.raft_server import RaftServer

#: The maximum number of seconds between two heartbeats of a watcher.
HEARTBEAT_SECONDS = 2.0

#: A heartbeat may be sent this many seconds early, so that many share one timer call.
_EARLY_SECONDS = 0.1

#: How many heartbeats are sent before the reactor does other work.
_SENT_AT_ONCE = 256


@lru_cache(maxsize=4)
def _heartbeat(index: int | None, staleness: float | None, is_chunked: bool) -> bytes:
    """Return a heartbeat as it is sent on the connection. Most are the same."""
    id_line = b"" if index is None else b"id: %d\n" % index
    seconds = b"null" if staleness is None else b"%.2f" % staleness
    event = b'event: heartbeat\n%bdata: {"staleness": %b}\n\n' % (id_line, seconds)
    return b"".join(toChunk(event)) if is_chunked else event


class Heartbeats:
    """Schedules the heartbeats of all watchers on one node, with a single timer."""

    def __init__(
        self, watchers: Watchers, server: RaftServer, clock: IReactorTime
    ) -> None:
        self.watchers = watchers
        self._server = server
        self._clock = clock
        #: The watchers that have not ended.
        self._open: set[HeartbeatWatcher] = set()
        #: When each watcher's next heartbeat is due, earliest first. A watcher that has
        #: ended stays here until then.
        self._due: deque[tuple[float, HeartbeatWatcher]] = deque()
        #: Runs while any watcher is open.
        self._timer: IDelayedCall | None = None

    @property
    def staleness(self) -> float | None:
        """The staleness to report; see ``RaftServer.staleness``."""
        return self._server.health.staleness

    def add(self, watcher: HeartbeatWatcher) -> None:
        """Start sending heartbeats to a watcher."""
        self._open.add(watcher)
        self._due.append((self._clock.seconds() + HEARTBEAT_SECONDS, watcher))
        if self._timer is None:
            self._timer = self._clock.callLater(HEARTBEAT_SECONDS, self._send_due)

    def remove(self, watcher: HeartbeatWatcher) -> None:
        """Stop sending heartbeats to a watcher; do nothing if they have stopped."""
        self._open.discard(watcher)
        if not self._open and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._due.clear()

    def _send_due(self) -> None:
        now = self._clock.seconds()
        due = self._due
        batch: list[HeartbeatWatcher] = []
        while due and len(batch) < _SENT_AT_ONCE and due[0][0] <= now + _EARLY_SECONDS:
            _, watcher = due.popleft()
            if watcher in self._open:
                batch.append(watcher)
                due.append((now + HEARTBEAT_SECONDS, watcher))
        self._timer = self._clock.callLater(max(due[0][0] - now, 0), self._send_due)
        self.watchers.find_changes()
        staleness = self.staleness
        for watcher in batch:
            watcher.send_heartbeat(staleness)


class HeartbeatWatcher(Watcher):
    """A watcher that is sent heartbeats."""

    __slots__ = ("_heartbeats", "_is_catching_up")

    # The heartbeat that follows catching up does this.
    announces_catching_up = False

    request: Request

    def __init__(
        self, heartbeats: Heartbeats, request: Request, prefix: str, after: int
    ) -> None:
        self._heartbeats = heartbeats
        #: Whether to send a heartbeat as soon as the watcher has no backlog.
        self._is_catching_up = True
        heartbeats.add(self)
        super().__init__(heartbeats.watchers, request, prefix, after, (prefix,))

    def greeting(self, after: int) -> bytes:
        return super().progress(after)

    def progress(self, index: int) -> bytes:
        # The heartbeats carry the index.
        return b""

    def send_next(self) -> bool:
        has_more = super().send_next()
        if self._is_catching_up and self.position is None:
            self.send_heartbeat(self._heartbeats.staleness)
        return has_more

    def send_same(self, sent: Sent) -> bool:
        is_heartbeat_due = self._is_catching_up and sent.was_last
        return not is_heartbeat_due and Watcher.send_same(self, sent)

    def send_heartbeat(self, staleness: float | None) -> None:
        """Send a heartbeat, unless the client is not reading."""
        if self._is_paused:
            return
        self._is_catching_up = self.position is not None
        index = None if self._is_catching_up else self.caught_up_to
        # Going through twisted.web and the reactor would cost three times as much.
        self._output.send(_heartbeat(index, staleness, self.request.chunked))

    def resumeProducing(self) -> None:
        super().resumeProducing()
        if self._is_catching_up and self.position is None:
            # The end of the backlog filled the buffer, so its heartbeat is still due.
            self._watchers.enqueue(self)

    def stopProducing(self) -> None:
        super().stopProducing()
        self._heartbeats.remove(self)

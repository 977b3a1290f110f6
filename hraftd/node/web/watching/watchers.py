"""
Decides when each of a node's watchers (:mod:`.watcher`) is served.

A write does not send anything itself; it only marks the watchers of its keys as having
changes to send. :class:`Watchers` serves the marked watchers one by one in the next
reactor iteration, sending each a limited number of bytes, and yields to the reactor
after two milliseconds. So if thousands of clients watch the same key, they delay each
other, but they do not delay heartbeats or writes. Only while a watcher that is ready
needs the backlog do they get ten times as long. Watchers that are alike share the work
(:mod:`~hraftd.node.web.watching.sharing`). Those that start in the past wait in a
second queue until they have caught up, so that hundreds of them do not delay the
others.

Every 15 seconds, each watcher with no new changes is sent the current index. This keeps
the connection alive, and lets the client resume from that index later, even if its keys
have not changed for weeks. A client that must notice a failed node sooner asks for
:mod:`~hraftd.node.web.watching.heartbeats`.

A node that may lack the latest changes closes its streams. Until the node recovers, a
client that resumes a watch on it receives the changes that the node does have, and is
then disconnected. A request for a new watch (one without ``after`` or
``Last-Event-ID``) gets a 503. A node that learns that it is no longer a member closes
its streams within a second.
"""

from __future__ import annotations

from collections import deque
from itertools import chain, islice
from math import inf
from typing import TYPE_CHECKING

from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.kv.scopes import Scope
from hraftd.node.web.watching.sharing import SentCache
from hraftd.node.web.watching.watcher import ALIVE_SECONDS, COMPACTED, STALLED
from hraftd.server.identity.cluster_ids import ClusterId
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.watching.watcher import Watcher
    from hraftd.server.raft_server import RaftServer

#: The maximum number of watchers on one node that have a connection of their own.
MAX_WATCHERS = 50_000

#: How many seconds watchers are served before yielding to the reactor.
_SLICE_SECONDS = 0.002

#: How many times as long a time slice is while the writers are overtaking the watchers.
_HURRY_FACTOR = 10

#: How many watchers are checked before the reactor does other work.
_CHECKED_AT_ONCE = 256


class Watchers:
    """All watchers on one node."""

    def __init__(
        self,
        store: KeyValueStore,
        server: RaftServer,
        clock: IReactorTime,
        tuning: Tuning,
        max_idle_seconds: float,
        max_connections: int | None,
    ) -> None:
        """
        Start without any watchers.

        :param max_connections: the site's limit, if any. Watchers may use three
            quarters of those connections.
        """
        self.alive_seconds = min(ALIVE_SECONDS, max_idle_seconds)
        self._store = store
        self.history = history = store.history
        self.tuning = tuning
        self._server = server
        self._clock = clock
        self._all: dict[Watcher, None] = {}
        #: The watchers that have something to send, even if only the current index.
        self._queue: deque[Watcher] = deque()
        self._catching_up: deque[Watcher] = deque()
        self._next_slice: IDelayedCall | None = None
        self._timer: IDelayedCall | None = None
        #: Whether this node could not meet ``Need.WATCH`` at the last poll.
        self.is_cut_off = False
        self._epoch = history.epoch
        #: The latest erasure that :attr:`sent` reflects.
        self._last_erasure = store.lasting.last_erasure
        #: Caches :attr:`applied` for the current time slice, once a watcher needs it.
        self._caught_up_to: int | None = None
        self.sent = SentCache(tuning.sent_bytes)
        #: By likeness and position, the watchers that wait for another watcher to
        #: finish assembling its message.
        self.waiting: dict[Hashable, list[Watcher]] = {}
        #: Whether the next time slice finds out how much of the backlog is still
        #: needed.
        self._is_review_due = False
        self.is_stopped = False
        #: The check of users' rights, and the watchers that have yet to pass it.
        self._is_allowed: Callable[[AnyRequest], bool] | None = None
        self._unchecked: dict[Watcher, None] = {}
        #: The maximum number of watchers that have a connection of their own.
        self.max_watchers = MAX_WATCHERS
        if max_connections is not None:
            self.max_watchers = min(MAX_WATCHERS, max_connections * 3 // 4)
        #: The number and the total memory of the other watchers.
        self._shared = self._shared_bytes = 0
        #: The number of dropped watchers, by reason.
        self.dropped = dict.fromkeys((COMPACTED, STALLED), 0)
        # Called for its side effect: it gives the history its index after a snapshot
        # was restored.
        self.complete_after()
        history.prefixes.wake = self._schedule_slice
        self._poll()
        server.on_change(self._poll)

    def __len__(self) -> int:
        return len(self._all)

    @property
    def applied(self) -> int:
        """
        The index of the last applied entry, as reported to clients.

        This can differ from the log index, because restoring a backup may add an offset
        so that clients never see an index decrease.
        """
        return self.history.client_index(self._server.last_applied)

    @property
    def caught_up_to(self) -> int:
        """The index to report to a watcher that has been sent all of its changes."""
        if self._caught_up_to is None:
            self._caught_up_to = self.applied
        return self._caught_up_to

    def erased_after(self, prefix: str, index: int) -> int:
        """Return when a prefix was last erased, if after an index; otherwise 0."""
        lasting = self._store.lasting
        if index >= lasting.last_erasure:
            return 0
        return lasting.erased_after(Scope(prefix), index)

    def complete_after(self) -> int:
        """Return the index after which no change is missing from the history."""
        return self.history.complete_after(self.applied)

    @property
    def recovered_at(self) -> int:
        """The index at which the last recovery continued; 0 if there was none."""
        cluster = ClusterId.parse(self._server.cluster_id or "")
        return self.applied if cluster.is_pending else cluster.start

    @property
    def may_share(self) -> bool:
        """Whether watchers share work. On a node that is cut off, none may wait."""
        return self.tuning.shortcuts and not self.is_cut_off

    def _is_overtaken(self, queue: deque[Watcher]) -> bool:
        """Return whether a queued watcher depends on the history's backlog."""
        # Watchers take turns, so the next one stands for all.
        if not queue or (position := queue[0].position) is None:
            return False
        return 0 < self.history.index_at(position) <= self.history.overdue

    def check_capacity(
        self, *, is_shared: bool = False, watches_keys: bool = True
    ) -> None:
        """
        Check that this node can accept another watcher.

        :param is_shared: whether the watcher will share its connection.
        :param watches_keys: false for the status page, which an outvoted node serves.
        :raises Refusal: if the node is stopping, unfit or has too many watchers.
        """
        if self.is_stopped:
            raise unavailable(ErrorCode.STOPPING, "this node is stopping")
        if watches_keys:
            availability.require(self._server, Need.CONSENSUS)
        if is_shared:
            is_full = self._shared_bytes >= self.tuning.stream_bytes
        else:
            is_full = len(self) - self._shared >= self.max_watchers
        if is_full:
            raise unavailable(
                ErrorCode.OVERLOADED,
                "this node has too many watchers; try another node",
            )

    def check_not_cut_off(self) -> None:
        """Raise ``Refusal`` unless this node is up to date enough to start a watch."""
        availability.require(self._server, Need.WATCH)
        # It may have recovered since the last poll.
        self.is_cut_off = False

    def _poll_leader(self) -> None:
        was_cut_off = self.is_cut_off
        self.is_cut_off = availability.refusal(self._server, Need.WATCH) is not None
        if self._server.health.is_suspect:
            # Unlike a node that is cut off, it must not send its backlog first.
            for watcher in list(self._all):
                if watcher.watches_keys and watcher in self._all:
                    watcher.end()
        if self.is_cut_off and not was_cut_off:
            for watcher in self._all:
                self.enqueue(watcher)

    def _poll(self) -> None:
        self._poll_leader()
        if self.sent.results:
            self.sent.poll(self._server.consensus.current_term)
        if self.history.needed_after < self.applied:
            self._is_review_due = True
            self._schedule_slice()

    def add(self, watcher: Watcher) -> None:
        """Start serving a watcher."""
        self._all[watcher] = None
        if self._is_allowed is not None:
            # The rights may have changed while its request was waiting.
            self._unchecked[watcher] = None
        if watcher.shared_bytes:
            self._shared += 1
            self._shared_bytes += watcher.shared_bytes
        if watcher.watches_keys:
            self.history.prefixes.add(watcher.prefix, watcher)
            if watcher.after < self.history.needed_after:
                self.history.keep_after(watcher.after)
        if self._timer is None:
            self._timer = self._clock.callLater(self.alive_seconds, self._check_all)
        self.enqueue(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Stop serving a watcher; do nothing if it has ended already."""
        if watcher not in self._all:
            return
        del self._all[watcher]
        self._unchecked.pop(watcher, None)
        if watcher.shared_bytes:
            self._shared -= 1
            self._shared_bytes -= watcher.shared_bytes
        if watcher.watches_keys:
            self.history.prefixes.remove(watcher.prefix, watcher)
        if not self._all and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self.history.keep_after(inf)

    def end_unauthorized(self, is_allowed: Callable[[AnyRequest], bool]) -> None:
        """End each watch that ``is_allowed`` now rejects, before it gets any change."""
        self._is_allowed = is_allowed
        self._unchecked = dict(self._all)
        if self._unchecked:
            self._schedule_slice()

    def _check_rights(self, watcher: Watcher) -> None:
        """End a watcher that has lost its rights, unless it has been checked."""
        if watcher in self._unchecked:
            del self._unchecked[watcher]
            assert self._is_allowed is not None
            if not self._is_allowed(watcher.request):
                watcher.end()

    def enqueue(self, watcher: Watcher) -> None:
        if not watcher.is_queued:
            watcher.is_queued = True
            (self._catching_up if watcher.is_behind else self._queue).append(watcher)
            if self._next_slice is None:
                self._schedule_slice()

    def stop(self) -> None:
        """End all watchers and refuse new ones."""
        self.is_stopped = True
        for watcher in list(self._all):
            watcher.end()
        if self._next_slice is not None:
            self._next_slice.cancel()
            self._next_slice = None

    def _schedule_slice(self) -> None:
        if self._next_slice is None and not self.is_stopped:
            self._next_slice = self._clock.callLater(0, self._run_slice)

    def _run_slice(self) -> None:
        self._next_slice = None
        for watcher in [*islice(self._unchecked, _CHECKED_AT_ONCE)]:
            self._check_rights(watcher)
        self.find_changes()
        if self._is_review_due and self._all:
            self._review_backlog()
        self._serve_queue(self._queue, inf)
        self._serve_queue(self._catching_up, self.tuning.catch_up_steps)
        if self._queue or self._catching_up or self._unchecked:
            self._schedule_slice()

    def _review_backlog(self) -> None:
        """Let the history drop what every watcher has been sent."""
        self._is_review_due = False
        behind = (
            watcher.after
            for watcher in self._all
            if watcher.position is not None and watcher.watches_keys
        )
        self.history.keep_after(min(chain(behind, [self.applied])))

    def _serve_queue(self, queue: deque[Watcher], steps: float) -> None:
        """Serve watchers in turn, until the time or the number of steps is used up."""
        sent = self.sent.results
        seconds = self._clock.seconds
        may_share = self.may_share
        factor = _HURRY_FACTOR if self._is_overtaken(queue) else 1
        end = seconds() + factor * _SLICE_SECONDS
        steps = factor * steps
        while queue and steps:
            steps -= 1
            watcher = queue.popleft()
            watcher.is_queued = False
            if self._unchecked:
                self._check_rights(watcher)
            if watcher in self._all:
                same = may_share and sent.get((watcher.likeness, watcher.position))
                if not (same and watcher.send_same(same)):
                    self._serve(watcher)
            if seconds() >= end:
                break

    def _serve(self, watcher: Watcher) -> None:
        if watcher.send_next():
            self.enqueue(watcher)
        elif self.is_cut_off and watcher.watches_keys and watcher in self._all:
            # An open stream would suggest that nothing changes. Ending it sends the
            # client to another node, and unlike a 503 lets an EventSource reconnect.
            watcher.end()

    def find_changes(self) -> None:
        """
        Notify the watchers whose keys have changed, and refresh :attr:`caught_up_to`.

        Call this before serving watchers, or one with changes would be told that it is
        up to date.
        """
        self._caught_up_to = None
        if self._last_erasure != self._store.lasting.last_erasure:
            # A slow watcher must not get an erased value from another's message.
            self._last_erasure = self._store.lasting.last_erasure
            self.sent.clear()
        if self._epoch != self.history.epoch:
            self._epoch = self.history.epoch
            self.sent.clear()
            complete_after = self.complete_after()
            for watcher in list(self._all):
                watcher.history_replaced(complete_after)
        self.history.prefixes.notify()

    def _check_all(self) -> None:
        """
        Send every watcher the current index, and end those that have stalled.

        If this node is no longer a member, it receives no more changes, so all watchers
        end. If it has had no leader, or has lagged behind, for too long, each watcher
        ends the next time it is served.
        """
        self._timer = self._clock.callLater(self.alive_seconds, self._check_all)
        is_member = self._server.health.is_member
        for watcher in list(self._all):
            if not is_member:
                watcher.end()
            elif watcher.is_stalled():
                self.dropped[STALLED] += 1
                watcher.end()
            else:
                self.enqueue(watcher)

"""
Streams changes in the format of ``/v3/watch``: one line of JSON per revision.

Each line is a separate HTTP chunk, because some clients parse each chunk as a message.

As in etcd, an idle watch is silent unless it has asked for progress notifications.
Clients misread any other message, and even whitespace would keep their read timeouts
from expiring. So TCP keepalive has to detect the clients that have vanished.

A watch is cancelled only if it may have missed an event
(:mod:`hraftd.node.kv.etcd.resuming`). Clients resume after the revision in the header
of events or of a progress notification, so that is always a revision which this node
has reached, and has sent everything up to.

A node that has no leader or lags behind ends its watches. Such a node, or one that has
too many watchers, holds a new watch for 2 to 7 seconds, and responds with a 503 if it
still cannot serve the watch.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.common.keepalive import enable_client_keepalive
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.etcd_api.wire import HEADER
from hraftd.node.kv.etcd.layout import KeyValue, key_of, omit_defaults, span_of
from hraftd.node.kv.etcd.revisions import FIRST
from hraftd.node.kv.records import is_wide_etcd_name
from hraftd.node.kv.undo import Forgotten
from hraftd.node.web.watching.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Header, WatchCreation
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.resuming import MissedChanges
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.kv.history import Change
    from hraftd.node.web.any_request import AnyRequest

#: Roughly how many bytes an event has besides its key and value.
_EVENT_BYTES = 100


class EtcdWatcher(Watcher):
    """A watcher for etcd's API, scheduled alongside hraftd's native watchers."""

    __slots__ = (
        "_backend",
        "_created_at",
        "_events",
        "_filters",
        "_forgotten",
        "_is_start_readable",
        "_missed",
        "_rebuilt",
        "_search",
        "_since",
        "_span",
        "_start",
        "_undo",
        "_wants_fragments",
        "_wants_progress",
    )

    # etcd sends no such message.
    announces_catching_up = False

    # Nor does it send "Connection: close". That makes Python's http.client let go of
    # the socket, which Patroni has to shut down to restart its watch in a new term.
    announces_closing = False

    #: Revisions that are ready together share a message, up to this many bytes.
    batch_bytes = 0

    def __init__(
        self, backend: Backend, request: AnyRequest, fields: WatchCreation
    ) -> None:
        """Start streaming."""
        self._backend = backend
        watchers = backend.watchers
        store = backend.store
        self._created_at = backend.revision
        self._start = fields.start_revision
        #: While the history does not reach back to it: the search for its next change,
        #: what that has found, and the rebuilt changes of whole revisions.
        self._search: Steps[bool] | None = None
        self._missed: MissedChanges | None = None
        self._rebuilt: list[tuple[Change, bool]] = []
        #: Has the previous values, if the client has asked for them.
        self._undo = store.undo if fields.prev_kv else None
        #: The revision whose previous values turned out to be unknown, if any.
        self._forgotten = 0
        #: The events of a revision that is not complete yet. Clients resume after the
        #: last revision they saw, so only a client that asks gets one in fragments.
        self._events: list[bytes] = []
        self._filters = set(fields.filters)
        self._wants_fragments = fields.fragment
        self._wants_progress = fields.progress_notify
        enable_client_keepalive(request.channel.transport)
        self._span = span_of(fields.key, fields.range_end)
        #: The index since which the user has had the right to read the range.
        self._since = backend.readable_since(
            request.as_user, fields.key, fields.range_end
        )
        #: Whether the range was the same then as at the watch's first revision.
        self._is_start_readable = 0 < self._start <= self._since and (
            store.history.is_unchanged(self._span.prefix, self._start, self._since)
        )
        options = fields.prev_kv, fields.fragment, *sorted(self._filters)
        likeness = type(self), fields.key, fields.range_end, *options
        # No key changes at the first revision, where an empty store's watches resume.
        after = max(self._start - 1, FIRST) if self._start else watchers.applied
        if after < self._since:
            likeness += (self._since, self._start)
        super().__init__(watchers, request, self._span.prefix, after, likeness)
        if 0 < self._start < backend.compacted:
            self._forgotten = backend.compacted - 1
            self.miss()
        elif after < watchers.complete_after():
            self.lose_position()

    def lose_position(self) -> None:
        self._search = None
        self._rebuilt = []
        super().lose_position()

    def drop_unsent(self) -> None:
        # An unfinished revision is rebuilt from its beginning, if at all.
        self._events = []
        if self.after >= self._watchers.history.revisions.complete_after:
            # The history serves the rest, and a walk would keep old values in memory.
            self._missed = None
        super().drop_unsent()

    def skip_ahead(self) -> bool:
        if self.after < self._watchers.recovered_at:
            # The client may have seen changes that the recovery has undone.
            return False
        if self._created_at < self.after < self._start < self._backend.compacted:
            # It was waiting for its first revision, which an import has jumped over.
            return False
        history = self._watchers.history
        if self.after >= history.revisions.complete_after:
            self._search = None
            self.position = history.position_after(self.after)
            return True
        self._search = self._search or self._find_next_change()
        try:
            next(self._search)
        except StopIteration as end:
            self._search = None
            return bool(end.value)
        return True

    def _find_next_change(self) -> Steps[bool]:
        """Skip to the next change, or rebuild it; return whether either succeeded."""
        span = self._span
        after = self.after
        applied = self._watchers.applied
        deletions = self._watchers.history.deletions
        if "NOPUT" in self._filters and deletions.is_complete(span, after):
            deleted = (index for _, index in deletions.since(span, after))
            self.after = min(deleted, default=applied + 1) - 1
            if self.after > after:
                return True
        with suppress(Forgotten):
            if self._missed is None or not self._missed.covers(after):
                self._missed = yield from self._backend.walks.find(span, after, applied)
            self.after = self._missed.unchanged_until(after)
            if self.after == after:
                self._rebuild(self._missed)
        return self.after > after or bool(self._rebuilt)

    def _rebuild(self, missed: MissedChanges) -> None:
        """Rebuild the next revision, and as many more as are sent in one step."""
        tuning = self._watchers.tuning
        size = 0
        # The history serves the rest, since it knows the order within a revision.
        last = self._watchers.history.revisions.complete_after
        for changes in missed.rebuild_range(self.after + 1, last):
            self._rebuilt += [(it, it is changes[-1]) for it in changes]
            size += sum(
                len(name) + len(record or b"") for _, name, record, _ in changes
            )
            has_enough = len(self._rebuilt) >= tuning.watch_step_changes
            # Any previous value may turn out to be unknown, which ends the watch there.
            if has_enough or size >= tuning.watch_step_bytes or self._undo is not None:
                break

    def send_next(self) -> bool:
        if not self._rebuilt:
            return super().send_next()
        if self._is_paused or self._output.is_waiting:
            return False
        size = self.size_of(self._rebuilt, None)
        if not (self._output.reserved or self._reserve(size)):
            return False
        chunks = self.encode_changes(self._rebuilt)
        (self.after, _, _, _), _ = self._rebuilt[-1]
        self._rebuilt = []
        self._output.release()
        for chunk in chunks:
            self.write(chunk)
        return True

    def encode_event(
        self, index: int, name: str, record: bytes | None, before: bytes | None
    ) -> bytes:
        """Encode a change and the record it replaced, for :meth:`encode_message`."""
        event: Response
        if record is not None:
            event = {"kv": _shown(name, record)}
        else:
            deleted = omit_defaults(key=key_of(name), mod_revision=index)
            event = {"type": "DELETE", "kv": deleted}
        if before is not None:
            event["prev_kv"] = _shown(name, before)
        return msgspec.json.encode(event)

    def encode_message(
        self, header: Header, fields: Response, events: list[bytes]
    ) -> bytes:
        """Encode a message that has these fields and any number of events."""
        result = {"header": msgspec.Raw(HEADER % header), **fields}
        if events:
            result["events"] = [*map(msgspec.Raw, events)]
        return msgspec.json.encode({"result": result}) + b"\n"

    def _line(self, revision: int, **fields: Any) -> bytes:
        events = fields.pop("events", [])
        return self.encode_message(self._backend.header(revision), fields, events)

    def greeting(self, after: int) -> bytes:
        return self._line(self._created_at, created=True)

    def progress(self, index: int) -> bytes:
        # A watch may start at a revision that does not exist yet.
        is_due = self._wants_progress and index <= self._watchers.caught_up_to
        return self._line(self._backend.revision) if is_due else b""

    def encode_changes(self, changes: Sequence[tuple[Change, bool]]) -> list[bytes]:
        lines: list[bytes] = []
        batch: list[bytes] = []
        latest = batch_size = 0
        for index, events in self._revisions(changes):
            size = sum(map(len, events))
            if batch and batch_size + size > self.batch_bytes:
                lines += self._messages(latest, batch)
                batch = []
                batch_size = 0
            batch += events
            latest = index
            batch_size = batch_size + size
        if self.position is None:
            # As in etcd, a replay of past events ends with the store's revision.
            latest = max(latest, self._created_at)
        if batch:
            lines += self._messages(latest, batch)
        return lines

    def _messages(self, revision: int, events: list[bytes]) -> Iterator[bytes]:
        """Yield one message with these events, or fragments if the client allows."""
        start = size = 0
        if self._wants_fragments:
            fragment_bytes = self._watchers.tuning.fragment_bytes
            for end, event in enumerate(events):
                if size and size + len(event) > fragment_bytes:
                    yield self._line(revision, fragment=True, events=events[start:end])
                    start = end
                    size = 0
                size += len(event)
        yield self._line(revision, events=events[start:])

    def _revisions(
        self, changes: Sequence[tuple[Change, bool]]
    ) -> Iterator[tuple[int, list[bytes]]]:
        """Yield each revision that these changes complete, with its encoded events."""
        span = self._span
        is_prefix = self._is_prefix
        has_previous = self._undo
        for (index, name, record, _), is_last in changes:
            excluding_filter = "NODELETE" if record is None else "NOPUT"
            is_shown = name.isascii() or not is_wide_etcd_name(name)
            is_watched = is_shown and (is_prefix or name in span)
            if is_watched and excluding_filter not in self._filters:
                try:
                    before = None
                    if index <= self._since:
                        self._check_early_event(index, name, record)
                    elif has_previous:
                        before = self._before(index, name, record)
                except Forgotten:
                    # An event without its previous value would look like a creation.
                    self._forgotten = max(
                        index, min(self._since, self._backend.revision)
                    )
                    self.miss()
                    break
                self._events.append(self.encode_event(index, name, record, before))
            if is_last and self._events:
                events, self._events = self._events, []
                yield index, events

    def _check_early_event(self, index: int, name: str, record: bytes | None) -> None:
        """
        Raise ``Forgotten`` unless the user may see a change from before their right.

        Clients start at a revision that they have read, whose values may be that old.
        A deletion reveals a name, so it is current only at the latest revision.
        """
        is_current = self._backend.store.record(name) == record and (
            record is not None or index >= self._created_at
        )
        if index != self._start or not (self._is_start_readable or is_current):
            raise Forgotten

    def _before(self, index: int, name: str, record: bytes | None) -> bytes | None:
        """Return what a change has replaced."""
        assert self._undo is not None
        if self._rebuilt and record is not None:
            created = KeyValue.of(name, record).create_revision
            if created == index:
                return None
        try:
            return self._undo.record_before(index, name)
        except Forgotten:
            if self._rebuilt and index == self._start:
                # Clients resume an idle watch at a revision that they have already
                # seen. etcd also omits the value from before its compacted revision.
                return None
            raise

    @property
    def _is_prefix(self) -> bool:
        """Whether every key with the prefix is watched, so that none needs a check."""
        return self._span.end is None and self._span.first == self.prefix

    @property
    def is_assembling(self) -> bool:
        return bool(self._events)

    def size_of(self, changes: Sequence[tuple[Change, bool]], rest: int | None) -> int:
        if self.is_assembling:
            # The revision was measured when it began.
            return 0
        if rest is not None and changes and not changes[-1][1]:
            history = self._watchers.history
            more, _ = history.read(
                rest, self.prefix, self.after, 1, DEFAULT_TUNING.history_bytes
            )
            changes = [*changes, *more]
        watched = changes
        if not self._is_prefix:
            watched = [each for each in changes if each[0][1] in self._span]
        size = super().size_of(watched, rest)
        if self._undo is not None:
            for (index, name, _, _), _ in watched:
                size += len(name) + self._undo.size_before(index, name) + _EVENT_BYTES
        return size * 4 // 3 + _EVENT_BYTES * len(watched)

    def missed(self, first: int) -> bytes:
        revision = self._backend.revision
        history = self._watchers.history
        if self._start == revision:
            # Patroni now reads again, and at once watches from the header's revision.
            self._backend.raise_revision()
        first = max(history.revisions.complete_after, self._forgotten) + 1
        return self._line(revision, canceled=True, compact_revision=str(first))


def _shown(name: str, record: bytes) -> Response:
    return KeyValue.of(name, record).shown()

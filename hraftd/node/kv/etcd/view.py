"""
One request's view of the state, with its own changes and resource limits.

A request may examine only so many keys. This limit bounds the work per request, so
expensive steps are weighted: a comparison counts as two keys, a returned key as five,
the start of a range as twenty, and each kilobyte of a value as one.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Generator
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Protocol, cast

from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.layout import (
    CREATED,
    TRACKS_ALL,
    KeyValue,
    attachment_of,
    leases_in,
    values_to_store,
)
from hraftd.node.kv.records import INDEX_BYTES, encode_index

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.node.kv.etcd.layout import Span, Stored
    from hraftd.node.kv.etcd.requests import Range


#: An evaluation: a generator that yields to let other work run, and returns its result.
type Steps[T] = Generator[None, None, T]

#: Maps each name to its new value and TTL in milliseconds (``None`` if it does not
#: expire), or to ``None`` if the key is removed.
type Changes = dict[str, tuple[str, int | None] | None]

# These limits affect the outcome of a command, so they must be the same on all nodes
# and in all versions.

#: How many keys a request may examine; each kilobyte of a value counts as one more. The
#: limit is lower for a request that may write, because it blocks other writes.
MAX_EXAMINED_BY_READ = 1_000_000
MAX_EXAMINED_BY_WRITE = 200_000

#: The maximum size of the keys and values in a response, and the overhead per key.
#: Reads of keys have a higher limit; see :mod:`hraftd.node.kv.etcd.read_view`.
MAX_RESPONSE_BYTES = 8 << 20
_KEY_OVERHEAD = 50

#: The cost of finding the start of a range, and of changing a key.
_RANGE_WORK = 20
CHANGE_WORK = 3

#: How many keys can be listed or fetched in bulk in the time that examining one takes.
_BULK_FACTOR = 10


class KeyState(Protocol):
    """A read-only view of hraftd's keys that stays the same during an evaluation."""

    def get(self, name: str) -> Stored | None:
        """Return the record stored under a hraftd key name, if any."""

    def names(self, prefix: str, first: str) -> Iterator[str]:
        """
        Yield the key names that start with ``prefix``, in sorted order.

        Names that sort before ``first`` are skipped.
        """


class State(KeyState, Protocol):
    """The current keys, and their expiry times."""

    @property
    def clock(self) -> int:
        """The cluster's clock, in milliseconds."""

    def deadline(self, name: str) -> int | None:
        """Return when a key expires, by the cluster's clock."""


class BulkState(KeyState, Protocol):
    """Keys that can also be counted and fetched in bulk."""

    def count(self, span: Span) -> int:
        """Return the number of keys in a span."""

    def names_before(self, end: str) -> Iterator[str]:
        """Yield the key names that sort before ``end``, in descending order."""

    def get_all(self, names: list[str]) -> list[bytes | None]:
        """Return the record of each name, as in :mod:`hraftd.node.kv.records`."""


class Past(Protocol):
    """The earlier states that one node remembers."""

    def rewind(self, view: View, revision: int, span: Span) -> Steps[BulkState]:
        """
        Return the keys in a span as they were at a revision, up to the view's own.

        :raises EtcdError: if the node no longer knows them.
        """


class View:
    """
    The state as seen by one request, including the changes it has made.

    :ivar revision: the revision of the state before this request's changes.
    :ivar reported: the revision for headers, until the request changes a key.
    :ivar index: the revision assigned to this request's changes.
    :ivar changes: everything that the request has changed so far.
    :ivar has_changed_keys: whether the changes include any etcd key.
    :ivar bulk_step: how many keys are listed or fetched in one step.
    :ivar needs_state: false once the rest of the evaluation no longer reads the state.
    """

    def __init__(
        self,
        state: State,
        revision: int,
        index: int,
        limit: float,
        step: int,
        past: Past | None = None,
        reported: int = 0,
        *,
        is_full_etcd: bool = True,
        get_all: Callable[[list[str]], list[bytes | None]] | None = None,
    ) -> None:
        """
        Start with no pending writes; the request may scan up to ``limit`` keys.

        :param step: the work after which to yield, in units of examined keys.
        :param past: given if only this node evaluates the request. A command in the log
            has none, so that every node and every release applies the command alike.
        :param is_full_etcd: false if the result has to be that of wire version 4.
        :param get_all: the :meth:`BulkState.get_all` of ``state``, if it has one.
        """
        self._get_all = get_all
        self.past = past
        self.is_full_etcd = is_full_etcd
        self.state = state
        self.revision = revision
        self.reported = reported or revision
        self.index = index
        self.changes: Changes = {}
        self.has_changed_keys = False
        self.limit = limit
        self.step = step
        self.bulk_step = _BULK_FACTOR * step
        self.needs_state = True
        #: The keys that the request has created, in order.
        self._created: list[str] = []
        self._examined = self._paused_at = 0
        self._response_bytes = 0

    @property
    def header_revision(self) -> int:
        """The revision for the header of a response that is made now."""
        return self.index if self.has_changed_keys else self.reported

    def should_yield(self) -> bool:
        """Return whether the evaluation should pause now to let other work run."""
        if self._examined - self._paused_at < self.step:
            return False
        self._paused_at = self._examined
        return True

    def count(self, work: int) -> None:
        """Add to the request's cost; raise ``EtcdError`` if it exceeds the limit."""
        self._examined += work
        if self._examined > self.limit:
            raise too_many_keys(self.limit)

    def count_range(self) -> None:
        """Add the cost of finding the start of a range."""
        self.count(_RANGE_WORK)

    def count_bulk(self, work: int) -> None:
        """Like :meth:`count`, for work that is quick and so needs fewer pauses."""
        self._paused_at += work - work // _BULK_FACTOR
        self.count(work)

    def delete_all(
        self, span: Span, *, shows_previous: bool
    ) -> Steps[tuple[int, list[object]]]:
        """
        Delete the etcd keys in a span; return their number, and the keys if wanted.

        With :attr:`is_full_etcd`, the deleted keys do not count towards the limit. Each
        key can be deleted only once, so the size of the store bounds that work.
        """
        limit = self.limit
        previous = []
        if self.is_full_etcd:
            self.limit = inf
        try:
            names = yield from self.names(span)
            began = self._examined - len(names)
            if self.is_full_etcd and not shows_previous:
                yield from self._delete_in_runs(names)
            else:
                for name in names:
                    before = self.key_value(name)
                    assert before is not None
                    if shows_previous:
                        previous.append(self.show(before))
                    self.replace(name, before, None)
                    if self.should_yield():
                        yield
        finally:
            self.limit = limit
        if self.is_full_etcd:
            # The next pause must not come any later.
            self._paused_at -= self._examined - began
            self._examined = began
            self.count(0)
        return len(names), previous

    def _delete_in_runs(self, names: list[str]) -> Steps[None]:
        """Delete existing keys like :meth:`replace`, without decoding their values."""
        changes = self.changes
        for start in range(0, len(names), self.step):
            run = names[start : start + self.step]
            for name, lease in zip(run, self.leases_of(run), strict=True):
                changes[name] = None
                if lease:
                    changes[attachment_of(lease, name)] = None
            self.has_changed_keys = True
            if self.should_yield():
                yield

    def count_bytes(self, size: int) -> None:
        """Add to the response's size; raise ``EtcdError`` if it exceeds the limit."""
        self._response_bytes += size + _KEY_OVERHEAD
        if self._response_bytes > MAX_RESPONSE_BYTES:
            raise response_too_large(MAX_RESPONSE_BYTES)

    # Reading. With ``at``, that state is read, without the request's own changes.

    def get(self, name: str, *, at: KeyState | None = None) -> Stored | None:
        if at is not None:
            return at.get(name)
        if name not in self.changes:
            return self.state.get(name)
        change = self.changes[name]
        return None if change is None else (self.index, change[0].encode())

    def key_value(self, name: str, *, at: KeyState | None = None) -> KeyValue | None:
        stored = self.get(name, at=at)
        self.count(1 if stored is None else 1 + (len(stored[1]) >> 10))
        return (
            None if stored is None else KeyValue.read(name, stored, self.is_full_etcd)
        )

    def leases_of(self, names: list[str]) -> list[int | None]:
        """
        Return each key's lease, which may be 0; ``None`` for a missing key.

        The cost that this counts is not the same on all nodes, so no limit may apply.
        """
        is_unchanged = self.changes.keys().isdisjoint(names)
        if self._get_all is None or not (is_unchanged and self.is_full_etcd):
            return [it.lease if it else None for it in map(self.key_value, names)]
        self.count(len(names))
        return leases_in(self._get_all(names), INDEX_BYTES)

    def records(self, names: list[str], at: BulkState | None) -> list[bytes]:
        """
        Return the records of existing keys, each at the cost of :meth:`key_value`.

        :param names: sorted, if the request has changed anything.
        """
        if at is not None:
            found = at.get_all(names)
        elif self._get_all is None:
            found = [*map(self._record, names)]
        else:
            found = self._get_all(names)
            for name in self.changes.keys() & names:
                found[bisect_left(names, name)] = self._record(name)
        records = cast("list[bytes]", found)
        kilobytes = sum([(size - INDEX_BYTES) >> 10 for size in map(len, records)])
        self.count_bulk(len(records) + kilobytes)
        return records

    def _record(self, name: str) -> bytes | None:
        stored = self.get(name)
        return None if stored is None else encode_index(stored[0]) + stored[1]

    def first_names(
        self, span: Span, wanted: int | None, at: BulkState | None, is_descending: bool
    ) -> Steps[tuple[list[str], int]]:
        """Return up to ``wanted`` of a span's :meth:`names`, and the number of all."""
        names = yield from self.names(span, at=at)
        if is_descending:
            names.reverse()
        return names[:wanted], len(names)

    def names(self, span: Span, *, at: KeyState | None = None) -> Steps[list[str]]:
        """Return the sorted names of the stored keys in ``span``."""
        if span.is_one_key:
            self.count(1)
            return [span.first] if self.get(span.first, at=at) else []
        self.count_range()
        state, changes = (self.state, self.changes) if at is None else (at, {})
        created: list[str] = []
        if at is None and self._created:
            first = bisect_left(self._created, span.first)
            last = bisect_left(self._created, span.stop)
            created = self._created[first:last]
            self.count(len(created))
        found: list[str] = []
        names = state.names(span.prefix, span.first)
        while some := [*islice(names, self.bulk_step)]:
            if span.end is not None and some[-1] >= span.end:
                some = some[: bisect_left(some, span.end)]
                names = iter(())
            self.count_bulk(len(some))
            found += [it for it in some if changes.get(it, True)] if changes else some
            if self.should_yield():
                yield
        return sorted(found + created) if created else found

    def show(self, found: KeyValue, *, keys_only: bool = False) -> object:
        """
        Format a key-value pair for the response.

        This counts towards the limits on the request's cost and the response's size.
        """
        self.count_bytes(len(found.key) + (0 if keys_only else len(found.value)))
        self.count(CHANGE_WORK)
        return found.shown(keys_only=keys_only)

    def show_all(
        self, names: list[str], fields: Range, at: BulkState | None
    ) -> Steps[tuple[list[object], int]]:
        """Format existing keys for a range; return the items, and how many keys fit."""
        shown = []
        for name in names:
            found = self.key_value(name, at=at)
            assert found is not None
            shown.append(self.show(found, keys_only=fields.keys_only))
            if self.should_yield():
                yield
        return shown, len(names)

    def is_unchanged_since(self, revision: int) -> bool:
        """
        Return whether no etcd request has changed a key since a revision.

        This decides whether a command in the log may read that revision. Only nodes of
        0.5.0 and earlier submit such commands; see
        :mod:`hraftd.node.kv.etcd.past_ranges`.
        """
        created = self.state.get(CREATED)
        if created is None:
            # No key was ever created.
            return True
        if created[1] != TRACKS_ALL.encode():
            return revision == self.revision
        return revision >= created[0]

    # Writing.

    def replace(
        self, name: str, before: KeyValue | None, after: KeyValue | None
    ) -> None:
        """Set or delete an etcd key, and update the attachment key for its lease."""
        self.count(CHANGE_WORK)
        self.has_changed_keys = True
        for changed, value in values_to_store(name, before, after).items():
            self.changes[changed] = None if value is None else (value, None)
        if before is None:
            insort(self._created, name)

    def discard(self, keeping: Changes) -> None:
        """Roll back to ``keeping``, the changes that preceded this request."""
        self.changes = keeping
        self._created = []
        self.has_changed_keys = False

    def finish(self) -> Changes:
        """Return the changes, after updating the ``etcd/created`` key if necessary."""
        if self.has_changed_keys:
            self.changes[CREATED] = TRACKS_ALL, None
        return self.changes


def names_in(
    state: BulkState, span: Span, count: int, is_descending: bool
) -> Iterator[str]:
    """Yield the first ``count`` names in a span, which must have that many."""
    if is_descending:
        return islice(state.names_before(span.stop), count)
    return islice(state.names(span.prefix, span.first), count)


def too_many_keys(limit: float) -> EtcdError:
    return EtcdError(413, f"the request examines more than {limit} keys")


def response_too_large(limit: int) -> EtcdError:
    message = f"the response exceeds {limit} bytes; set a limit in the request"
    return EtcdError(413, message)

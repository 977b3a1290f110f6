"""
Key expiry: each key's deadline, and the cluster clock that deadlines refer to.

The clock is a count of milliseconds that advances only when a log entry says so. It is
therefore the same on all nodes, and stands still between such entries. It is not the
time of day; :mod:`hraftd.node.gateway.expiry` measures how much time has passed. A key
that is set with a TTL gets a *deadline* on this clock. Expired keys, too, are removed
only by a log entry, never by a local clock, so at each index a key exists on all nodes
or on none.

Deadlines are stored by key, which is all that a snapshot contains. A *queue* in time
order finds the expired keys without scanning the others. Most deadlines are postponed
or removed before they arrive, so the queue is kept lazily: each key has an item at or
*before* its deadline, and a renewal leaves that item where it is. An item that no
longer matches a deadline is *stale*. It is moved or dropped when its time comes, or
when the queue has twice as many items as there are deadlines.

Nodes have different stale items, so no result may depend on them.
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import TYPE_CHECKING

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.records import OrderedRecords

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Sequence

    from hraftd.node.kv.records import Leaf

#: The maximum value of the clock, and of a TTL. Their sum, a deadline, fits in 64 bits.
MAX_MILLISECONDS = 2**63 - 1

#: The length of a deadline in bytes, and in hexadecimal digits.
_DEADLINE = 8
_DIGITS = 2 * _DEADLINE

#: How far ahead of the clock :attr:`TTLTable.next_due` is exact. While keys have a TTL,
#: the clock advances at least this often.
_LOOKAHEAD_SECONDS = 1

#: The items that are swept for each deadline that is replaced or removed. That ends a
#: pass through the queue before the remaining deadlines can all be removed.
_SWEEP_FACTOR = 4

#: How many items :meth:`TTLTable.peek_due` examines for each key that it may return.
_PEEK_FACTOR = 5


def deadlines_until(now: int) -> tuple[bytes, bytes]:
    """Return the range of the encoded deadlines that have passed at a time."""
    return b"", (now + 1).to_bytes(_DEADLINE)


class TTLTable:
    """
    The cluster clock, and the expiry time of each key that has a TTL.

    :ivar clock: milliseconds since the cluster first stored a key with a TTL, according
        to the entries applied so far.
    :ivar count: how many keys have a deadline.
    :ivar deadlines: maps each key to its deadline, encoded as a big-endian integer.
    """

    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self.clock = 0
        self.count = 0
        self.deadlines = OrderedRecords(tuning)
        self._tuning = tuning
        #: The items are a time in hexadecimal digits followed by the key; the records
        #: are empty.
        self._queue = OrderedRecords(tuning)
        #: Where the next sweep of the queue begins.
        self._swept = ""
        #: At least the length of the queue, which takes a while to compute.
        self._queued = 0

    def advance(self, now: int) -> None:
        """Advance the clock to ``now``; it never moves backwards."""
        # Leaders never go back in time. If a log did so anyway, moving the clock back
        # would make keys set afterwards expire too early.
        self.clock = max(self.clock, now)

    def set_ttl(self, keys: Iterable[str], milliseconds: int) -> None:
        """Make keys expire in ``milliseconds``, replacing any previous deadlines."""
        encoded = (self.clock + milliseconds).to_bytes(_DEADLINE, "big")
        # A key may appear twice, but counts once.
        moved = [*dict.fromkeys(keys)]
        before = self.deadlines.get_all(moved)
        self.deadlines.put_all(moved, [encoded] * len(moved))
        self.count += before.count(None)
        sooner = {
            key: old
            for key, old in zip(moved, before, strict=True)
            if old is None or old > encoded
        }
        if sooner:
            self._enqueue([encoded.hex() + key for key in sooner])
            self._dequeue([old.hex() + key for key, old in sooner.items() if old])

    def clear_ttl(self, keys: Sequence[str]) -> None:
        """Remove the TTLs of these keys, if they have any."""
        if self.count and (found := self.deadlines.find_all(keys)):
            self.deadlines.remove_all([*found])
            self.count -= len(found)
            self._dequeue([deadline.hex() + key for key, deadline in found.items()])

    def clear_batch(self, prefix: str) -> bool:
        """
        Remove the TTLs of some keys with a prefix; return whether there were any.

        Their items stay in the queue, for :meth:`sweep`.
        """
        keys = self.deadlines.remove_batch(prefix)
        self.count -= len(keys)
        return bool(keys)

    def left(self, key: str) -> int:
        """Return the milliseconds until a key expires, or 0 if it has no TTL."""
        deadline = self.deadlines.get(key)
        if deadline is None:
            return 0
        return max(int.from_bytes(deadline, "big") - self.clock, 0)

    @property
    def next_due(self) -> int | None:
        """
        A time before which no key expires; ``None`` if no key has a deadline.

        It is the earliest deadline, unless that is far off or follows many stale items.
        """
        if not self.count:
            return None
        if not self._queue.has_draft:
            next(self.due(1, self.clock + 1000 * _LOOKAHEAD_SECONDS), None)
        return int(next(self._queue.keys("", ""))[:_DIGITS], 16)

    def due(self, limit: int, now: int = 0) -> Generator[None, None, list[str]]:
        """
        Return up to ``limit`` expired keys, ordered by deadline and then by key.

        Deadlines are compared with ``now`` or the cluster clock, whichever is later.
        This yields only while it is correcting many stale items.
        """
        # The first item of the next millisecond.
        end = f"{max(self.clock, now) + 1:0{_DIGITS}x}"
        found: list[str] = []
        examined = 0
        while len(found) < limit:
            rest = self._queue.keys("", found[-1] + "\0" if found else "")
            items = [*takewhile(end.__gt__, islice(rest, self._tuning.keys_at_once))]
            if not items:
                break
            stale = self._correct(items)
            # A corrected item may belong anywhere after its old place.
            found += items[: items.index(stale[0])] if stale else items
            examined += len(items) if stale else 0
            if examined >= self._tuning.step_keys:
                examined = 0
                yield
        return [item[_DIGITS:] for item in found[:limit]]

    def peek_due(self, limit: int, now: int) -> list[str]:
        """
        Like :meth:`due`, but change nothing, so that a draft may be in progress.

        The result is incomplete if most of the first items are stale.
        """
        end = f"{now + 1:0{_DIGITS}x}"
        items = islice(self._queue.keys("", ""), _PEEK_FACTOR * limit)
        keys = [*dict.fromkeys(it[_DIGITS:] for it in takewhile(end.__gt__, items))]
        deadlines = self.deadlines.find_all(keys)
        return [key for key, it in deadlines.items() if it.hex() < end][:limit]

    # The queue.

    def sweep(self, limit: int) -> bool:
        """Correct up to ``limit`` items if the queue is too long; return if it was."""
        if self._queued > 2 * self.count:
            self._queued = len(self._queue)
        if self._queued <= 2 * self.count or self._queue.has_draft:
            return False
        items = [*islice(self._queue.keys("", self._swept), limit)]
        self._swept = items[-1] + "\0" if len(items) == limit else ""
        self._correct(items)
        return True

    def _correct(self, items: list[str]) -> list[str]:
        """Move or drop the stale ones among some items, and return them."""
        keys = [item[_DIGITS:] for item in items]
        deadlines = self.deadlines.get_all(keys)
        stale = []
        moved = []
        for item, key, deadline in zip(items, keys, deadlines, strict=True):
            correct = None if deadline is None else deadline.hex() + key
            if item != correct:
                stale.append(item)
                if correct is not None:
                    moved.append(correct)
        if stale:
            self._queue.remove_all(stale)
            self._enqueue(moved)
        return stale

    def _enqueue(self, items: list[str]) -> None:
        self._queue.put_all(items, [b""] * len(items))
        self._queued += len(items)

    def _dequeue(self, items: list[str]) -> None:
        """Remove the items for former deadlines. A renewed key has another item."""
        if items:
            self._queue.remove_all(items)
            self.sweep(_SWEEP_FACTOR * len(items))

    # Drafts: see OrderedRecords.

    def draft(self) -> TTLTable:
        """Return a working copy of the table, to be modified and then adopted."""
        draft = TTLTable(self._tuning)
        draft.clock = self.clock
        draft.count = self.count
        draft._swept = self._swept
        draft._queued = self._queued
        draft.deadlines = self.deadlines.draft()
        draft._queue = self._queue.draft()
        return draft

    @property
    def effort(self) -> int:
        return self.deadlines.effort + self._queue.effort

    def adopt(self, draft: TTLTable) -> list[Leaf]:
        self.clock = draft.clock
        self.count = draft.count
        self._swept = draft._swept
        self._queued = draft._queued
        return [
            *self.deadlines.adopt(draft.deadlines),
            *self._queue.adopt(draft._queue),
        ]

    # Snapshots.

    def load(self, key: str, deadline: bytes, later: int = 0) -> None:
        """
        Add a deadline from a snapshot.

        :param later: milliseconds to add to the deadline.
        :raises CodecError: if the deadline is malformed, or the key already has a
            deadline.
        """
        if len(deadline) != _DEADLINE:
            raise CodecError(
                f"the expiry time of key {key[:99]!r} must be {_DEADLINE} bytes long"
            )
        if self.deadlines.get(key) is not None:
            raise CodecError(f"the key {key[:99]!r} has more than one expiry time")
        moved = int.from_bytes(deadline, "big") + later
        encoded = min(max(moved, 0), 2 * MAX_MILLISECONDS).to_bytes(_DEADLINE, "big")
        self.deadlines.put_all((key,), (encoded,))
        self._enqueue([encoded.hex() + key])
        self.count += 1

    def release(self) -> list[Leaf]:
        """Remove all expiry times; return the old data to be freed incrementally."""
        self.count = 0
        return self.deadlines.release() + self._queue.release()

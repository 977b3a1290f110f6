"""
One server's in-memory view of the replicated log.

A :class:`Log` knows the term of each entry, and which entries are configurations. It
keeps only the latest entries in memory: those that this server still needs, and some
more for followers that are slightly behind. Older entries are only on disk, and the
oldest have been replaced by a snapshot. The rules for appending are in
:mod:`hraftd.raft.consensus`; the storage layer writes the log to disk.

Each index is in one of four ranges::

      compacted     term known, on disk   in memory      no entry yet
    ...............|.....................|..............|..............
             first_index - 1       memory_index     last_index

Raft 5.3 (consistency check, Log Matching), 5.4.1 (up-to-date), 7 (the log after a
snapshot); dissertation 4.1 (a configuration is in force when it is appended), 5.1 (what
a snapshot replaces).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import chain
from typing import TYPE_CHECKING

from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Position
from hraftd.raft.weights import Weights

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hraftd.raft.messages import Entry, Snapshot

#: The bytes that an entry takes in a message besides its command.
ENTRY_OVERHEAD = 16


class Compacted(LookupError):
    """A snapshot has replaced the entry; its term is not known any more."""


def size_of(entry: Entry) -> int:
    """Return roughly how many bytes an entry takes in a message, and in memory."""
    payload = entry.payload
    return ENTRY_OVERHEAD + (len(payload) if isinstance(payload, bytes) else 0)


class Log:
    """
    A sequence of log entries; the oldest may be compacted, or only on disk.

    The term of a compacted entry is unknown, and asking for it raises :exc:`Compacted`.
    Returning a placeholder such as 0 would be unsafe, because it could match the term
    in a request by chance (see etcd commit 76f1249).

    :ivar snapshot: this server's latest snapshot, or ``None`` if it has none.
    :ivar snapshot_index: the last index that the snapshot covers, or 0 if there is no
        snapshot.
    :ivar snapshot_term: the term of that entry, or 0 if there is no snapshot.
    :ivar first_index: the index of the first entry that a leader can send. That entry
        is not compacted, and the term of the entry before it is known.
    :ivar memory_index: the last index whose entry is not in memory.
    :ivar configuration: the configuration in force, which is the latest in the log,
        committed or not.
    :ivar configuration_index: the index of the entry with that configuration.
    :ivar weights: the work of applying the entries from ``first_index`` on.
    """

    def __init__(
        self,
        entries: Sequence[Entry] = (),
        snapshot: Snapshot | None = None,
        weigh: Callable[[bytes], int] | None = None,
        older: Iterable[Sequence[Entry]] = (),
    ) -> None:
        """
        Create a log from the entries and snapshot that were loaded from disk.

        :param entries: the stored entries. The first few may also be covered by the
            snapshot.
        :param weigh: returns a command's weight; by default, each weighs 1.
        :param older: batches of entries that precede ``entries``, and are not kept in
            memory. They count as committed and applied.
        :raises ValueError: if the entries are not consecutive, or if there is a gap
            between the snapshot and the first entry.
        """
        self._weigh = weigh
        batches = chain(older, [entries])
        self._begin(next(batches), snapshot)
        for batch in batches:
            self._drop(self.last_index)
            self.append(batch)
        if self.last_index < self.snapshot_index:
            raise ValueError(
                f"the log ends at index {self.last_index}, before the end of its "
                f"snapshot at index {self.snapshot_index}"
            )

    def _begin(self, entries: Sequence[Entry], snapshot: Snapshot | None) -> None:
        """Replace the log's contents with these entries and this snapshot."""
        self.snapshot = snapshot
        self.snapshot_index = 0 if snapshot is None else snapshot.last_index
        self.snapshot_term = 0 if snapshot is None else snapshot.last_term
        base = Configuration() if snapshot is None else snapshot.configuration
        self._configurations = [(self.snapshot_index, base)]
        self._use_latest_configuration()
        #: The first index of each term, with that term. The first pair is the entry
        #: right before ``first_index``. Terms never decrease along a log.
        self._terms = [(self.snapshot_index, self.snapshot_term)]
        if entries and entries[0].index <= self.snapshot_index:
            self._terms = [(entries[0].index, entries[0].term)]
            entries = entries[1:]
        self.memory_index = self.last_index = self._terms[0][0]
        self.first_index = self.memory_index + 1
        self._entries: list[Entry] = []
        #: The cumulative size of the log at the end of each entry in memory, and before
        #: the first of them. So the size of any range takes one subtraction.
        self._ends: list[int] = []
        self._start = 0
        self.weights = Weights(self.last_index)
        self.append(entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry; for an empty log, the snapshot's term or 0."""
        return self._terms[-1][1]

    @property
    def end(self) -> Position:
        """The term and index of the last entry."""
        return Position(self.last_term, self.last_index)

    def _use_latest_configuration(self) -> None:
        """Use the latest configuration, committed or not (dissertation 4.1)."""
        self.configuration_index, self.configuration = self._configurations[-1]

    def configuration_at(self, index: int) -> Configuration:
        """
        Return the configuration that was in force at ``index``.

        :raises Compacted: if the index is before the snapshot's last index.
        """
        return self.configurations_since(index)[0]

    def configurations_since(self, index: int) -> list[Configuration]:
        """
        Return the configuration in force at ``index``, and all later configurations.

        :raises Compacted: if the index is before the snapshot's last index.
        """
        since: list[Configuration] = []
        for first, configuration in reversed(self._configurations):
            since.insert(0, configuration)
            if first <= index:
                return since
        raise Compacted(f"the configuration at index {index} has been compacted")

    def configurations_until(self, index: int) -> list[Configuration]:
        """Return the configurations from the snapshot's last index up to ``index``."""
        return [one for first, one in self._configurations if first <= index]

    def term_at(self, index: int) -> int | None:
        """
        Return the term of the entry at ``index``; ``None`` if the log is shorter.

        :raises Compacted: if the index is less than ``first_index - 1``.
        """
        if index > self.last_index:
            return None
        first, term = self._terms[-1]
        if index >= first:
            return term
        return self._terms[self._run_of(index)][1]

    def _run_of(self, index: int) -> int:
        """Return the position in ``_terms`` of the pair that covers ``index``."""
        position = bisect_right(self._terms, index, key=_first)
        if position == 0:
            raise Compacted(
                f"entry {index} has been compacted; the log begins at index "
                f"{self.first_index}"
            )
        return position - 1

    def matches(self, index: int, term: int) -> bool:
        """
        Whether this log holds an entry of that index and term (Raft 5.3).

        :raises Compacted: if the index is less than ``first_index - 1``.
        """
        return self.term_at(index) == term

    def contains(self, position: Position) -> bool:
        """Whether this log holds an entry, or may have compacted it."""
        oldest = self.first_index - 1
        if position.last_index < oldest:
            return position.term <= (self.term_at(oldest) or 0)
        return self.matches(position.last_index, position.term)

    def is_up_to_date(self, last_log_index: int, last_log_term: int) -> bool:
        """
        Whether a log with that last entry is at least as up-to-date as this one.

        The log with the higher last term is more up-to-date; if the terms are equal,
        the longer log is (Raft 5.4.1).
        """
        return (last_log_term, last_log_index) >= (self.last_term, self.last_index)

    def first_index_of_term(self, index: int) -> int:
        """
        Return the first index whose entry has the same term as the entry at ``index``.

        Entries that the snapshot covers do not count. There must be an entry at
        ``index``.
        """
        first, _ = self._terms[self._run_of(index)]
        return max(first, self.snapshot_index + 1)

    def last_index_of_term(self, term: int) -> int | None:
        """Return the index of the last known entry with the given term, or ``None``."""
        after = bisect_right(self._terms, term, key=_term)
        if after == 0 or self._terms[after - 1][1] != term:
            return None
        return (
            self._terms[after][0] - 1 if after < len(self._terms) else self.last_index
        )

    def term_edges(self, count: int) -> list[Position]:
        """Return the first and last known entries of the latest ``count`` terms."""
        edges: set[Position] = set()
        last = self.last_index
        for first, term in reversed(self._terms[-count:]):
            edges.update((Position(term, first), Position(term, last)))
            last = first - 1
        return sorted(edges)

    # The entries themselves.

    def between(self, first: int, last: int) -> tuple[Entry, ...]:
        """
        Return the in-memory entries from ``first`` to ``last`` inclusive.

        :raises LookupError: if the first entry is not in memory.
        """
        if first <= self.memory_index:
            raise LookupError(f"entry {first} is not in memory")
        if last < first:
            return ()
        offset = self.memory_index + 1
        return tuple(self._entries[first - offset : last + 1 - offset])

    def batch(
        self, first: int, max_bytes: int, last: int | None = None
    ) -> tuple[Entry, ...]:
        """
        Return as many entries as fit in ``max_bytes``, starting at ``first``.

        The first entry, if there is one, is returned even if it exceeds the limit.

        :param last: the highest index to include; ``None`` means the end of the log.
        :raises LookupError: if the first entry is not in memory.
        """
        if last is None:
            last = self.last_index
        # A single entry always fits, and usually there is only one.
        if first < last:
            limit = self._bytes_before(first) + max_bytes
            fitting = self.memory_index + bisect_right(self._ends, limit)
            last = min(last, max(first, fitting))
        return self.between(first, last)

    def size_between(self, first: int, last: int) -> int:
        """Return the total size of the in-memory entries from ``first`` to ``last``."""
        return self._bytes_before(last + 1) - self._bytes_before(first)

    def _bytes_before(self, index: int) -> int:
        """
        Return the total size of the entries before ``index``.

        ``index`` must be at most ``last_index + 1``.
        """
        before = index - self.memory_index - 1
        return self._ends[before - 1] if before > 0 else self._start

    def append(self, entries: Sequence[Entry]) -> None:
        """
        Append entries. Any configuration among them takes effect immediately.

        :raises ValueError: if their indexes do not continue the log without a gap.
        """
        end = self._bytes_before(self.last_index + 1)
        for entry in entries:
            if entry.index != self.last_index + 1:
                raise ValueError(
                    f"entry {entry.index} does not follow entry {self.last_index}"
                )
            self.last_index = entry.index
            self._entries.append(entry)
            end += size_of(entry)
            self._ends.append(end)
            if self._weigh is not None and isinstance(entry.payload, bytes):
                self.weights.append(self._weigh(entry.payload))
            else:
                self.weights.append(1)
            if entry.term != self._terms[-1][1]:
                self._terms.append((entry.index, entry.term))
            if (
                isinstance(entry.payload, Configuration)
                and entry.index > self.snapshot_index
            ):
                self._configurations.append((entry.index, entry.payload))
                self._use_latest_configuration()

    def truncate(self, index: int) -> None:
        """
        Delete the entry at that index and all later ones (Raft 5.3).

        Any configuration in the deleted entries ceases to be in force (failing to
        revert it was a bug in Camunda, issue 57393).

        :raises LookupError: if the entry is not in memory. Only committed entries are
            evicted from memory, and they must never be deleted.
        """
        if index <= self.memory_index:
            raise LookupError(f"entry {index} is not in memory")
        del self._entries[index - self.memory_index - 1 :]
        del self._ends[index - self.memory_index - 1 :]
        self.weights.truncate(index)
        self.last_index = index - 1
        while self._terms[-1][0] >= index:
            self._terms.pop()
        while self.configuration_index >= index:
            self._configurations.pop()
            self._use_latest_configuration()

    def forget(self, index: int, max_entries: int, max_bytes: int) -> None:
        """
        Evict entries up to ``index`` from memory, oldest first, to meet the limits.

        Entries after ``index`` stay in memory regardless of the limits. Each eviction
        has to move all the remaining entries, so nothing is evicted until the entries
        up to ``index`` make up at least a sixteenth of those in memory.

        :param max_entries: the maximum number of entries to keep in memory. Each counts
            by its weight.
        :param max_bytes: their maximum total size.
        """
        # Removing entries from the front of a list moves all the others. Without this
        # condition, that would happen a thousand times after starting with a million
        # entries.
        if index - self.memory_index < len(self._entries) // 16:
            return
        enough = self._bytes_before(self.last_index + 1) - max_bytes
        kept = self.weights.count_within(self.last_index, max_entries)
        too_many = len(self._entries) - kept
        if enough > self._start:
            too_many = max(too_many, bisect_left(self._ends, enough) + 1)
        if too_many > 0:
            self._drop(min(index, self.memory_index + too_many))

    def _drop(self, index: int) -> None:
        """Remove the entries up to ``index`` from memory."""
        if index > self.memory_index:
            self._start = self._bytes_before(index + 1)
            del self._entries[: index - self.memory_index]
            del self._ends[: index - self.memory_index]
            self.memory_index = index

    # Snapshots: Raft 7.

    def compact(self, snapshot: Snapshot, first_index: int) -> None:
        """
        Record that a local snapshot has replaced the start of the log on disk.

        :param first_index: the index of the first entry that is still on disk or, if
            the snapshot replaced them all, the index that follows the snapshot.
        :raises ValueError: if the log does not hold the snapshot's last entry.
        """
        if not self.matches(snapshot.last_index, snapshot.last_term):
            raise ValueError(
                f"the log does not contain entry {snapshot.last_index} with term "
                f"{snapshot.last_term}"
            )
        self._begin_after(min(first_index, snapshot.last_index))
        self._configurations = [
            (snapshot.last_index, snapshot.configuration),
            *(one for one in self._configurations if one[0] > snapshot.last_index),
        ]
        self._use_latest_configuration()
        self.snapshot = snapshot
        self.snapshot_index = snapshot.last_index
        self.snapshot_term = snapshot.last_term

    def install(self, snapshot: Snapshot) -> None:
        """
        Replace this log with another server's snapshot.

        If this log contains the snapshot's last entry, with the same term, the entries
        after it are kept. Otherwise the whole log is discarded (figure 13, steps 6 and
        7).
        """
        index = snapshot.last_index
        term = snapshot.last_term
        kept: tuple[Entry, ...] = ()
        # The snapshot goes further than the commit index, and all entries after that
        # are in memory.
        if index <= self.last_index and self.matches(index, term):
            kept = self.between(index + 1, self.last_index)
        self._begin(kept, snapshot)

    def _begin_after(self, index: int) -> None:
        """Discard the entries up to ``index``, remembering the last one's term."""
        position = self._run_of(index)
        self._terms[: position + 1] = [(index, self._terms[position][1])]
        self.first_index = index + 1
        self.weights.begin_after(index)
        self._drop(index)


def _first(run: tuple[int, int]) -> int:
    return run[0]


def _term(run: tuple[int, int]) -> int:
    return run[1]

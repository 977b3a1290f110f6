"""
When etcd's keys were deleted, which nodes remember for longer than other changes.

A key that exists has the index of its last change. With the deletions, that shows
whether a range has changed since a revision (:mod:`hraftd.node.kv.etcd.resuming`).

Snapshots carry this record, so that it survives a restart and reaches a follower that
has fallen behind. A backup is a snapshot too, so the record must never hold a value.
Nodes remember different amounts, so no command in the log may depend on it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from itertools import accumulate
from math import inf
from operator import itemgetter
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.etcd.layout import KEYS, LAST_CHARACTER, common_prefix

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.layout import Span

#: Begins the encoded record, followed by the number of its format.
MARK = b"\0etcd deletions "
_FORMAT = MARK + b"1\n"

#: The bytes that a deletion takes besides its key, at most.
_OVERHEAD = 16

_INDEX = itemgetter(1)

_Encoded = tuple[int, list[tuple[str, int]], dict[str, int]]


class Deletions:
    """
    A bounded record of deletions.

    :ivar start: the index after which every deletion was added, and no restore or
        recovery has happened; ``None`` if it is not known yet.
    """

    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._max_bytes = tuning.deletion_bytes
        self._max_prefixes = tuning.deletion_prefixes
        self._prefix_length = len(KEYS) + tuning.deletion_prefix_length
        self.start: int | None = 0
        #: Each deleted key with the index of its deletion, sorted.
        self._recent: list[tuple[str, int]] = []
        self._bytes = 0
        #: Every other deletion has a prefix here, with its index or a later one. So
        #: constant deletions under one prefix cast no doubt on the other keys.
        self._older: dict[str, int] = {}

    def __bool__(self) -> bool:
        return bool(self._recent or self._older)

    def add(self, names: list[str], index: int) -> None:
        """Record the deletion of etcd keys, with the same effect as one at a time."""
        while names:
            totals = [*accumulate(map(_size, names), initial=self._bytes)]
            # Up to the first key that does not fit.
            count = min(bisect_right(totals, self._max_bytes, 1), len(names))
            self._insert([(name, index) for name in sorted(names[:count])])
            self._bytes = totals[count]
            names = names[count:]
            while self._bytes > self._max_bytes:
                self._summarise_oldest()

    def _insert(self, deletions: list[tuple[str, int]]) -> None:
        """Insert sorted deletions, all at once if no other lies between them."""
        start = bisect_left(self._recent, deletions[0])
        if start == bisect_left(self._recent, deletions[-1], start):
            self._recent[start:start] = deletions
        else:
            for each in deletions:
                insort(self._recent, each)

    def _summarise_oldest(self) -> None:
        """Reduce at least a quarter of the recent deletions to prefixes."""
        last = sorted(map(_INDEX, self._recent))[len(self._recent) // 4]
        length = self._prefix_length
        older = [(name[:length], at) for name, at in self._recent if at <= last]
        self._recent = [each for each in self._recent if each[1] > last]
        self._bytes = sum(_size(name) for name, _ in self._recent)
        older += self._older.items()
        self._older = summarise(sorted(older), self._max_prefixes)

    def since(self, span: Span, after: int) -> list[tuple[str, int]]:
        """Return the known deletions in a span after an index, each with its index."""
        bounds = span.first, span.end or span.prefix + LAST_CHARACTER
        start, end = (bisect_left(self._recent, (name,)) for name in bounds)
        return [each for each in self._recent[start:end] if each[1] > after]

    def is_complete(self, span: Span, after: int) -> bool:
        """Return whether :meth:`since` is certain to omit nothing."""
        return after >= self.complete_after(span)

    def complete_after(self, span: Span) -> float:
        """Return the index after which all of a span's deletions are known."""
        doubts = (
            index
            for prefix, index in self._older.items()
            if prefix in span or span.first.startswith(prefix)
        )
        return inf if self.start is None else max([self.start, *doubts])

    def forget(self) -> None:
        """Drop everything, because the state was replaced."""
        self.start = None
        self._recent = []
        self._older = {}
        self._bytes = 0

    def encode(self) -> bytes:
        """Encode the record for a snapshot. :attr:`start` must be known."""
        return _FORMAT + msgspec.msgpack.encode((self.start, self._recent, self._older))

    def load(self, encoded: bytes) -> None:
        """Replace the record with an encoded one, unless its format is unknown."""
        try:
            parts = msgspec.msgpack.decode(encoded.removeprefix(_FORMAT), type=_Encoded)
        except msgspec.DecodeError, UnicodeDecodeError:
            return
        self.start, self._recent, self._older = parts
        self._bytes = sum(_size(name) for name, _ in self._recent)


def summarise(items: list[tuple[str, int]], most: int) -> dict[str, int]:
    """
    Reduce sorted deletions to a number of prefixes, each with its latest index.

    Branches get equal shares, so that one with many names does not blur the others.
    """
    first, last = items[0][0], items[-1][0]
    prefix = common_prefix(first, last)
    end = len(prefix) + 1
    branches: list[list[tuple[str, int]]] = []
    start = 0
    while start < len(items) and len(branches) <= most:
        stem = items[start][0][:end]
        stop = bisect_right(items, stem, start, key=lambda it: it[0][:end])
        branches.append(items[start:stop])
        start = stop
    if first == last or len(branches) > most:
        return {prefix: max(map(_INDEX, items))}
    merged: dict[str, int] = {}
    for done, branch in enumerate(sorted(branches, key=len)):
        merged |= summarise(branch, (most - len(merged)) // (len(branches) - done))
    return merged


def _size(name: str) -> int:
    return len(name.encode()) + _OVERHEAD

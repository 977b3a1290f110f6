"""
Where keys have been removed, which a node remembers for longer than their values.

A key that exists has the index of its last change. Together with the removals, that
shows whether the rest of a listing is unchanged (:mod:`hraftd.node.kv.listings`). Every
delete adds to this record and few listings read it, so it is not kept sorted, unlike
that of etcd's keys (:mod:`hraftd.node.kv.etcd.deletions`).
"""

from __future__ import annotations

from itertools import repeat
from sys import getsizeof
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.kv.etcd.deletions import summarise

if TYPE_CHECKING:
    from hraftd.common.tuning import Tuning


@define(eq=False)
class Removals:
    """A bounded record of all removals since the history was reset."""

    _tuning: Tuning
    #: Each removed key with the index of its removal, oldest first.
    _recent: list[tuple[str, int]] = field(factory=list)
    _bytes: int = 0
    #: Every other removal has a prefix here, with its index or a later one.
    _older: dict[str, int] = field(factory=dict)

    def add(self, keys: list[str], index: int) -> None:
        """Record that keys were removed at an index."""
        self._recent += zip(keys, repeat(index))
        self._bytes += sum(map(getsizeof, keys))
        if self._bytes > self._tuning.deletion_bytes:
            older = sorted([*self._recent, *self._older.items()])
            self._older = summarise(older, self._tuning.deletion_prefixes)
            self._recent = []
            self._bytes = 0

    def forget(self) -> None:
        """Drop everything, because the state was replaced."""
        self._recent = []
        self._older = {}
        self._bytes = 0

    def may_include(self, prefix: str, after: str, indexes: range) -> bool:
        """Return whether a prefix may have lost a key after ``after`` at some index."""
        return any(
            index in indexes and key > after and key.startswith(prefix)
            for key, index in self._recent
        ) or any(
            index >= indexes.start
            and (stem.startswith(prefix) or prefix.startswith(stem))
            and stem >= after[: len(stem)]
            for stem, index in self._older.items()
        )

"""
A model of the key-value store, which remembers every version of each key.

The checks recompute the effect of each command here, rather than trust the store under
test. The model is as plain as possible, and shares no logic with that store.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Any, Self, assert_never

from attrs import define, field

from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Expire,
    Get,
    Set,
    SetKeepingTTL,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.kv.commands import Operation
    from hraftd.node.kv.conditions import Condition


@define
class Model:
    """The keys and their history. A key is absent until its first change."""

    #: The cluster's clock and the expiry time of each key, in milliseconds.
    clock: int = 0
    deadlines: dict[str, int] = field(factory=dict)
    #: For each key, the indexes of all its changes and what it held after each.
    _changes: dict[str, tuple[list[int], list[Versioned | None]]] = field(factory=dict)

    @classmethod
    def of(cls, state: Mapping[str, Versioned]) -> Self:
        """Return a model that has held these keys from the start."""
        return cls(changes={key: ([0], [found]) for key, found in state.items()})

    def latest(self, key: str) -> Versioned | None:
        return self._changes[key][1][-1] if key in self._changes else None

    def state(self) -> dict[str, Versioned]:
        """Return the keys that exist now."""
        latest = {key: self.latest(key) for key in self._changes}
        return {key: found for key, found in latest.items() if found is not None}

    def record(self, key: str, index: int, found: Versioned | None) -> None:
        """Record that a key holds ``found`` from ``index`` on, and has no TTL."""
        indexes, versions = self._changes.setdefault(key, ([0], [None]))
        indexes.append(index)
        versions.append(found)
        self.deadlines.pop(key, None)

    def first_index_with(
        self, key: str, found: Versioned | None, since: int
    ) -> int | None:
        """Return the first index from ``since`` on at which a key held ``found``."""
        indexes, versions = self._changes.get(key, ([0], [None]))
        for position in range(bisect_right(indexes, since) - 1, len(indexes)):
            if versions[position] == found:
                return max(since, indexes[position])
        return None

    def apply(self, index: int, command: Operation | Transaction | DeletePrefix) -> Any:
        """Carry out a command, and return its result."""
        match command:
            case Set(pairs, ttl):
                for key, value in pairs:
                    self.record(key, index, Versioned(value, index))
                    self._set_ttl(key, ttl)
                return None
            case SetKeepingTTL(key, value):
                deadline = self.deadlines.get(key)
                self.record(key, index, Versioned(value, index))
                if deadline is not None:
                    self.deadlines[key] = deadline
                return None
            case Expire(key, ttl):
                exists = self.latest(key) is not None
                self._set_ttl(key, ttl if exists else None)
                return exists
            case Delete(key):
                exists = self.latest(key) is not None
                self.record(key, index, None)
                return exists
            case DeletePrefix(prefix):
                keys = [key for key in self.state() if key.startswith(prefix)]
                for key in keys:
                    self.record(key, index, None)
                return len(keys)
            case Get(key):
                return self.latest(key)
            case Transaction(conditions, then, otherwise):
                holds = all(map(self.holds, conditions))
                branch = then if holds else otherwise
                results = tuple(self.apply(index, each) for each in branch)
                return TransactionResult(holds, results)
            case _:
                assert_never(command)

    def _set_ttl(self, key: str, ttl: int | None) -> None:
        if ttl is None:
            self.deadlines.pop(key, None)
        else:
            self.deadlines[key] = self.clock + ttl

    def holds(self, condition: Condition) -> bool:
        found = self.latest(condition.key)
        match condition:
            case Exists():
                return found is not None
            case Absent():
                return found is None
            case HasValue(value=value):
                return found is not None and found.value == value
            case ChangedAt(indexes=indexes):
                return found is not None and found.index in indexes
            case NotChangedAt(indexes=indexes):
                return found is None or found.index not in indexes
            case _:
                assert_never(condition)

"""
Every state that one cluster has had, in order.

The first node that applies a log entry adds the resulting state, and every other node
must reach the same state with that entry. A recovery or a replacement of the cluster
begins a new timeline.
"""

from __future__ import annotations

from bisect import bisect_right
from enum import Enum, auto
from itertools import pairwise
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from hraftd.node.kv.store import KeyValueStore
from hraftd.simulator.whole.checks.states import COMPACTED, ETCD_KEYS, State
from hraftd.testing.testbed.checks.model import Model

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: The prefixes of the keys whose requests are all in the history: those of hraftd's own
#: API, and those of etcd's API as they are stored.
OWN = "k/"
ETCD = f"{ETCD_KEYS}e/"
TRACKED = OWN, ETCD

#: The prefix of the locks.
LOCKS = "lock/"


class Cause(Enum):
    """Why the state changed."""

    WRITE = auto()
    EXPIRY = auto()
    RESTORE = auto()


def cause_of(store: KeyValueStore) -> Callable[[], Cause]:
    """Return a function that says why a store has changed since this call."""
    epoch = store.history.epoch
    expired = store.expired

    def cause() -> Cause:
        if store.history.epoch != epoch:
            return Cause.RESTORE
        return Cause.EXPIRY if store.expired != expired else Cause.WRITE

    return cause


def apply_and_observe(
    store: KeyValueStore, log_index: int, command: bytes
) -> tuple[object, list[tuple[int, State]]]:
    """Apply an entry; return its result, and the index and state of each step."""
    steps: list[tuple[int, State]] = []
    apply_batched = store._apply_batched

    def observed(index: int, *rest: Any) -> object:
        result = apply_batched(index, *rest)
        steps.append((index, State.of(store)))
        return result

    vars(store)["_apply_batched"] = observed
    result = KeyValueStore.apply(store, log_index, command)
    del vars(store)["_apply_batched"]
    # The last writes of a batch may have been skipped.
    if not steps or steps[-1][0] != store.client_index(log_index):
        steps.append((store.client_index(log_index), State.of(store)))
    return result, steps


@frozen
class Step:
    """The state after one log entry, or after one of the etcd writes in it."""

    #: The index that clients see.
    index: int
    #: When the first node applied the entry.
    time: float
    cause: Cause
    state: State
    is_floor: bool = False
    #: Whether a node wrote one of etcd's keys with hraftd's own commands, as it does
    #: while it does not know the version of every member.
    is_fallback: bool = False


class Timeline:
    """
    The states of one cluster.

    :ivar steps: the state that the cluster began with, at index 0, and one for each
        command that it has applied.
    :ivar acknowledged: the time and the index of each write's response.
    :ivar revisions: the indexes at which etcd's revision has risen.
    :ivar highest_revision: the highest in the header of a linearizable etcd call.
    :ivar latest_term: the highest term that has had a leader.
    :ivar is_replaced: whether another cluster has taken this one's place.
    """

    def __init__(self, time: float, recovered: State | None = None) -> None:
        self.is_recovered = recovered is not None
        self.is_replaced = False
        self.latest_term = 0
        self.steps = [Step(0, time, Cause.RESTORE, recovered or State({}, 0, {}))]
        self.acknowledged: list[tuple[float, int]] = []
        self.revisions = [1]
        self.highest_revision = 0
        #: The steps of each entry.
        self._by_log_index: dict[int, list[Step]] = {}

    def begin_with(self, state: State) -> None:
        """Replace the empty state of a cluster that has not started yet."""
        [first] = self.steps
        self.steps = [evolve(first, state=state)]

    @property
    def latest(self) -> Step:
        return self.steps[-1]

    @property
    def compacted(self) -> int:
        """The highest etcd revision that a client has compacted."""
        found = (step.state.keys.get(COMPACTED) for step in self.steps)
        return max((int(each.value) for each in found if each), default=0)

    def add(self, log_index: int, step: Step, number: int = 0) -> Step:
        """
        Add a step unless it is known already, and return the known step.

        :param number: how many steps of the same entry precede it.
        """
        known = self._by_log_index.setdefault(log_index, [])
        if number == len(known):
            known.append(step)
            changed = step.state.changed_since(self.latest.state)
            has_changed = any(key.startswith(ETCD_KEYS) for key in changed)
            if has_changed or step.is_floor or step.cause is Cause.RESTORE:
                self.revisions.append(step.index)
            self.steps.append(step)
        return known[number]

    def end_of_revision(self, revision: int) -> float:
        """Return the last index before etcd's revision rose above this one."""
        return next((each - 1 for each in self.revisions if each > revision), inf)

    def at_entry(self, log_index: int) -> Step:
        """Return the last step up to an index of the log."""
        known = self._by_log_index
        last = max((each for each in known if each <= log_index), default=None)
        return self.steps[0] if last is None else known[last][-1]

    def at(self, index: int) -> Step:
        """Return the last step up to an index."""
        return self.steps[bisect_right(self.steps, index, key=attrgetter("index")) - 1]

    def transitions(self) -> Iterator[tuple[State, Step]]:
        """Yield each step but the first, with the state before it."""
        for before, step in pairwise(self.steps):
            yield before.state, step

    def since(self, time: float) -> list[Step]:
        """Return the step that was the latest at this time, and all later ones."""
        later = bisect_right(self.steps, time, key=attrgetter("time"))
        return self.steps[max(later - 1, 0) :]

    def acknowledged_before(self, time: float) -> int:
        """Return the highest index of any write that was acknowledged by a time."""
        return max((index for at, index in self.acknowledged if at < time), default=0)

    def as_model(self) -> Model:
        """Return the history of each key."""
        model = Model.of(self.steps[0].state.keys)
        for before, step in self.transitions():
            for key in step.state.changed_since(before):
                model.record(key, step.index, step.state.keys.get(key))
        return model

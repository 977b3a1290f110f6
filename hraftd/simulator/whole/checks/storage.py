"""
Checks that a node's storage gives back what it has reported as saved.

Once a save is reported, the node acts on it: it acknowledges the entries, or sends its
vote. The other members usually hide one node's loss from the users, so this check
compares each node with a plain model of its own saves.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from attrs import define, evolve, field

from hraftd.raft.messages import HardState

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import PersistentState
    from hraftd.raft.messages import Entry, Snapshot


@define
class _Model:
    cluster_id: str | None
    hard_state: HardState = field(factory=HardState)
    snapshot: Snapshot | None = None
    #: By index. It may include entries that the snapshot has replaced.
    log: dict[int, Entry] = field(factory=dict)

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None,
        snapshot: Snapshot | None,
    ) -> None:
        self.hard_state = hard_state or self.hard_state
        if cluster_id is not None:
            self.cluster_id = cluster_id
        if snapshot is not None:
            self.snapshot = snapshot
            self.log = {}
        while entries and self.log and next(reversed(self.log)) >= entries[0].index:
            self.log.popitem()
        self.log.update((entry.index, entry) for entry in entries)

    def difference(self, loaded: PersistentState, committed: int) -> str | None:
        """Describe how the loaded state differs, if it does."""
        saved = self.hard_state
        found = loaded.hard_state
        # The storage may raise this field up to the commit index.
        least = saved.votes_from
        if least is not None and least < (found.votes_from or 0) <= committed:
            saved = evolve(saved, votes_from=found.votes_from)
        if found != saved:
            return f"{found} instead of {saved}"
        if loaded.cluster_id != self.cluster_id:
            return f"cluster {loaded.cluster_id} instead of {self.cluster_id}"
        if loaded.snapshot != self.snapshot:
            return f"the snapshot {loaded.snapshot} instead of {self.snapshot}"
        covered = self.snapshot.last_index if self.snapshot else 0
        log = _whole_log(loaded)
        for index in sorted({*log, *(each for each in self.log if each > covered)}):
            if log.get(index) != self.log.get(index):
                return f"{log.get(index)} instead of {self.log.get(index)}"
        return None


def _whole_log(state: PersistentState) -> dict[int, Entry]:
    batches = (*state.older_entries, state.entries)
    return {entry.index: entry for batch in batches for entry in batch}


type _Change = "Callable[[_Model], None]"


class SavedData:
    """What one machine's data directory must hold, across the runs of its node."""

    def __init__(self, fail: Callable[[str], None]) -> None:
        self._fail = fail
        #: ``None`` if somebody other than the node has changed the directory.
        self._model: _Model | None = None
        #: The saves and compactions that are not reported yet, and may have happened.
        self._saves: deque[_Change] = deque()
        self._compactions: deque[_Change] = deque()
        self._committed = 0

    def forget(self) -> None:
        self._model = None

    def difference(self, state: PersistentState) -> str | None:
        """Describe how a loaded state differs from what was saved, if it does."""
        models = [] if self._model is None else self._possible(self._model)
        differences = [model.difference(state, self._committed) for model in models]
        return differences[0] if models and all(differences) else None

    def loaded(self, state: PersistentState) -> None:
        if difference := self.difference(state):
            self._fail(f"starts with {difference}")
        log = _whole_log(state)
        self._model = _Model(state.cluster_id, state.hard_state, state.snapshot, log)
        self._saves = deque()
        self._compactions = deque()
        self._committed = state.committed

    def _possible(self, reported: _Model) -> list[_Model]:
        """Return the states that any of the unreported changes could have led to."""
        models = [reported]
        saves = list(self._saves)
        compactions = list(self._compactions)
        for count in range(len(saves) + 1):
            earlier = saves[:count]
            for changes in (earlier, earlier + compactions, compactions + earlier):
                models.append(evolve(reported, log=dict(reported.log)))
                for change in changes:
                    change(models[-1])
        return models

    def replaces(self, entries: Sequence[Entry]) -> bool:
        """Return whether saving these entries would overwrite others."""
        return bool(entries and self._model and entries[0].index in self._model.log)

    def saving(
        self,
        done: Deferred[None],
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None = None,
        *,
        snapshot: Snapshot | None = None,
        **_: object,
    ) -> None:
        def change(model: _Model) -> None:
            model.save(hard_state, entries, cluster_id, snapshot)

        entries = list(entries)
        self._saves.append(change)
        done.addCallback(lambda _: self._apply(change, self._saves))

    def compacting(
        self, done: Deferred[int], snapshot: Snapshot, trailing: int, *_: int
    ) -> None:
        def change(model: _Model) -> None:
            model.snapshot = snapshot

        def compacted(first: int) -> int:
            self._apply(change, self._compactions)
            if not 0 <= snapshot.last_index + 1 - first <= trailing:
                self._fail(f"keeps entries from {first} after {snapshot}")
            return first

        self._compactions.append(change)
        done.addCallback(compacted)

    def _apply(self, change: _Change, unreported: deque[_Change]) -> None:
        assert self._model is not None
        unreported.remove(change)
        change(self._model)

    def noting_commit(self, _: object, index: int) -> None:
        self._committed = max(self._committed, index)

    def reading(
        self, done: Deferred[Sequence[Entry]], first: int, last: int, *_: int
    ) -> None:
        def check(entries: Sequence[Entry]) -> Sequence[Entry]:
            assert self._model is not None
            indexes = range(first, last + 1)[: max(len(entries), 1)]
            if list(entries) != [self._model.log.get(index) for index in indexes]:
                self._fail(f"reads {entries} for entries {first} to {last}")
            return entries

        done.addCallback(check)

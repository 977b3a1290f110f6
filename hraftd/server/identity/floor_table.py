"""
What one server knows of the voters' floors and of its own lineage, and how it is saved.

:mod:`hraftd.server.identity.floors` and :mod:`hraftd.server.identity.lineage` have the
rules. The table is stored apart from the log, so it survives if an older backup is
unpacked over the data directory. It therefore names an entry of the log that it belongs
to, its *anchor*.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.logger import Logger

from hraftd.interfaces import Lineage
from hraftd.raft.messages import NO_POSITION, Position

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.python.failure import Failure

    from hraftd.interfaces import PersistentState
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.log import Log
    from hraftd.server.capabilities import SaveFloors
    from hraftd.server.identity.cluster import ClusterIdentity

#: How many floors of former members are kept. A voter that is far behind may still be
#: sent their promotions.
MAX_FORMER = 64

#: The own floor of a copy that has elected itself, and so can never catch up.
LED_ALONE = Position(2**62, 0)


def usable_floors(
    stored: PersistentState, log: Log
) -> tuple[Mapping[str, Position], Lineage]:
    """Return the stored floors and lineage, except for what describes a later log."""
    if log.contains(stored.lineage.anchor):
        return stored.floors, stored.lineage
    floors = {name: it for name, it in stored.floors.items() if log.contains(it)}
    starts = tuple(it for it in stored.lineage.starts if log.contains(it.first))
    return floors, Lineage(starts=starts)


def last_committed(core: ConsensusModule) -> Position:
    """Return the last entry that a server has, and knows to be committed."""
    return Position(core.log.term_at(core.commit_index) or 0, core.commit_index)


class FloorTable:
    """
    Keeps the floors and the lineage, and passes changes to the algorithm and the disk.

    :ivar floors: by name. The mapping is replaced, never changed.
    """

    _log = Logger()

    def __init__(
        self,
        core: ConsensusModule,
        identity: ClusterIdentity,
        stored: PersistentState,
        save_floors: SaveFloors,
    ) -> None:
        """Begin with the floors and the lineage that the storage has loaded."""
        self._core = core
        self._identity = identity
        self._save_floors = save_floors
        self._cluster_id = identity.cluster_id
        self._is_unsaved = False
        self._has_save_failed = False
        self._saves_running = 0
        self.floors, self.lineage = usable_floors(stored, core.log)
        self._publish()
        if self.lineage != stored.lineage:
            self._is_unsaved = True
            self._log.warn(
                "hraftd.sqlite3-floors is left over from a later database, which had "
                "{entry}; ignoring what it says about entries that this one lacks",
                entry=str(stored.lineage.anchor),
            )

    @property
    def cluster_id(self) -> str:
        return self._identity.cluster_id or ""

    def floor_of(self, name: str) -> Position:
        return self.floors.get(name, NO_POSITION)

    def merge(self, floors: Mapping[str, Position]) -> None:
        """Raise the floors to these positions, and drop the oldest unused floors."""
        self._forget_other_cluster()
        table = dict(self.floors)
        for name, floor in floors.items():
            if floor > table.get(name, NO_POSITION):
                table[name] = floor
        members = self._core.configuration.by_id.keys() | {self._core.server_id}
        former = sorted(table.keys() - members, key=lambda name: (table[name], name))
        for name in former[:-MAX_FORMER]:
            del table[name]
        if table != self.floors:
            self.floors = table
            self._is_unsaved = True
            self._publish()

    def update_lineage(self, **fields: Any) -> None:
        self._forget_other_cluster()
        lineage = evolve(self.lineage, **fields)
        if lineage != self.lineage:
            self.lineage = lineage
            self._is_unsaved = True
            self._publish()

    def _forget_other_cluster(self) -> None:
        if self._cluster_id != self._identity.cluster_id:
            self._cluster_id = self._identity.cluster_id
            self.floors = {}
            self.lineage = Lineage()

    def _publish(self) -> None:
        me = self._core.server_id
        own = max(self.floor_of(me), self.lineage.demanded)
        self._core.set_floors({**self.floors, me: own})

    def save_if_idle(self) -> None:
        """Like :meth:`save`, but never let writes pile up on a slow disk."""
        if not self._saves_running:
            self.save()

    def save(self) -> None:
        """
        Have the storage write the floors if they have changed, before any later save.

        After a failure, the server keeps running until it has entries to save. A
        follower whose disk is full has none.
        """
        if self._is_unsaved:
            self._is_unsaved = False
            self._saves_running += 1
            self.lineage = evolve(self.lineage, anchor=self._anchor())
            saving = self._save_floors(self._cluster_id, self.floors, self.lineage)
            saving.addCallbacks(self._saved, self._not_saved)

    def _anchor(self) -> Position:
        """Return the latest entry on disk that is known to be committed."""
        core = self._core
        on_disk = [
            entry
            for entry in (last_committed(core), *self.floors.values())
            if entry.last_index <= core.stable_index and core.log.contains(entry)
        ]
        return max([self.lineage.anchor, *on_disk])

    def _saved(self, _: None) -> None:
        self._saves_running -= 1
        self._has_save_failed = False

    def _not_saved(self, failure: Failure) -> None:
        self._saves_running -= 1
        if not self._has_save_failed:
            self._log.warn("{error}; will keep trying", error=failure.getErrorMessage())
        self._is_unsaved = self._has_save_failed = True

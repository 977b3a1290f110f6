"""
Applies the start of a long log while it is being read from disk.

A server holds its unapplied entries in memory, but its log may be much larger than
that. The log grows while a slow member needs it, while a snapshot is being sent or
written, and while the disk has no room for a snapshot. So a node loads only the end of
its log. The older entries are known to be committed, and are applied like the rest of
the snapshot: before the server starts, and without pauses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.interfaces import StorageError
from hraftd.raft.log import size_of
from hraftd.raft.messages import NoOp

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.interfaces import IStateMachine, PersistentState
    from hraftd.raft.messages import Entry
    from hraftd.server.capabilities import MachineCapabilities
    from hraftd.server.snapshots.space import Waste


@define
class Replay:
    """Brings a state machine from the stored snapshot to the first loaded entry."""

    _state_machine: IStateMachine
    _capabilities: MachineCapabilities
    #: Follows the size of the data, since a snapshot is due if the entries shrink it.
    waste: Waste
    #: The size of the entries that were applied.
    size: int = field(default=0, init=False)
    #: The last entry that the state machine wants a snapshot to include.
    must_cover: int = field(default=0, init=False)

    def apply(self, stored: PersistentState) -> Iterator[Sequence[Entry]]:
        """
        Yield each batch of the older entries, after applying it.

        :raises StorageError: if an entry cannot be read or applied.
        """
        covered = 0 if stored.snapshot is None else stored.snapshot.last_index
        for batch in stored.older_entries:
            for entry in batch:
                if entry.index > covered:
                    self._apply(entry)
                    self.size += (size := size_of(entry))
                    self.waste.applied(size)
            while self._capabilities.free_garbage():
                pass
            yield batch

    def _apply(self, entry: Entry) -> None:
        if isinstance(entry.payload, bytes):
            try:
                self._state_machine.apply(entry.index, entry.payload)
            except ValueError as error:
                raise StorageError(
                    f"entry {entry.index} cannot be applied ({error}); was it written "
                    "by a newer hraftd?"
                ) from error
        elif isinstance(entry.payload, NoOp):
            needs_snapshot = self._capabilities.apply_no_op(entry.index, entry.term)
            if needs_snapshot:
                self.must_cover = entry.index

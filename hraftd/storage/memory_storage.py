"""
In-memory storage, for ``--inmem`` and for tests.

It rejects the same invalid calls as
:class:`hraftd.storage.sqlite_storage.SqliteStorage`.
"""

from __future__ import annotations

from functools import wraps
from typing import TYPE_CHECKING, Concatenate

from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed
from zope.interface import implementer

from hraftd.common.encoding.entries import encode_payload
from hraftd.interfaces import IStorage, PersistentState, StorageError
from hraftd.raft.messages import HardState
from hraftd.storage.generations import Generations
from hraftd.storage.log_table import check_entries

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.messages import Entry, Piece, Snapshot


def _returns_deferred[**P, T](
    method: Callable[Concatenate[MemoryStorage, P], T],
) -> Callable[Concatenate[MemoryStorage, P], Deferred[T]]:
    """Make a method return a Deferred, which fails if the storage is closed."""

    @wraps(method)
    def wrapper(
        self: MemoryStorage, /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]:
        if not self.is_loaded:
            return fail(StorageError("the in-memory storage is closed"))
        return maybeDeferred(method, self, *args, **kwargs)

    return wrapper


@implementer(IStorage)
class MemoryStorage:
    """
    An :class:`~hraftd.interfaces.IStorage` without a disk.

    Every Deferred that it returns has already fired. Loading it again simulates a
    restart that lost nothing.
    """

    def __init__(self) -> None:
        self._cluster_id: str | None = None
        self._hard_state = HardState()
        self._entries: list[Entry] = []
        #: The index of the log's last entry, or the snapshot's last index if the log is
        #: empty.
        self._last_index = 0
        self._snapshots = Generations()
        #: The data of all chunks, by generation and offset.
        self._chunks: dict[tuple[int, int], bytes] = {}
        self.is_loaded = False

    def load(self) -> PersistentState:
        self.is_loaded = True
        latest = self._snapshots.latest
        self._snapshots = Generations(latest)
        self._chunks = {
            location: data
            for location, data in self._chunks.items()
            if latest is not None and location[0] == latest.generation
        }
        return PersistentState(
            self._cluster_id,
            self._hard_state,
            None if latest is None else latest.snapshot,
            tuple(self._chunks.values()),
            tuple(self._entries),
        )

    @_returns_deferred
    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        cluster_id: str | None = None,
        *,
        pieces: Sequence[Piece] = (),
        snapshot: Snapshot | None = None,
    ) -> None:
        snapshots = self._snapshots
        check_entries(entries, self._last_index, snapshots.snapshot_index, snapshot)
        for generation, chunk in snapshots.receive(pieces, snapshot):
            self._chunks[generation, chunk.offset] = chunk.data
        if snapshot is not None:
            self._entries = []
            self._last_index = snapshot.last_index
        if entries:
            self._entries = [*self._between(0, entries[0].index - 1), *entries]
            self._last_index = entries[-1].index
        if hard_state is not None:
            self._hard_state = hard_state
        if cluster_id is not None:
            self._cluster_id = cluster_id
        self._delete_garbage()

    @_returns_deferred
    def write_piece(self, piece: Piece) -> bytes:
        taken = self._snapshots.take(piece)
        self._chunks[taken.generation, piece.offset] = piece.data
        self._delete_garbage()
        return taken.content.digest

    @_returns_deferred
    def compact(
        self, snapshot: Snapshot, trailing_entries: int, trailing_bytes: int
    ) -> int:
        index = snapshot.last_index
        last = self._between(index, index)
        try:
            self._snapshots.compact(snapshot, last[0].term if last else None)
        finally:
            self._delete_garbage()
        # Keep entries from the snapshot's end backwards, as far as both limits allow.
        first_index = index + 1
        for entry in reversed(self._between(0, index)):
            trailing_entries -= 1
            trailing_bytes -= len(encode_payload(entry.payload))
            if trailing_entries < 0 or trailing_bytes < 0:
                break
            first_index = entry.index
        self._entries = self._between(first_index, self._last_index)
        return first_index

    def _delete_garbage(self) -> None:
        garbage = self._snapshots.garbage
        if garbage:
            for location in [
                location for location in self._chunks if location[0] in garbage
            ]:
                del self._chunks[location]
            garbage.clear()

    def _between(self, first_index: int, last_index: int) -> list[Entry]:
        if not self._entries:
            return []
        start = self._entries[0].index
        return self._entries[
            max(0, first_index - start) : max(0, last_index + 1 - start)
        ]

    @_returns_deferred
    def read_piece(self, snapshot: Snapshot, offset: int) -> bytes:
        latest = self._snapshots.latest
        if latest is None or latest.snapshot != snapshot:
            raise LookupError(f"there is no snapshot at index {snapshot.last_index}")
        if (latest.generation, offset) not in self._chunks:
            raise LookupError(f"the snapshot has no chunk at offset {offset}")
        return self._chunks[latest.generation, offset]

    @_returns_deferred
    def read_entries(self, first: int, last: int, max_bytes: int) -> Sequence[Entry]:
        entries: list[Entry] = []
        for entry in self._between(first, last):
            max_bytes -= len(encode_payload(entry.payload))
            if entries and max_bytes < 0:
                break
            entries.append(entry)
        if not entries or entries[0].index != first:
            raise LookupError(f"entry {first} is not in the log")
        return entries

    def close(self) -> Deferred[None]:
        self.is_loaded = False
        return succeed(None)

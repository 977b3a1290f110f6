"""
Tracks the stored snapshots: the current one, and any that are still incomplete.

Each snapshot has a unique number, its *generation*, which is stored with each of its
chunks. This allows the chunks of the next snapshot to be written while the previous one
is still current. Up to three generations are in use: the current snapshot, a snapshot
that the server is receiving from a leader, and a snapshot that it is taking itself. All
others are garbage.

The SQLite storage and the in-memory storage both keep their chunks by generation, and
use this module to reject chunks that are out of sequence. This module does no I/O
itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.raft.snapshot_digest import SnapshotDigest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.raft.messages import Piece, Snapshot


@frozen
class StoredSnapshot:
    """A complete snapshot, and the generation number that identifies its chunks."""

    generation: int
    snapshot: Snapshot


@frozen
class Incomplete:
    """A partial snapshot that is still being received or written."""

    generation: int
    content: SnapshotDigest


class Generations:
    """
    Tracks which stored snapshots are current, incomplete or obsolete.

    A method that raises :exc:`ValueError` has changed nothing, unless it says
    otherwise. A method that succeeds updates this object before the storage writes the
    change, so the two disagree if that write fails. This is safe because the storage
    then refuses all further calls.

    :ivar latest: the current snapshot; ``None`` if there is none.
    :ivar snapshot_index: its last index; 0 if there is none.
    :ivar garbage: generations whose chunks are to be deleted.
    """

    def __init__(self, latest: StoredSnapshot | None = None) -> None:
        self.latest = latest
        self.snapshot_index = 0 if latest is None else latest.snapshot.last_index
        self.garbage: list[int] = []
        #: The snapshot that a leader is sending, and the one that this server takes.
        self._received: Incomplete | None = None
        self._taken: Incomplete | None = None
        #: The largest generation assigned so far; none is used twice.
        self._last = 0 if latest is None else latest.generation

    def receive(
        self, chunks: Sequence[Piece], snapshot: Snapshot | None
    ) -> list[tuple[int, Piece]]:
        """
        Record snapshot chunks received from a leader.

        If ``snapshot`` is given, it becomes the current snapshot.

        :return: the chunks to write, each with its generation. A chunk at offset 0
            starts a new snapshot, so any chunks before it are omitted.
        :raises ValueError: if a chunk is out of sequence, or if the snapshot does not
            match the chunks or is older than the current one.
        """
        received = self._received
        written: list[tuple[int, Piece]] = []
        for chunk in chunks:
            if chunk.offset == 0:
                written.clear()
            received = self._extended(received, chunk)
            written.append((received.generation, chunk))
        installed = None if snapshot is None else self._complete(received, snapshot)
        self._replace(self._received, received)
        self._received = received
        if installed is not None:
            self._received = None
            # Any snapshot that this server is taking ends earlier: it covers entries
            # applied here, and a leader sends a snapshot only to a server that lacks
            # entries.
            self.discard_taken()
            self._make_current(installed)
        return written

    def allow_older(self) -> None:
        """Let the next snapshot replace the current one, even if it ends earlier."""
        self.snapshot_index = 0

    def take(self, chunk: Piece) -> Incomplete:
        """
        Record the next chunk of the snapshot that this server is taking.

        :raises ValueError: if the chunk is out of sequence.
        """
        taken = self._extended(self._taken, chunk)
        self._replace(self._taken, taken)
        self._taken = taken
        return taken

    def discard_taken(self) -> None:
        """Give up the snapshot that this server is taking."""
        self._replace(self._taken, None)
        self._taken = None

    @property
    def received_bytes(self) -> int:
        """The size of the incomplete snapshot from the leader; 0 if there is none."""
        return 0 if self._received is None else self._received.content.size

    def compact(self, snapshot: Snapshot, term: int | None) -> StoredSnapshot:
        """
        Make the locally taken snapshot the current snapshot.

        :param term: the term of the log entry at the snapshot's last index; ``None`` if
            the log does not have it.
        :raises ValueError: if the snapshot does not match the recorded chunks or the
            log, or is older than the current snapshot. The chunks are then marked for
            deletion.
        """
        taken, self._taken = self._taken, None
        try:
            if self.latest and self.snapshot_index == snapshot.last_index:
                term = self.latest.snapshot.last_term
            if term != snapshot.last_term:
                raise ValueError(
                    f"entry {snapshot.last_index} has term {term} in the log, but "
                    f"term {snapshot.last_term} in the snapshot"
                )
            stored = self._complete(taken, snapshot)
        except ValueError:
            self._replace(taken, None)
            raise
        self._make_current(stored)
        return stored

    def _extended(self, before: Incomplete | None, chunk: Piece) -> Incomplete:
        """
        Return the incomplete snapshot extended by one chunk.

        :param before: the snapshot so far. It is ignored if the chunk is at offset 0,
            because such a chunk starts a new snapshot with a new generation.
        """
        size = 0 if before is None else before.content.size
        if not chunk.data or chunk.offset not in (0, size):
            raise ValueError(
                f"invalid snapshot chunk at offset {chunk.offset}: expected a "
                f"non-empty chunk at offset {size}"
            )
        if before is None or chunk.offset == 0:
            self._last += 1
            return Incomplete(self._last, SnapshotDigest(chunk.data))
        if chunk.digest is not None and chunk.digest.follows(before.content):
            return Incomplete(before.generation, chunk.digest)
        content = before.content.copy()
        content.update(chunk.data)
        return Incomplete(before.generation, content)

    def _complete(
        self, incomplete: Incomplete | None, snapshot: Snapshot
    ) -> StoredSnapshot:
        """
        Verify a finished snapshot, and pair it with its generation number.

        The Raft core has already checked the digest of a received snapshot. The storage
        checks the digest again because it is about to delete the log, and must be sure
        that the chunks it has written are exactly the snapshot's chunks.
        """
        if snapshot.last_index < self.snapshot_index:
            raise ValueError(
                f"a snapshot at index {snapshot.last_index} cannot replace the "
                f"snapshot at index {self.snapshot_index}"
            )
        if incomplete is None or not incomplete.content.matches(snapshot):
            raise ValueError(
                "the chunks that were written do not add up to the snapshot at index "
                f"{snapshot.last_index} ({snapshot.size} bytes)"
            )
        return StoredSnapshot(incomplete.generation, snapshot)

    def _make_current(self, stored: StoredSnapshot) -> None:
        if self.latest is not None:
            self.garbage.append(self.latest.generation)
        self.latest = stored
        self.snapshot_index = stored.snapshot.last_index

    def _replace(self, before: Incomplete | None, after: Incomplete | None) -> None:
        """Mark an incomplete snapshot for deletion if another one supersedes it."""
        if before and (after is None or after.generation != before.generation):
            self.garbage.append(before.generation)

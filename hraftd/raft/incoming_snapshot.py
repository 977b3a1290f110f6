"""
A snapshot that a follower is receiving, chunk by chunk.

Two leaders may each take a snapshot at the same index, with different content. Chunks
of the two snapshots must never be mixed (a bug seen in smg, issue 837). So a snapshot
is identified by the digest of its content, and received content with a different digest
is discarded. The leader need not remember how much it has sent, because the follower
says which chunk it needs next. A follower that has restarted asks for the first chunk
again (see LogCabin issue 174).

See section 7 and figure 13 of the Raft paper.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.messages import Piece
from hraftd.raft.snapshot_digest import SnapshotDigest

if TYPE_CHECKING:
    from hraftd.raft.messages import InstallSnapshot, Snapshot


class IncomingSnapshot:
    """The chunks of one snapshot that a follower has received so far."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._received = SnapshotDigest()

    @property
    def next_offset(self) -> int:
        """The offset of the chunk that the follower needs next."""
        return self._received.size

    @property
    def is_complete(self) -> bool:
        """Whether the follower has received all chunks."""
        return self.next_offset == self.snapshot.size

    def add(self, request: InstallSnapshot) -> Piece:
        """
        Add the chunk at :attr:`next_offset`, and return it with the digest so far.

        :raises ProtocolViolation: if the chunk is empty, extends past the end of the
            snapshot or has the wrong ``done`` flag, or if it is the last chunk and the
            content does not match the snapshot's digest.
        """
        chunk = request.piece
        end = chunk.offset + len(chunk.data)
        if (
            not chunk.data
            or (end == self.snapshot.size) != request.done
            or (end > self.snapshot.size)
        ):
            raise ProtocolViolation(
                f"{request.leader_id} sent an invalid chunk of a "
                f"{self.snapshot.size}-byte snapshot: bytes {chunk.offset} to "
                f"{end}{', marked as the last' if request.done else ''}"
            )
        self._received = self._received.copy()
        self._received.update(chunk.data)
        if self.is_complete and not self._received.matches(self.snapshot):
            raise ProtocolViolation(
                f"the snapshot at index {self.snapshot.last_index} from "
                f"{request.leader_id} does not match its digest"
            )
        return Piece(chunk.offset, chunk.data, self._received)

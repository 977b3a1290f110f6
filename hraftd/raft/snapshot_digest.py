"""
The digest that identifies the content of a snapshot.

The storage layer computes the digest while writing a snapshot, and a follower computes
it while receiving one. Code that reads a snapshot back compares the computed digest
with :attr:`hraftd.raft.messages.Snapshot.digest`.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hraftd.raft.messages import Snapshot

#: The length of a digest.
DIGEST_BYTES = 32


class SnapshotDigest:
    """
    Computes the size and the digest of a snapshot's content from its chunks.

    The digest is BLAKE2b over the bytes of all chunks in order, so it does not depend
    on where one chunk ends and the next begins.

    :ivar size: the number of bytes so far.
    """

    __slots__ = ("_hash", "size")

    def __init__(self, data: bytes = b"") -> None:
        self.size = len(data)
        self._hash = blake2b(data, digest_size=DIGEST_BYTES)

    def update(self, data: bytes) -> None:
        """Add the data of the next chunk."""
        self.size += len(data)
        self._hash.update(data)

    def copy(self) -> SnapshotDigest:
        """Return an independent copy, to which other chunks can be added."""
        copy = SnapshotDigest()
        copy.size, copy._hash = self.size, self._hash.copy()
        return copy

    @property
    def digest(self) -> bytes:
        """The digest of the bytes so far."""
        return self._hash.digest()

    def matches(self, snapshot: Snapshot) -> bool:
        """Whether the data added so far has the size and digest of ``snapshot``."""
        return self.size == snapshot.size and self.digest == snapshot.digest

"""
The digest that identifies the content of a snapshot.

The storage layer computes the digest while writing a snapshot, and a follower computes
it while receiving one. Code that reads a snapshot back compares the computed digest
with :attr:`hraftd.raft.messages.Snapshot.digest`.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Protocol

#: The length of a digest.
DIGEST_BYTES = 32


class Described(Protocol):
    """What a snapshot says about its content."""

    @property
    def size(self) -> int:
        """The length of the content in bytes."""

    @property
    def digest(self) -> bytes:
        """The digest of the content."""


class SnapshotDigest:
    """
    Computes the size and the digest of a snapshot's content from its chunks.

    The digest is BLAKE2b over the bytes of all chunks in order, so it does not depend
    on where one chunk ends and the next begins.

    :ivar size: the number of bytes so far.
    """

    __slots__ = ("_hash", "_previous", "size")

    def __init__(self, data: bytes = b"") -> None:
        self.size = len(data)
        self._hash = blake2b(data, digest_size=DIGEST_BYTES)
        #: The digest before the latest :meth:`update`.
        self._previous = b""

    def update(self, data: bytes) -> None:
        """Add the data of the next chunk."""
        self._previous = self.digest
        self.size += len(data)
        self._hash.update(data)

    def copy(self) -> SnapshotDigest:
        """Return an independent copy, to which other chunks can be added."""
        copy = SnapshotDigest()
        copy.size = self.size
        copy._hash = self._hash.copy()
        return copy

    def follows(self, other: SnapshotDigest) -> bool:
        """Whether this content is ``other``'s content plus the latest chunk."""
        return self._previous == other.digest

    @property
    def digest(self) -> bytes:
        """The digest of the bytes so far."""
        return self._hash.digest()

    def matches(self, snapshot: Described) -> bool:
        """Whether the data added so far has the size and digest of ``snapshot``."""
        return self.size == snapshot.size and self.digest == snapshot.digest

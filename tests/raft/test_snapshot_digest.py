"""The digest of a snapshot's content."""

from hashlib import blake2b

import pytest

from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Snapshot
from hraftd.raft.snapshot_digest import SnapshotDigest

CONTENT = b"one two three"


def test_digest_is_blake2b_of_all_chunks() -> None:
    """It is stored on disk and computed by other versions, so it must never change."""
    digest = SnapshotDigest(b"one ")
    digest.update(b"two ")
    digest.update(b"three")
    assert digest.size == len(CONTENT)
    assert digest.digest == blake2b(CONTENT, digest_size=32).digest()
    assert SnapshotDigest(CONTENT).digest == digest.digest
    assert SnapshotDigest().digest.hex().startswith("0e5751c026e543b2e8ab2eb06099daa1")


def test_digest_follows_only_the_digest_of_its_earlier_chunks() -> None:
    digest = SnapshotDigest(b"first")
    digest.update(b"second")
    assert digest.follows(SnapshotDigest(b"first"))
    assert not digest.follows(SnapshotDigest(b"other"))


def test_copy_of_a_digest_is_independent_of_the_original() -> None:
    digest = SnapshotDigest(b"one ")
    copy = digest.copy()
    copy.update(b"two three")
    assert copy.digest == SnapshotDigest(CONTENT).digest
    assert (copy.size, digest.size) == (len(CONTENT), 4)
    assert digest.digest == SnapshotDigest(b"one ").digest


@pytest.mark.parametrize(
    ("data", "size", "is_whole"),
    [
        (CONTENT, len(CONTENT), True),
        (CONTENT, len(CONTENT) + 1, False),
        (CONTENT[::-1], len(CONTENT), False),
    ],
)
def test_digest_matches_only_the_exact_size_and_content(
    data: bytes, size: int, is_whole: bool
) -> None:
    snapshot = Snapshot(1, 1, Configuration(), size, SnapshotDigest(CONTENT).digest)
    assert SnapshotDigest(data).matches(snapshot) is is_whole

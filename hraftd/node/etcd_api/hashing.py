"""
The hash of ``etcdctl endpoint hashkv``, which compares the members' keys at a revision.

It covers etcd's keys as they were at that revision, with their metadata. Unlike etcd's
hash, it leaves out earlier values, since members remember different amounts of those.

The keys are read as one range, in short steps, whose response has a partial sum in
place of each run of keys. Sums do not depend on where a member ends its runs.
"""

from __future__ import annotations

import sys
from hashlib import blake2b
from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.requests import Range

if TYPE_CHECKING:
    from hraftd.node.etcd_api.execution import EtcdRequests
    from hraftd.node.kv.etcd.read_view import KeyEncoder

_HASH_BYTES = 4
_MODULUS = 1 << 8 * _HASH_BYTES


def _hash_of(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=_HASH_BYTES).digest())


def _sum_of(names: list[str], records: list[bytes], *, keys_only: bool) -> bytes:
    """Return the sum of some keys' hashes. Every release must compute it alike."""
    total = sum(
        _hash_of(b"%d %b%b" % (len(name), name.encode(), record))
        for name, record in zip(names, records, strict=True)
    )
    return (total % _MODULUS).to_bytes(_HASH_BYTES)


class _Sums:
    """A :class:`.read_view.Room` for sums, which take little memory."""

    def __init__(self) -> None:
        self.limit = sys.maxsize
        self.encode_keys: KeyEncoder = _sum_of

    def require(self, size: int) -> None:
        """Do nothing."""

    def record_short_page(self) -> None:
        """Do nothing."""


async def hash_keys(requests: EtcdRequests, revision: int) -> tuple[int, int]:
    """
    Return the hash at a revision, or the latest if that is 0, and the latest revision.

    :raises EtcdError: if the revision is compacted, or in the future.
    """
    everything = Range(b"\0", b"\0", revision=revision)
    response, latest = await requests.scan_own_keys(everything, _Sums())
    sums = map(int.from_bytes, response.get("kvs", ()))
    # An empty store has a hash too, because responses omit a 0.
    return sum(sums, _hash_of(b"")) % _MODULUS, latest

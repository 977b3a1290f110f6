"""Reads the keys in a backup one at a time, without building a store."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from hraftd.common.backup_format import BackupDamaged, first_chunk
from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv import snapshot
from hraftd.node.kv.records import INDEX_BYTES, Mark, index_and_value, mark_of
from hraftd.node.kv.snapshot_header import read_header

if TYPE_CHECKING:
    from collections.abc import Iterator

_KINDS = (
    snapshot.ACCOUNTS,
    snapshot.USERS,
    snapshot.KEYS,
    snapshot.IDEMPOTENCY_KEYS,
    snapshot.DEADLINES,
    snapshot.JOURNAL,
    snapshot.LASTING,
    snapshot.BACKUP,
)


class StoredKey(NamedTuple):
    """A key, its value, the index of its last change, and its mark."""

    key: str
    value: str
    changed_at: int
    mark: Mark | None


class StoredTTL(NamedTuple):
    """The seconds that a key had left when the backup was taken."""

    key: str
    seconds: float


def keys_in(beginning: bytes) -> int | None:
    """Return how many keys a backup holds; ``None`` if its format is not known."""
    try:
        return read_header(first_chunk(beginning) or b"")[0].keys
    except CodecError:
        return None


def read_contents(chunks: Iterator[bytes]) -> Iterator[StoredKey | StoredTTL]:
    """
    Yield the keys in a backup's chunks, in any order, and then their TTLs.

    Nothing may be trusted until the iterator is exhausted.

    :raises BackupDamaged: if the chunks are malformed, or from a newer release.
    """
    try:
        yield from _read_contents(chunks)
    except (CodecError, UnicodeDecodeError) as error:
        # If the digest is wrong too, that is the better explanation.
        for _ in chunks:
            pass
        raise BackupDamaged(f"the backup cannot be read: {error}") from error


def _read_contents(chunks: Iterator[bytes]) -> Iterator[StoredKey | StoredTTL]:
    header = None
    counts: Counter[bytes] = Counter()
    for chunk in chunks:
        position = 0
        if header is None:
            header, position = read_header(chunk)
        kind = chunk[position : position + 1]
        if kind.islower():
            continue
        if kind not in _KINDS:
            raise CodecError(f"unknown snapshot chunk type {kind!r}")
        for name, record in snapshot.read_items(chunk, position + 1):
            counts[kind] += 1
            if kind == snapshot.KEYS:
                if len(record) < INDEX_BYTES:
                    raise CodecError("a record in the snapshot is truncated")
                index, value = index_and_value(record)
                yield StoredKey(name.decode(), value, index, mark_of(record))
            elif kind == snapshot.DEADLINES:
                left = max(int.from_bytes(record) - header.clock, 0)
                yield StoredTTL(name.decode(), left / 1000)
    found = counts[snapshot.KEYS], counts[snapshot.DEADLINES]
    if header is None or found != (header.keys, header.deadlines):
        raise CodecError("the number of keys differs from the snapshot's header")

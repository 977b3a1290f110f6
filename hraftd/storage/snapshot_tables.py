"""
The ``snapshot`` and ``snapshot_piece`` tables, which hold the snapshot.

A snapshot's content is stored in chunks, the rows of ``snapshot_piece``, each with the
snapshot's generation (:mod:`hraftd.storage.generations`). The single row of
``snapshot`` says which snapshot is current, and which generation its chunks have. So
updating that row switches to another snapshot.

Obsolete chunks are deleted a few megabytes at a time.

Every read raises :class:`~hraftd.storage.tables.CorruptionError` if data is missing or
corrupt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.common.encoding.entries import CodecError, decode_payload, encode_payload
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Snapshot
from hraftd.raft.snapshot_digest import SnapshotDigest
from hraftd.storage.generations import StoredSnapshot
from hraftd.storage.tables import (
    NO_SNAPSHOT,
    CorruptionError,
    bytes_checksum,
    is_intact,
    read_row,
    update_row,
)

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterator

    from hraftd.raft.messages import Piece
    from hraftd.storage.tables import Statement


def update_snapshot(stored: StoredSnapshot) -> Statement:
    snapshot = stored.snapshot
    return update_row(
        "snapshot",
        generation=stored.generation,
        last_index=snapshot.last_index,
        last_term=snapshot.last_term,
        configuration=encode_payload(snapshot.configuration),
        size=snapshot.size,
        digest=snapshot.digest,
    )


def read_snapshot(connection: sqlite3.Connection) -> StoredSnapshot | None:
    """Return the current snapshot; ``None`` if there is none."""
    row = read_row(connection, "snapshot")
    if row == NO_SNAPSHOT:
        return None
    generation, last_index, last_term, payload, size, digest = row
    try:
        configuration = decode_payload(payload)
    except CodecError as error:
        raise CorruptionError(f"invalid data in the snapshot table: {error}") from error
    if not isinstance(configuration, Configuration):
        raise CorruptionError("the snapshot table has no cluster configuration")
    return StoredSnapshot(
        generation, Snapshot(last_index, last_term, configuration, size, digest)
    )


def insert_chunk(generation: int, chunk: Piece) -> Statement:
    crc = bytes_checksum(generation, chunk.offset, chunk.data)
    return (
        "INSERT INTO snapshot_piece VALUES (?, ?, ?, ?)",
        (generation, chunk.offset, crc, chunk.data),
    )


def check_chunks(connection: sqlite3.Connection, stored: StoredSnapshot) -> None:
    """Check that the snapshot's chunks are contiguous and add up to its size."""
    expected = 0
    rows = connection.execute(
        'SELECT "offset", length(data) FROM snapshot_piece WHERE generation = ? '
        'ORDER BY "offset"',
        (stored.generation,),
    ).fetchall()
    for offset, length in rows:
        if offset != expected:
            raise _missing(expected)
        expected += length
    if expected < stored.snapshot.size:
        raise _missing(expected)
    if expected > stored.snapshot.size:
        raise CorruptionError(
            f"the snapshot has {expected} bytes instead of {stored.snapshot.size}"
        )


def read_piece(
    connection: sqlite3.Connection, generation: int, offset: int
) -> bytes | None:
    """Return the data of the chunk that starts at an offset, or ``None``."""
    rows = connection.execute(
        'SELECT crc, data FROM snapshot_piece WHERE generation = ? AND "offset" = ?',
        (generation, offset),
    ).fetchall()
    if not rows:
        return None
    [(crc, data)] = rows
    if not is_intact(crc, generation, offset, data):
        raise CorruptionError(
            f"the snapshot chunk at offset {offset} has an invalid checksum"
        )
    chunk: bytes = data
    return chunk


def read_chunks(
    connection: sqlite3.Connection, stored: StoredSnapshot
) -> Iterator[bytes]:
    """Yield the data of all chunks in order, reading one row at a time."""
    content = SnapshotDigest()
    while content.size < stored.snapshot.size:
        data = read_piece(connection, stored.generation, content.size)
        if not data:
            raise _missing(content.size)
        content.update(data)
        yield data
    if not content.matches(stored.snapshot):
        raise CorruptionError("the stored chunks belong to a different snapshot")


def read_generations(connection: sqlite3.Connection) -> list[int]:
    """Return the generation numbers of all stored snapshots, even partial ones."""
    rows = connection.execute(
        "SELECT DISTINCT generation FROM snapshot_piece"
    ).fetchall()
    return [generation for (generation,) in rows]


def delete_chunks(generation: int, size: int) -> Statement:
    """
    Return the SQL that deletes the first ``size`` bytes of an obsolete snapshot.

    The statement affects no rows once all of the snapshot's chunks are deleted.
    """
    return (
        'DELETE FROM snapshot_piece WHERE generation = ?1 AND "offset" < '
        '(SELECT min("offset") FROM snapshot_piece WHERE generation = ?1) + ?2',
        (generation, size),
    )


def _missing(offset: int) -> CorruptionError:
    return CorruptionError(f"the snapshot chunk at offset {offset} is missing")

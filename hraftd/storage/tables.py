"""
The database schema, its checksums, and access to the single-row tables.

Three tables have one row each: ``meta`` (format version, node, cluster), ``hard_state``
(term and vote) and ``snapshot`` (:mod:`hraftd.storage.snapshot_tables`, which also
reads and writes ``snapshot_piece``). The table ``log`` is described in
:mod:`hraftd.storage.log_table`.

SQLite does not notice a flipped bit, so each row has a CRC-32 of its other columns,
which every read verifies. A missing or unexpected table, row or index raises
:class:`CorruptionError`, as does a wrong checksum. :mod:`hraftd.storage.database`
decides when the database is read and written.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Sequence
from struct import Struct
from typing import TYPE_CHECKING, Any
from zlib import crc32

import msgspec
from attrs import astuple

from hraftd.raft.messages import HardState

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterator

#: SQL, and its parameters.
type Statement = tuple[str, Sequence[object]]

#: The version of everything described in these modules. Version 4 dates from hraftd
#: 0.1.0, the first release, and will always be readable.
FORMAT = 4

#: Name and SQL of each table as ``sqlite_master`` has them, in the order of the names.
#: In ``snapshot_piece`` the checksum comes before the data, so that SQLite can read it
#: without following the data from page to page.
_TABLES = [
    (
        "hard_state",
        "CREATE TABLE hard_state (current_term INTEGER NOT NULL, voted_for TEXT, "
        "votes_from INTEGER, crc INTEGER NOT NULL)",
    ),
    (
        "log",
        'CREATE TABLE log ("index" INTEGER PRIMARY KEY, term INTEGER NOT NULL, '
        "payload BLOB NOT NULL, crc INTEGER NOT NULL, sizes TEXT)",
    ),
    (
        "meta",
        "CREATE TABLE meta (format INTEGER NOT NULL, node_id TEXT NOT NULL, "
        "cluster_id TEXT, crc INTEGER NOT NULL)",
    ),
    (
        "snapshot",
        "CREATE TABLE snapshot (generation INTEGER NOT NULL, last_index INTEGER, "
        "last_term INTEGER, configuration BLOB, size INTEGER, digest BLOB, "
        "crc INTEGER NOT NULL)",
    ),
    (
        "snapshot_piece",
        "CREATE TABLE snapshot_piece (generation INTEGER NOT NULL, "
        '"offset" INTEGER NOT NULL, crc INTEGER NOT NULL, data BLOB NOT NULL, '
        'PRIMARY KEY (generation, "offset")) WITHOUT ROWID',
    ),
]

#: The row of ``snapshot``, without its checksum, while there is no snapshot. It exists
#: so that a lost row is never read as "no snapshot".
NO_SNAPSHOT = (0, None, None, None, None, None)

_TWO_NUMBERS = Struct(">qq")


class CorruptionError(Exception):
    """The database is corrupt. The message says what is wrong."""


class UnknownFormat(Exception):
    """The database has an unsupported format version, which is in ``args[0]``."""


class Meta(msgspec.Struct, frozen=True):
    """The node that owns the database, and its cluster."""

    node_id: str
    cluster_id: str | None = None


# Checksums.


def checksum(*columns: object) -> int:
    """Return the CRC-32 of a few short columns, serialised as a JSON array."""
    # repr handles short blobs, and any type that damage gives to a column: the checksum
    # is then wrong, but can still be computed.
    return crc32(json.dumps(columns, default=repr).encode())


def bytes_checksum(
    first: int, second: int, data: bytes | bytearray, text: str | None = None
) -> int:
    """Return the CRC-32 of two 8-byte numbers followed by the data and the text."""
    crc = crc32(data, crc32(_TWO_NUMBERS.pack(first, second)))
    return crc32(text.encode(), crc) if text else crc


def is_intact(crc: object, *columns: Any) -> bool:
    """
    Whether ``crc`` is the checksum of the columns.

    In a corrupt row, the columns may have any type.
    """
    try:
        return bytes_checksum(*columns) == crc
    except TypeError, AttributeError, struct.error:
        return False


# Tables with one row.


def create_tables(meta: Meta) -> Iterator[Statement]:
    """
    Yield statements that create all tables and their initial rows.

    Any tables left over from an interrupted startup are replaced.
    """
    for name, table in _TABLES:
        yield f"DROP TABLE IF EXISTS {name}", ()
        yield table, ()
    for name, row in (
        ("meta", (FORMAT, meta.node_id, meta.cluster_id)),
        ("hard_state", astuple(HardState())),
        ("snapshot", NO_SNAPSHOT),
    ):
        placeholders = ", ".join("?" * len(row))
        yield f"INSERT INTO {name} VALUES ({placeholders}, ?)", (*row, checksum(*row))


def update_row(table: str, **columns: object) -> Statement:
    """
    Return the statement that replaces the only row of a table.

    :param columns: all columns except the checksum, in table order.
    """
    row = tuple(columns.values())
    names = " = ?, ".join(columns)
    return f"UPDATE {table} SET {names} = ?, crc = ?", (*row, checksum(*row))


def read_row(connection: sqlite3.Connection, table: str) -> tuple[Any, ...]:
    """
    Return the only row of a table, without its checksum.

    :raises CorruptionError: if the row is missing or corrupt.
    """
    rows = connection.execute(f"SELECT * FROM {table}").fetchall()
    if len(rows) != 1:
        raise CorruptionError(f"the {table} table has {len(rows)} rows instead of 1")
    *columns, crc = rows[0]
    if checksum(*columns) != crc:
        raise CorruptionError(f"the {table} table has an invalid checksum")
    return tuple(columns)


def read_meta(connection: sqlite3.Connection) -> Meta:
    """
    Verify the schema, and return the node and cluster that own the database.

    :raises UnknownFormat: if the database has an unsupported format version.
    :raises CorruptionError: if a table or the ``meta`` row is missing or corrupt.
    """
    tables = connection.execute(
        "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite^_%' "
        "ESCAPE '^' ORDER BY name"
    ).fetchall()
    if "meta" not in [name for name, _ in tables]:
        raise CorruptionError("the meta table is missing")
    # The format version is read alone first: other versions may have other columns.
    versions = connection.execute("SELECT format FROM meta").fetchall()
    if versions and versions[0] != (FORMAT,):
        raise UnknownFormat(versions[0][0])
    if tables != _TABLES:
        raise CorruptionError("the tables do not match hraftd's schema")
    _, node_id, cluster_id = read_row(connection, "meta")
    return Meta(node_id, cluster_id)

"""A damaged row or table is never trusted."""

import sqlite3
from contextlib import closing
from typing import TYPE_CHECKING
from zlib import crc32

import pytest
from attrs import evolve

from hraftd.common.encoding.entries import encode_payload
from hraftd.interfaces import PersistentState
from hraftd.raft.messages import HardState
from hraftd.storage.database import Database
from hraftd.storage.tables import NO_SNAPSHOT, checksum
from tests.tools.disks import (
    CLUSTER,
    FILE,
    LEADERS,
    NODE,
    OWN,
    change,
    commands,
    contents,
    damage,
    refusal,
    reload,
    snapshot_of,
    take,
)

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture
def compacted(tmp_path: Path) -> Path:
    """Return a directory with a snapshot, and a log that begins before its end."""
    directory = tmp_path / "node0"
    with closing(Database(directory, NODE)) as database:
        database.open()
        database.write(HardState(1, NODE), (), CLUSTER)
        # Save the entries one by one, so that each gets its own row.
        for entry in commands(1, 12):
            database.write(None, [entry], None)
        take(database, OWN, 8, trailing_entries=3)
    assert reload(directory) == INTACT
    return directory


INTACT = PersistentState(
    CLUSTER, HardState(1, NODE), snapshot_of(OWN, 8), contents(OWN), commands(6, 7)
)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sql", "what"),
    [
        ("UPDATE meta SET node_id = 'node1'", "meta table has an invalid checksum"),
        ("UPDATE meta SET node_id = x'00ff'", "meta table has an invalid checksum"),
        ("UPDATE meta SET cluster_id = NULL", "meta table has an invalid checksum"),
        ("UPDATE meta SET cluster_id = '5fa3'", "meta table has an invalid checksum"),
        ("UPDATE meta SET crc = crc + 1", "meta table has an invalid checksum"),
        ("DELETE FROM meta", "meta table has 0 rows"),
        ("INSERT INTO meta SELECT * FROM meta", "meta table has 2 rows"),
        ("DROP TABLE meta", "meta table is missing"),
        ("UPDATE hard_state SET current_term = 2", "hard_state table has an inv"),
        ("UPDATE hard_state SET voted_for = NULL", "hard_state table has an inv"),
        ("UPDATE hard_state SET crc = crc - 1", "hard_state table has an inv"),
        ("DELETE FROM hard_state", "hard_state table has 0 rows"),
        ("INSERT INTO hard_state SELECT * FROM hard_state", "has 2 rows"),
        ("DROP TABLE hard_state", "tables do not match"),
        ('DELETE FROM log WHERE "index" = 1', "log entry 1 is missing"),
        ('DELETE FROM log WHERE "index" = 2', "log entry 2 is missing"),
        ('DELETE FROM log WHERE "index" = 18', "log entry 18 is missing"),
        ('UPDATE log SET "index" = 99 WHERE "index" = 21', "entry 21"),
        ('UPDATE log SET term = 2 WHERE "index" = 2', "entry 2 has an invalid"),
        ('UPDATE log SET term = 1.5 WHERE "index" = 2', "entry 2 has an invalid"),
        ("UPDATE log SET payload = 'C' WHERE \"index\" = 2", "entry 2 has an invalid"),
        (
            "UPDATE log SET payload = x'43' WHERE \"index\" = 2",
            "entry 2 has an invalid",
        ),
        ('UPDATE log SET crc = 0 WHERE "index" = 18', "entry 18 has an invalid"),
        ("UPDATE log SET crc = 'x' WHERE \"index\" = 18", "entry 18 has an invalid"),
        ('UPDATE log SET sizes = NULL WHERE "index" = 18', "entry 18 has an invalid"),
        ("UPDATE log SET sizes = '' WHERE \"index\" = 18", "entry 18 has an invalid"),
        (
            "UPDATE log SET sizes = '[1]' WHERE \"index\" = 18",
            "entry 18 has an invalid",
        ),
        (
            "UPDATE log SET sizes = x'5B' WHERE \"index\" = 18",
            "entry 18 has an invalid",
        ),
        (
            "UPDATE log SET sizes = '[6001]' WHERE \"index\" = 21",
            "entry 21 has an invalid",
        ),
        ('UPDATE log SET term = 2 WHERE "index" = 21', "entry 21 has an invalid"),
        (
            "UPDATE log SET payload = 'C' WHERE \"index\" = 21",
            "entry 21 has an invalid",
        ),
        ("DROP TABLE log", "tables do not match"),
        ("CREATE TABLE more (x)", "tables do not match"),
        (
            "CREATE TRIGGER t AFTER INSERT ON log BEGIN DELETE FROM log; END",
            "tables do not match",
        ),
    ],
)
def test_corrupt_column_or_missing_row_is_detected(
    data_dir: Path, sql: str, what: str
) -> None:
    """
    Every column of every row is checked.

    Damage in the middle of the log is never mistaken for its end (unistore 567).
    """
    change(data_dir, sql)
    assert what in damage(data_dir)


SNAPSHOT = "the snapshot table"
SECOND = f'"offset" = {OWN[1].offset}'
THIRD = f'"offset" = {OWN[2].offset}'


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sql", "what"),
    [
        ("UPDATE snapshot SET generation = 2", SNAPSHOT),
        ("UPDATE snapshot SET last_index = 7", SNAPSHOT),
        ("UPDATE snapshot SET last_term = 2", SNAPSHOT),
        ("UPDATE snapshot SET configuration = x'4d'", SNAPSHOT),
        ("UPDATE snapshot SET size = size - 1", SNAPSHOT),
        ("UPDATE snapshot SET digest = zeroblob(32)", SNAPSHOT),
        ("UPDATE snapshot SET digest = NULL", SNAPSHOT),
        ("UPDATE snapshot SET crc = crc + 1", SNAPSHOT),
        ("DELETE FROM snapshot", "snapshot table has 0 rows instead of 1"),
        ("INSERT INTO snapshot SELECT * FROM snapshot", "snapshot table has 2 rows"),
        ("DROP TABLE snapshot", "tables do not match"),
        ("DROP TABLE snapshot_piece", "tables do not match"),
        ("CREATE INDEX i ON snapshot_piece (crc)", "tables do not match"),
        ("DELETE FROM snapshot_piece", "chunk at offset 0 is missing"),
        (f"DELETE FROM snapshot_piece WHERE {SECOND}", "offset 16 is missing"),
        (f"DELETE FROM snapshot_piece WHERE {THIRD}", "offset 9016 is missing"),
        ("UPDATE snapshot_piece SET generation = 2", "offset 0 is missing"),
        (
            f'UPDATE snapshot_piece SET "offset" = 17 WHERE {SECOND}',
            "offset 16 is missing",
        ),
        (
            f"UPDATE snapshot_piece SET data = data || 'x' WHERE {THIRD}",
            "the snapshot has 9029 bytes instead of 9028",
        ),
        (
            f"UPDATE snapshot_piece SET data = x'01' WHERE {THIRD}",
            "offset 9017 is missing",
        ),
        (
            "INSERT INTO snapshot_piece VALUES (1, 9028, 0, x'01')",
            "the snapshot has 9029 bytes instead of 9028",
        ),
        (
            f"UPDATE snapshot_piece SET data = zeroblob(9000) WHERE {SECOND}",
            "chunk at offset 16 has an invalid checksum",
        ),
        (
            f"UPDATE snapshot_piece SET data = 'abcdefghijkl' WHERE {THIRD}",
            "chunk at offset 9016 has an invalid checksum",
        ),
        (
            "UPDATE snapshot_piece SET crc = 0",
            "chunk at offset 0 has an invalid checksum",
        ),
        ("DELETE FROM log", None),
        ('DELETE FROM log WHERE "index" < 9', None),
        ('DELETE FROM log WHERE "index" < 10', "log entry 9 is missing"),
        ('DELETE FROM log WHERE "index" < 12', "log entry 9 is missing"),
        ('DELETE FROM log WHERE "index" = 7', "log entry 7 is missing"),
        ('DELETE FROM log WHERE "index" = 8', "log entry 8 is missing"),
        ('DELETE FROM log WHERE "index" > 7', "log entry 8 is missing"),
        ('UPDATE log SET "index" = 0 WHERE "index" = 6', "log entry 9 is missing"),
        ('UPDATE log SET "index" = -1 WHERE "index" = 6', "log entry 9 is missing"),
    ],
)
def test_damaged_snapshot_or_gap_between_snapshot_and_log_is_detected(
    compacted: Path, sql: str, what: str | None
) -> None:
    """
    There may be no gap between a snapshot and its log.

    (The loss of the very last entries of a log cannot be seen in its rows, only in
    SQLite's pages.)
    """
    change(compacted, sql)
    if what is None:
        stored = reload(compacted)
        assert evolve(stored, entries=INTACT.entries) == INTACT
        assert stored.entries in ((), commands(9, 4))
    else:
        assert what in damage(compacted)
        # The refusal has not deleted anything that the operator may want to inspect.
        assert what in damage(compacted)


def intact_row(first: int, second: int, data: bytes) -> tuple[bytes, int]:
    """Return the data, and the checksum of a row that holds it."""
    return data, crc32(first.to_bytes(8, "big") + second.to_bytes(8, "big") + data)


def test_inconsistent_rows_are_detected_even_if_their_checksums_are_valid(
    compacted: Path, data_dir: Path
) -> None:
    """
    A valid row from another snapshot, term or version is detected too.

    Two transfers that were mixed up would look like this (smg 837).
    """
    piece = f"UPDATE snapshot_piece SET data = ?, crc = ? WHERE {THIRD}"
    last = OWN[2]
    change(compacted, piece, *intact_row(1, last.offset, b"?" * len(last.data)))
    assert "stored chunks belong to a different snapshot" in damage(compacted)
    change(compacted, piece, *intact_row(1, last.offset, last.data))
    assert reload(compacted) == INTACT

    entry = 'UPDATE log SET term = ?, payload = ?, crc = ? WHERE "index" = ?'
    payload = encode_payload(b"command")
    change(compacted, entry, 2, *intact_row(8, 2, payload), 8)
    assert "entry 8 has term 2 in the log, but term 1" in damage(compacted)

    for payload in (b"", b"?future", b"M{}"):
        change(data_dir, entry, 3, *intact_row(21, 3, payload), 21)
        assert damage(data_dir).startswith("in entry 21, ")


@pytest.mark.medium
@pytest.mark.parametrize("configuration", [b"N", b"Ccommand", b"?future", b"M{}"])
def test_snapshot_with_an_unreadable_configuration_is_reported_as_damage(
    compacted: Path, configuration: bytes
) -> None:
    snapshot = snapshot_of(OWN, 8)
    crc = checksum(1, 8, 1, configuration, snapshot.size, snapshot.digest)
    sql = "UPDATE snapshot SET configuration = ?, crc = ?"
    change(compacted, sql, configuration, crc)
    assert SNAPSHOT in damage(compacted)


def test_compacted_log_without_a_snapshot_is_reported_as_damage(
    compacted: Path,
) -> None:
    """If the row said that there is no snapshot, the log would lack its beginning."""
    change(compacted, "DELETE FROM snapshot")
    row = (*NO_SNAPSHOT, checksum(*NO_SNAPSHOT))
    change(compacted, "INSERT INTO snapshot VALUES (?, ?, ?, ?, ?, ?, ?)", *row)
    assert "log entry 1 is missing" in damage(compacted)


def test_damage_to_an_incomplete_snapshot_is_ignored(compacted: Path) -> None:
    """An incomplete snapshot is dropped without being read."""
    change(compacted, "INSERT INTO snapshot_piece VALUES (2, 0, 0, x'01')")
    change(compacted, "INSERT INTO snapshot_piece VALUES ('x', 'y', 'z', 'data')")
    assert reload(compacted) == INTACT
    with closing(sqlite3.connect(compacted / FILE)) as connection:
        sql = "SELECT count(*) FROM snapshot_piece WHERE generation = 2"
        assert connection.execute(sql).fetchone() == (0,)
    with closing(Database(compacted, NODE)) as database:
        database.open()
        take(database, LEADERS, 10)
    assert reload(compacted).snapshot == snapshot_of(LEADERS, 10)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("version", "sql", "remedy"),
    [
        (1, "DROP TABLE snapshot", "run hraftd 0.1.0 once to upgrade it"),
        (3, "DROP TABLE snapshot", "run hraftd 0.1.0 once to upgrade it"),
        (5, "ALTER TABLE meta ADD COLUMN x", "run the version of hraftd that wrote it"),
    ],
)
def test_database_in_an_unsupported_format_is_refused_and_left_unchanged(
    data_dir: Path, version: int, sql: str, remedy: str
) -> None:
    """The error names the format's number, and does not call the file damaged."""
    change(data_dir, f"UPDATE meta SET format = {version}")
    change(data_dir, sql)
    before = (data_dir / FILE).read_bytes()
    sentence = refusal(data_dir)
    assert f"has format version {version}, but this version of hraftd" in sentence
    assert "supports only format 4;" in sentence
    assert f"{remedy}, or use another directory" in sentence
    assert (data_dir / FILE).read_bytes() == before

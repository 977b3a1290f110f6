"""
A node's database: what transactions write, and what failures and crashes leave.

Whatever happens, a node either opens with the complete state from before or after the
interrupted operation, or refuses to start.
"""

import sqlite3
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve

from hraftd.common.tuning import Tuning
from hraftd.interfaces import Lineage, PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState, Piece
from hraftd.storage import database_file
from hraftd.storage.database import Database
from tests.tools.disks import (
    ALL,
    CLUSTER,
    FILE,
    LEADERS,
    NODE,
    OWN,
    WAL,
    commands,
    contents,
    crash_image,
    pieces_of,
    reload,
    snapshot_of,
    take,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "node0"


@pytest.fixture
def database(directory: Path) -> Iterator[Database]:
    with closing(Database(directory, NODE)) as database:
        database.open()
        yield database


def connection_of(database: Database) -> sqlite3.Connection:
    connection = database._file.connection
    assert connection is not None
    return connection


class TestTransactions:
    """How much is written, and in how many steps."""

    def test_saving_entries_or_a_vote_uses_one_synced_sql_statement(
        self, database: Database, directory: Path
    ) -> None:
        """
        A batch of entries takes one statement, and so does a vote.

        Deferring the sync loses acknowledged writes (NATS 2.12.1). Several statements
        run as one transaction, so they are saved together or not at all.
        """
        executed: list[str] = []
        connection = connection_of(database)
        for pragma, value in (
            *[("synchronous", 2), ("journal_mode", "wal"), ("fullfsync", 1)],
        ):
            assert connection.execute(f"PRAGMA {pragma}").fetchone() == (value,)
        connection.set_trace_callback(
            lambda sql: executed.append(" ".join(sql.split()[:2]))
        )
        database.write(None, commands(1, 200), None)
        database.write(HardState(1, NODE), (), None)
        assert executed == ["INSERT INTO", "UPDATE hard_state"]
        executed.clear()
        database.write(HardState(2), commands(3, 900, term=2), CLUSTER)
        assert executed == [
            'SELECT "index",',
            "BEGIN IMMEDIATE",
            "DELETE FROM",
            # The remainder of the truncated row, and the new row.
            "INSERT INTO",
            "INSERT INTO",
            "UPDATE hard_state",
            "UPDATE meta",
            "COMMIT",
        ]
        database.close()
        entries = (*commands(1, 2), *commands(3, 900, term=2))
        assert reload(directory) == PersistentState(
            CLUSTER, HardState(2), entries=entries
        )

    def test_compaction_is_one_synced_transaction(self, database: Database) -> None:
        """The snapshot replaces the entries at once, and a power cut keeps it."""
        database.write(HardState(1), commands(1, 5), None)
        [piece] = pieces_of(b"state")
        database.write_piece(piece)
        executed: list[str] = []
        connection = connection_of(database)
        assert connection.execute("PRAGMA synchronous").fetchone() == (2,)
        connection.set_trace_callback(lambda sql: executed.append(sql.split()[0]))
        database.compact(snapshot_of([piece], 5), 0, 0)
        changes = [verb for verb in executed if verb != "SELECT"]
        assert changes == ["BEGIN", "UPDATE", "DELETE", "COMMIT"]

    def test_entries_saved_together_share_a_row(self, directory: Path) -> None:
        """A new row starts when the term changes or the row is full."""
        database = Database(directory, NODE, Tuning(row_bytes=100))
        database.open()
        entries = (
            *commands(1, 3),
            *commands(4, 2, term=2),
            *(Entry(index, 2, b"x" * 49) for index in range(6, 11)),
            Entry(11, 2, b"x" * 1000),
            *commands(12, 1, term=2),
        )
        database.write(None, entries, None)
        sql = 'SELECT "index", sizes IS NULL FROM log'
        rows = connection_of(database).execute(sql).fetchall()
        assert rows == [(1, 0), (4, 0), (8, 0), (10, 0), (12, 1)]
        database.close()
        assert reload(directory).entries == entries

    @pytest.mark.medium
    def test_the_write_ahead_log_is_bounded(
        self, database: Database, directory: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """It is checkpointed regularly, and emptied after a large transaction."""
        wal = directory / WAL
        for index in range(1, 31):
            database.write(None, [Entry(index, 1, b"x" * 500_000)], None)
            assert wal.stat().st_size < 6_000_000
        monkeypatch.setattr(database_file, "_WAL_LIMIT", 6_000_000)
        database.write(None, [Entry(31, 1, b"x" * 7_000_000)], None)
        assert wal.stat().st_size < 10_000
        database.write(None, commands(32, 1), None)
        database.close()
        assert len(reload(directory).entries) == 32

    @pytest.mark.medium
    @pytest.mark.parametrize("size", [256 * 1024, 8 * 1024 * 1024])
    def test_write_ahead_log_does_not_grow_with_a_large_snapshot(
        self, database: Database, directory: Path, tmp_path: Path, size: int
    ) -> None:
        database.write(HardState(1), commands(1, 5), None)
        count = 24 * 1024 * 1024 // size
        pieces = pieces_of(*[bytes([n]) * size for n in range(count)])
        for piece in pieces:
            database.write_piece(piece)
            assert (directory / WAL).stat().st_size < 6_000_000 + 2 * size
        database.compact(snapshot_of(pieces, 4), 0, 0)
        stored = reload(crash_image(directory, tmp_path / "image"))
        assert stored.snapshot == snapshot_of(pieces, 4)
        assert stored.pieces == contents(pieces)


#: Every operation on a database, by name.
ASKED: dict[str, Callable[[Database], object]] = {
    "saved": lambda d: d.write(HardState(9, NODE), commands(7, 1), None),
    "vote": lambda d: d.write(HardState(9, NODE), (), None),
    "received": lambda d: d.write(None, (), None, LEADERS[2:]),
    "installed": lambda d: d.write(
        None, (), None, LEADERS[2:], snapshot_of(LEADERS, 50)
    ),
    "written": lambda d: d.write_piece(OWN[2]),
    "compacted": lambda d: d.compact(snapshot_of(OWN[:2], 5), 0, 0),
    "piece read": lambda d: d.read_piece(snapshot_of(OWN, 2), 0),
    "entries read": lambda d: d.read_entries(4, 5, ALL),
}


class TestCommitted:
    """The commit index that the database stores."""

    @pytest.fixture
    def after_a_crash(
        self, directory: Path, tmp_path: Path
    ) -> Callable[[], PersistentState]:
        return lambda: reload(crash_image(directory, tmp_path / "image"))

    def test_commit_index_survives_a_crash(
        self, database: Database, after_a_crash: Callable[[], PersistentState]
    ) -> None:
        """Idle work stores it, and a later vote keeps it."""
        database.write(HardState(1, "a"), commands(1, 3), CLUSTER)
        assert not database.sweep()
        database.note_committed(2)
        assert database.sweep()
        assert not database.sweep()
        database.write(HardState(2, None), [], None)
        stored = after_a_crash()
        assert stored.committed == 2
        assert stored.hard_state == HardState(2, None, votes_from=2)

    def test_commit_index_beyond_the_end_of_the_log_is_not_restored(
        self, database: Database, after_a_crash: Callable[[], PersistentState]
    ) -> None:
        """A joining server learns the commit index before it has all of the entries."""
        database.write(HardState(1, None, votes_from=3), commands(1, 2), CLUSTER)
        assert after_a_crash().committed == 0

    def test_commit_index_never_lowers_the_index_from_which_a_server_votes(
        self, database: Database, after_a_crash: Callable[[], PersistentState]
    ) -> None:
        database.write(HardState(1, None, votes_from=9), commands(1, 2), CLUSTER)
        database.note_committed(2)
        assert not database.sweep()
        database.write(HardState(2, None, votes_from=9), [], None)
        assert after_a_crash().hard_state.votes_from == 9


def check_refuses_all(database: Database, failure: str) -> None:
    """Check that the database refuses every operation and names its first failure."""
    for again in ASKED.values():
        with pytest.raises(StorageError) as latched:
            again(database)
        assert str(latched.value) == failure


class Flaky:
    """A connection that fails the next statement that starts with ``failing``."""

    def __init__(self, connection: sqlite3.Connection, failing: str) -> None:
        self._connection = connection
        self._failing: str | None = failing

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        if self._failing is not None and sql.strip().startswith(self._failing):
            self._failing = None
            raise sqlite3.OperationalError("disk I/O error")
        return self._connection.execute(sql, *parameters)


class TestFailure:
    """After the first failure of any kind, every operation fails."""

    @pytest.fixture
    def busy(self, database: Database) -> Database:
        """Return a database with a snapshot, one half received and one half taken."""
        for entry in commands(1, 6):
            database.write(None, [entry], None)
        take(database, OWN, 2)
        database.write(None, (), None, LEADERS[:2])
        for piece in OWN[:2]:
            database.write_piece(piece)
        return database

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("failing", "statement"),
        [
            ("saved", "INSERT INTO log"),
            ("saved", "COMMIT"),
            ("vote", "UPDATE hard_state"),
            ("received", "INSERT INTO snapshot_piece"),
            ("installed", "INSERT INTO snapshot_piece"),
            ("installed", "UPDATE snapshot"),
            ("installed", "DELETE FROM log"),
            ("installed", "COMMIT"),
            ("written", "INSERT INTO snapshot_piece"),
            ("compacted", "SELECT min"),
            ("compacted", "UPDATE snapshot"),
            ("compacted", "DELETE FROM log"),
            ("compacted", "COMMIT"),
            ("compacted", "SELECT term"),
            ("piece read", "SELECT crc, data"),
            ("entries read", "SELECT min"),
            ("entries read", "SELECT group_concat"),
        ],
    )
    def test_every_operation_is_refused_after_the_first_failure(
        self, busy: Database, directory: Path, failing: str, statement: str
    ) -> None:
        """
        After a failure nothing is retried or written, not even a vote.

        The disk may falsely report success the next time ("fsyncgate"; rostam 94,
        RaftKeeper 287). After a restart, the earlier data is intact and the node
        continues (arcadedb 5345).
        """
        connection = connection_of(busy)
        busy._file.connection = Flaky(connection, statement)  # type: ignore[assignment]
        with pytest.raises(StorageError, match="disk I/O error") as failed:
            ASKED[failing](busy)
        assert not connection.in_transaction
        check_refuses_all(busy, str(failed.value))
        busy.close()
        before = PersistentState(
            None, HardState(), snapshot_of(OWN, 2), contents(OWN), commands(3, 4)
        )
        assert reload(directory) == before
        with closing(Database(directory, NODE)) as database:
            database.open()
            database.write(None, (), None, LEADERS, snapshot_of(LEADERS, 50))
        assert reload(directory).pieces == contents(LEADERS)

    @pytest.mark.medium
    @pytest.mark.parametrize(
        "write",
        [
            lambda d, _: d.write(None, [Entry(4, 1, b"x" * 1_000_000)], None),
            lambda d, _: d.write(HardState(2), [Entry(2, 2, b"x" * 1_000_000)], None),
            lambda d, _: d.write(HardState(2, "x" * 1_000_000), (), None),
            lambda d, piece: d.write(None, (), None, [piece]),
            lambda d, piece: d.write_piece(piece),
        ],
        ids=["entries", "transaction", "vote", "received", "taken"],
    )
    def test_full_disk_stops_all_writes_until_a_restart(
        self,
        database: Database,
        directory: Path,
        write: Callable[[Database, Piece], object],
    ) -> None:
        """
        A write that does not fit stops even votes (RaftKeeper 287, rostam 94).

        When it is restarted with more space, the node has everything that it saved
        before, and continues (arcadedb 5345).
        """
        database.write(HardState(1), commands(1, 3), CLUSTER)
        connection = connection_of(database)
        [pages] = connection.execute("PRAGMA page_count").fetchone()
        connection.execute(f"PRAGMA max_page_count = {pages + 60}")
        with pytest.raises(StorageError, match=r"sqlite3 could not.*full") as failed:  # noqa: PT012
            for offset in range(0, 1_000_000, 100_000):
                write(database, Piece(offset, bytes(100_000)))
        connection.execute("PRAGMA max_page_count = 1000000")
        check_refuses_all(database, str(failed.value))
        database.close()
        before = PersistentState(CLUSTER, HardState(1), entries=commands(1, 3))
        assert reload(directory) == before
        with closing(Database(directory, NODE)) as second:
            second.open()
            write(second, Piece(0, bytes(100_000)))

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("name", "sql", "what"),
        [
            ("piece read", "UPDATE snapshot_piece SET data = x'00'", "at offset 0"),
            ("entries read", "UPDATE log SET term = 9", "entry 4 has an invalid"),
            ("entries read", "UPDATE log SET term = 'x'", "entry 4 has an invalid"),
            ("entries read", "UPDATE log SET crc = 'x y'", "entry 4 has an invalid"),
            ("entries read", "UPDATE log SET payload = 'C'", "entry 4 has an invalid"),
            ("entries read", 'DELETE FROM log WHERE "index" = 4', "entry 4 is missing"),
            ("entries read", 'DELETE FROM log WHERE "index" = 5', "entry 5 is missing"),
            ("entries read", "DELETE FROM log", "log entry 4 is missing"),
        ],
    )
    def test_reading_a_damaged_row_raises_a_storage_error(
        self, busy: Database, name: str, sql: str, what: str
    ) -> None:
        """No row is misread or skipped; damage stops the node."""
        connection_of(busy).execute(sql)
        with pytest.raises(StorageError, match=f"is damaged .*{what}") as failed:
            ASKED[name](busy)
        check_refuses_all(busy, str(failed.value))

    def test_failed_background_deletion_is_reported_to_the_next_caller(
        self, busy: Database
    ) -> None:
        flaky: Any = Flaky(connection_of(busy), "DELETE FROM snapshot_piece")
        busy.write(None, (), None, OWN[:1])
        busy._file.connection = flaky
        assert not busy.sweep()
        with pytest.raises(StorageError, match="disk I/O error"):
            busy.write(HardState(9), (), None)


def save(state: HardState | None, *entries: Entry) -> Callable[[Database], object]:
    return lambda database: database.write(state, entries, None)


def receive(*pieces: Piece) -> Callable[[Database], object]:
    return lambda database: database.write(None, (), None, pieces)


def write(piece: Piece) -> Callable[[Database], object]:
    return lambda database: database.write_piece(piece)


#: The steps between the start and the crash.
STEPS: tuple[Callable[[Database], object], ...] = (
    write(OWN[0]),
    receive(LEADERS[0]),
    write(OWN[1]),
    save(HardState(2, NODE), *commands(13, 2, term=2)),
    write(OWN[2]),
    lambda database: database.compact(snapshot_of(OWN, 11), 2, ALL),
    *[Database.sweep] * 2,
    receive(LEADERS[1]),
    write(LEADERS[0]),
    lambda database: database.write(
        HardState(3),
        commands(41, 2, term=3),
        None,
        LEADERS[2:],
        snapshot_of(LEADERS, 40, last_term=3),
    ),
    *[Database.sweep] * 3,
    save(None, *commands(42, 2, term=4)),
)

BEFORE = PersistentState(
    CLUSTER,
    HardState(1, NODE),
    snapshot_of(LEADERS, 8),
    contents(LEADERS),
    commands(6, 7),
)
SAVED = evolve(
    BEFORE,
    hard_state=HardState(2, NODE),
    entries=(*commands(6, 7), *commands(13, 2, term=2)),
)
COMPACTED = evolve(
    SAVED,
    snapshot=snapshot_of(OWN, 11),
    pieces=contents(OWN),
    entries=(*commands(10, 3), *commands(13, 2, term=2)),
)
INSTALLED = PersistentState(
    CLUSTER,
    HardState(3),
    snapshot_of(LEADERS, 40, last_term=3),
    BEFORE.pieces,
    commands(41, 2, term=3),
)
SAVED_BEHIND = evolve(
    INSTALLED, entries=(*commands(41, 1, term=3), *commands(42, 2, term=4))
)

#: What the node must have stored before the first step, and after each of them.
STATES = (
    *[BEFORE] * 4,
    *[SAVED] * 2,
    *[COMPACTED] * 5,
    *[INSTALLED] * 4,
    SAVED_BEHIND,
)


class TestCrash:
    """A process is killed while a snapshot is being taken, received or deleted."""

    @pytest.mark.medium
    def test_stored_state_is_recovered_after_a_crash_at_any_step(
        self, database: Database, directory: Path, tmp_path: Path
    ) -> None:
        """
        After a kill between any two steps, the database opens intact and works.

        The steps cover saving, receiving and compacting (etcd robustness).
        """
        assert len(STATES) == len(STEPS) + 1
        database.write(HardState(1, NODE), commands(1, 12), CLUSTER)
        take(database, LEADERS, 8, trailing_entries=3)
        database.close()
        database.open()
        for number, state in enumerate(STATES):
            image = crash_image(directory, tmp_path / f"image{number}")
            if number < len(STEPS):
                STEPS[number](database)
            assert reload(image) == state, number
            # Nothing that the crash left behind blocks the next snapshots.
            with closing(Database(image, NODE)) as again:
                again.open()
                index = again.last_index + 1
                again.write(None, commands(index, 1), None)
                take(again, LEADERS, index)
                later = snapshot_of(OWN, index + 5)
                again.write(None, (), None, OWN, later)
            assert reload(image).snapshot == later

    @pytest.mark.medium
    @pytest.mark.parametrize(
        "tuning", [Tuning(discarded_rows=4), Tuning(discarded_bytes=75)]
    )
    def test_long_log_is_discarded_incrementally(
        self, directory: Path, tmp_path: Path, tuning: Tuning
    ) -> None:
        """Nothing waits for the whole deletion; a kill just leaves more of the log."""
        database = Database(directory, NODE, tuning)
        database.open()
        entries = commands(1, 22)
        for entry in entries[:20]:
            database.write(None, [entry], None)
        # The last entry to be deleted shares a row with an entry that is kept.
        database.write(None, entries[20:], None)
        assert take(database, OWN, 21) == 22
        lengths = []
        is_left = True
        while is_left:
            stored = reload(crash_image(directory, tmp_path / f"{len(lengths)}"))
            assert stored.snapshot == snapshot_of(OWN, 21)
            assert stored.entries == entries[-len(stored.entries) :]
            lengths.append(len(stored.entries))
            with pytest.raises(LookupError):
                database.read_entries(21, 22, ALL)
            is_left = database.sweep()
        assert lengths[:6] == [18, 14, 10, 6, 2, 1]
        assert database.read_entries(22, 22, ALL) == entries[21:]
        database.close()


class TestSpace:
    """Data that is no longer needed is deleted incrementally."""

    @pytest.mark.medium
    def test_space_of_old_snapshots_is_reused(
        self, database: Database, directory: Path
    ) -> None:
        """
        The file never holds more than two snapshots and the log.

        No step deletes more than a few megabytes, as a save may have to wait for it.
        """
        size = 4_000_000
        sql = "SELECT coalesce(sum(length(data)), 0) FROM snapshot_piece"
        for index in range(1, 9):
            database.write(None, commands(index, 1), None)
            take(database, pieces_of(*[bytes([index]) * 100_000] * 40), index)
            sizes = []
            while database.sweep():
                sizes += connection_of(database).execute(sql).fetchone()
            assert index == 1 or (len(sizes) > 2 and sizes[-1] == size)
        database.close()
        assert (directory / FILE).stat().st_size < 2.2 * size

    @pytest.mark.medium
    def test_deleted_data_is_not_overwritten_with_zeros(
        self, database: Database, directory: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Some builds of SQLite do that by default."""
        monkeypatch.setattr(database_file, "_WAL_GROWTH", 0)
        entries = [Entry(index, 1, b"x" * 3000) for index in range(1, 4001)]
        database.write(None, entries, None)
        database.close()
        database.open()
        take(database, OWN, 3900)
        assert (directory / WAL).stat().st_size < 1_000_000


@pytest.mark.parametrize(
    "growth", [(commands(1, 1),), ((), None, LEADERS, snapshot_of(LEADERS, 50))]
)
def test_log_cannot_grow_until_its_floors_are_written(
    database: Database, directory: Path, growth: tuple[Any, ...]
) -> None:
    obstacle = directory / f"{FILE}-floors"
    obstacle.mkdir()
    with pytest.raises(StorageError, match="cannot write"):
        database.write_floors(CLUSTER, {}, Lineage())
    obstacle.rmdir()
    database.write(HardState(9), ())
    with pytest.raises(StorageError, match="cannot write"):
        database.write(None, *growth)
    database.write_floors(CLUSTER, {}, Lineage())
    database.write(None, *growth)

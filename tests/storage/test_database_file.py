"""The database file is created atomically, and refused if another node owns it."""

import _sqlite3
import errno
import math
import os
import re
import shutil
import sqlite3
import stat
from contextlib import closing, suppress
from ctypes import CDLL, CFUNCTYPE, byref, c_int, c_void_p
from itertools import product
from typing import TYPE_CHECKING, Any

import pytest

import hraftd.storage.database_file
from hraftd.interfaces import PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState
from hraftd.storage import log_table
from hraftd.storage.copies import copy_database
from hraftd.storage.database import Database
from hraftd.storage.database_file import connect, is_in_use, run_transaction
from hraftd.storage.wal_pairing import is_merged
from tests.tools.disks import (
    CLUSTER,
    FILE,
    NODE,
    WAL,
    commands,
    damage,
    files_in,
    refusal,
    reload,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


POSIX = pytest.mark.skipif(os.name == "nt", reason="POSIX has modes and directories")


class TestCreation:
    def test_new_database_has_no_cluster_term_vote_or_entries(
        self, tmp_path: Path
    ) -> None:
        assert reload(tmp_path / "new") == PersistentState()
        assert reload(tmp_path / "new") == PersistentState()

    def test_closed_database_leaves_a_single_file(self, tmp_path: Path) -> None:
        reload(tmp_path / "new")
        assert files_in(tmp_path / "new") == [FILE]

    @POSIX
    def test_new_files_are_private_and_existing_ones_keep_their_mode(
        self, tmp_path: Path
    ) -> None:
        tmp_path.chmod(0o755)
        database = Database(tmp_path / "a" / "b", NODE)
        database.open()
        database.write(HardState(1, None), (), None)
        expected = {".": 0o755, "a": 0o700, "a/b": 0o700}
        expected |= {f"a/b/{FILE}": 0o600, f"a/b/{WAL}": 0o600}
        for name, mode in expected.items():
            assert stat.S_IMODE((tmp_path / name).stat().st_mode) == mode, name
        database.close()

    @POSIX
    def test_copy_of_a_database_is_private(self, tmp_path: Path) -> None:
        reload(tmp_path / "data")
        copy_database(tmp_path / "data", tmp_path)
        assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600

    @POSIX
    def test_creating_a_database_syncs_its_directory_and_parents(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """
        The parent is synced before the rename, and the directory after it.

        So is the parent of each directory that is created. A rename that is not synced
        may be lost in a power cut (etcd 6368).
        """
        done: list[object] = []
        real_sync, real_replace = os.fsync, os.replace

        def fsync(descriptor: int) -> None:
            done.append(os.fstat(descriptor).st_ino)
            real_sync(descriptor)

        def replace(source: Path, target: Path) -> None:
            done.append(target.name)
            real_replace(source, target)

        monkeypatch.setattr(os, "fsync", fsync)
        monkeypatch.setattr(os, "replace", replace)
        reload(tmp_path / "a" / "b")
        names = "..", ".", "a", "a/b"
        above, top, a, b = ((tmp_path / name).stat().st_ino for name in names)
        file = (tmp_path / "a" / "b" / FILE).stat().st_ino
        # The last three are for the write-ahead log, the stamp and the deleted mark.
        assert done == [above, top, a, a, FILE, b, b, file, b]

    @POSIX
    @pytest.mark.parametrize("limits", list(product(range(5), repeat=2)), ids=str)
    def test_path_of_the_database_is_durable_after_interrupted_starts(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: tuple[int, int]
    ) -> None:
        """A start finds the names that an interrupted one created, but did not sync."""
        durable: set[tuple[int, str]] = set()
        syncs_left: float = 0

        def fsync(descriptor: int) -> None:
            nonlocal syncs_left
            syncs_left -= 1
            if syncs_left < 0:
                raise OSError(errno.EIO, "interrupted")
            status = os.fstat(descriptor)
            if stat.S_ISDIR(status.st_mode):
                durable.update((status.st_ino, name) for name in os.listdir(descriptor))

        monkeypatch.setattr(os, "fsync", fsync)
        directory = tmp_path / "a" / "b"
        for syncs_left in *limits, math.inf:  # noqa: B007
            with suppress(StorageError):
                reload(directory)
        for path in directory.parent, directory, directory / FILE:
            assert (path.parent.stat().st_ino, path.name) in durable

    @pytest.mark.parametrize("failing", ["replace", "run_transaction", "connect"])
    def test_interrupted_creation_is_not_treated_as_damage(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: str
    ) -> None:
        """
        A process may be killed while it creates the database.

        The next process starts afresh, even with another node id.
        """

        def killed(*_: object) -> None:
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(
                os if failing == "replace" else hraftd.storage.database_file,
                failing,
                killed,
            )
            with pytest.raises(KeyboardInterrupt):
                Database(tmp_path, "another").open()
        assert not (tmp_path / FILE).exists()
        assert reload(tmp_path) == PersistentState()
        assert files_in(tmp_path) == [FILE]

    def test_database_created_concurrently_by_another_process_is_kept(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # An earlier release, or another machine, is not stopped by the directory lock.
        monkeypatch.setattr("hraftd.storage.directory_lock._lock", lambda _: True)
        faster = Database(tmp_path, NODE)
        real_connect = hraftd.storage.database_file.connect

        def connect(file: Path) -> sqlite3.Connection:
            monkeypatch.setattr(hraftd.storage.database_file, "connect", real_connect)
            faster.open()
            faster.write(HardState(9, NODE), commands(1, 3), CLUSTER)
            return real_connect(file)

        monkeypatch.setattr(hraftd.storage.database_file, "connect", connect)
        assert "in use by another process" in refusal(tmp_path)
        faster.close()
        assert reload(tmp_path) == PersistentState(
            CLUSTER, HardState(9, NODE), entries=commands(1, 3)
        )
        assert files_in(tmp_path) == [FILE]


class TestRefusal:
    """Directories that belong to another node or cannot be used."""

    def test_another_nodes_directory_is_refused_and_left_unchanged(
        self, data_dir: Path
    ) -> None:
        sentence = refusal(data_dir, "node1")
        assert "belongs to node node0, not to node1" in sentence
        assert reload(data_dir).cluster_id == CLUSTER

    def test_data_directory_that_is_a_regular_file_is_refused(
        self, tmp_path: Path
    ) -> None:
        """The same goes for a file in place of a parent directory."""
        (tmp_path / "file").touch()
        assert "is not a directory" in refusal(tmp_path / "file")
        assert "cannot be opened" in refusal(tmp_path / "file" / "below")
        assert (tmp_path / "file").read_bytes() == b""

    @POSIX
    @pytest.mark.skipif(
        os.name != "nt" and os.geteuid() == 0, reason="root may write everywhere"
    )
    def test_read_only_directory_or_file_is_refused_on_load(
        self, data_dir: Path
    ) -> None:
        for path, mode in ((data_dir / FILE, 0o400), (data_dir, 0o500)):
            before = stat.S_IMODE(path.stat().st_mode)
            path.chmod(mode)
            assert "cannot be opened for reading and writing" in refusal(data_dir)
            if path == data_dir:
                assert "cannot be opened" in refusal(data_dir / "new")
            path.chmod(before)
        assert len(reload(data_dir).entries) == 21

    def test_directory_in_place_of_the_database_file_is_refused(
        self, tmp_path: Path
    ) -> None:
        (tmp_path / FILE).mkdir()
        assert "cannot be opened" in refusal(tmp_path) or "damaged" in refusal(tmp_path)

    def test_node_id_that_cannot_be_encoded_is_refused(self, tmp_path: Path) -> None:
        assert "cannot be opened" in refusal(tmp_path, "\udcff")


class TestDamage:
    """A damaged file is never trusted."""

    def test_file_that_is_not_a_database_is_reported_and_left_alone(
        self, data_dir: Path
    ) -> None:
        (data_dir / FILE).write_bytes(b"Dear diary,\n" * 1000)
        assert damage(data_dir) == "file is not a database"
        assert (data_dir / FILE).read_bytes().startswith(b"Dear diary")

    def test_empty_file_is_not_treated_as_a_new_database(self, data_dir: Path) -> None:
        """The node may already have voted (redisraft)."""
        (data_dir / FILE).write_bytes(b"")
        (data_dir / WAL).write_bytes(b"something")
        assert damage(data_dir) == "the file is empty"
        assert (data_dir / WAL).exists()

    def test_missing_database_file_is_reported_as_damage_if_its_wal_file_exists(
        self, data_dir: Path
    ) -> None:
        (data_dir / FILE).unlink()
        (data_dir / WAL).touch()
        assert damage(data_dir) == f"the file is missing, but {WAL} exists"


class TestReading:
    """Operators can read the file too."""

    def test_documented_sqlite3_query_shows_payloads_as_text(
        self, data_dir: Path
    ) -> None:
        documented = log_table.__doc__ or ""
        [query] = re.findall(r"SELECT log\.\"index\".*?;", documented, re.DOTALL)
        with closing(sqlite3.connect(data_dir / FILE)) as connection:
            # The last entry is not text.
            connection.text_factory = lambda data: data.decode(errors="replace")
            rows = connection.execute(query).fetchall()
        assert [(index, term) for index, term, _, _ in rows] == [
            (entry.index, entry.term) for entry in reload(data_dir).entries
        ]
        [configuration, no_op, command] = rows[:3]
        assert configuration[2] == "M"
        assert configuration[3].startswith('{"servers":[{"http":"localhost:11000"')
        assert no_op[2:] == ("N", "")
        assert command[2:] == ("C", "command 3 of term 1")
        assert rows[17][2:] == ("C", "command 18 of term 3")

    def test_inspecting_a_crashed_database_with_sqlite3_loses_nothing(
        self, data_dir: Path, tmp_path: Path
    ) -> None:
        """Opening the database makes SQLite recover and clean it up."""
        database = Database(data_dir, NODE)
        database.open()
        database.write(HardState(4, None), [Entry(22, 4, b"last")], None)
        copy = shutil.copytree(data_dir, tmp_path / "copy")
        database.close()
        assert (copy / WAL).stat().st_size > 0
        with closing(sqlite3.connect(copy / FILE)) as connection:
            connection.execute("SELECT * FROM log").fetchall()
        # Apple's SQLite keeps the log that it has merged.
        assert not (copy / WAL).exists() or is_merged(copy / FILE)
        assert reload(copy) == reload(data_dir)


@pytest.fixture
def persistent_wal() -> Iterator[None]:
    """Make SQLite keep the write-ahead log of a closed database, as Apple's does."""
    library = CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_auto_extension"):
        pytest.skip("this build of Python hides SQLite's functions")
    persist_wal = 10  # SQLITE_FCNTL_PERSIST_WAL

    @CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p)
    def on_open(handle: int, *_: object) -> int:
        on = byref(c_int(1))
        library.sqlite3_file_control(c_void_p(handle), b"main", persist_wal, on)
        return sqlite3.SQLITE_OK

    if library.sqlite3_auto_extension(on_open) != sqlite3.SQLITE_OK:
        pytest.skip("this build of SQLite has no automatic extensions")
    yield
    library.sqlite3_cancel_auto_extension(on_open)


@POSIX
@pytest.mark.usefixtures("persistent_wal")
def test_clean_restart_gives_no_warning_if_sqlite_keeps_the_wal(tmp_path: Path) -> None:
    for term in range(1, 4):
        with closing(Database(tmp_path, NODE)) as database:
            database.open()
            assert database._file.warning is None
            database.write(HardState(term), (), None)
        assert (tmp_path / WAL).exists()
        assert files_in(tmp_path) == [FILE]
    assert reload(tmp_path).hard_state == HardState(3)


def test_connections_are_opened_in_autocommit_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The argument is passed explicitly because its default is going to change."""
    given: list[dict[str, Any]] = []
    real = sqlite3.connect

    def record(*args: Any, **options: Any) -> sqlite3.Connection:
        given.append(options)
        return real(*args, **options)

    monkeypatch.setattr(sqlite3, "connect", record)
    file = tmp_path / "file"
    with closing(connect(file)) as connection:
        assert run_transaction(connection, [("CREATE TABLE t (n)", ())]) == -1
        assert run_transaction(connection, [("INSERT INTO t VALUES (1)", ())]) == 1
        assert not connection.in_transaction
        statements = [("INSERT INTO t VALUES (?)", (n,)) for n in (2, 3)]
        run_transaction(connection, statements)
        assert not connection.in_transaction
        assert is_in_use(file)
        # Some builds of SQLite would truncate the write-ahead log while it is mapped.
        limit = connection.execute("PRAGMA journal_size_limit").fetchone()
        assert limit == (-1,)
    with closing(real(file)) as connection:
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (3,)
    assert len(given) == 2
    for options in given:
        if hasattr(sqlite3, "LEGACY_TRANSACTION_CONTROL"):
            assert options["autocommit"] is True
        else:
            assert options["isolation_level"] is None

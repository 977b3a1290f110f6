"""
Creates and locks a node's database file, and checks it for damage.

This module decides whether the file can be trusted, and what the operator is told if
not. What is read and written is decided in :mod:`hraftd.storage.database`.

*After the first failure nothing more is read or written.* A file system may drop data
that it could not sync and report success the next time ("fsyncgate"). Only a restart
reads what the disk really holds.

*A new database is built under a temporary name*, and renamed when it is complete. An
incomplete file with the final name is therefore known to be damaged rather than new.
Otherwise a server that had lost its stored vote could conclude that it had never voted.

*Durability* comes from a write-ahead log with ``synchronous=FULL``: a transaction is on
disk when its statement returns. SQLite syncs the directory only for a new ``-wal``
file, and ignores any error in doing so. This module therefore syncs the data directory
after creating the database, and the parent directory after creating the data directory.

*hraftd decides when the write-ahead log is checkpointed*, not SQLite, because it has to
tie each new log to the database (:mod:`hraftd.storage.wal_pairing`). That takes three
more syncs for each checkpoint, and none for an ordinary save.

*Only one connection at a time can have the file open.* In SQLite's exclusive locking
mode, a connection holds the lock until it is closed, even against other connections in
this process. Never open the file in any other way: on POSIX systems, closing *any*
descriptor of a file releases all locks that the process holds on it. The program
around an embedded member may do just that, so the directory is locked as well
(:mod:`hraftd.storage.directory_lock`).
"""

from __future__ import annotations

import errno
import os
import sqlite3
import sys
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING

from hraftd.common.paths import exists, is_dir
from hraftd.interfaces import StorageError, StorageInUse
from hraftd.storage.directory_lock import DirectoryLock, lacks_locks
from hraftd.storage.tables import (
    FORMAT,
    CorruptionError,
    Meta,
    UnknownFormat,
    create_tables,
    read_meta,
)
from hraftd.storage.wal_damage import describe_damage, read_salts
from hraftd.storage.wal_mark import SyncMark
from hraftd.storage.wal_pairing import (
    MixedFiles,
    Stamper,
    is_merged,
    raise_serial,
    verify_pair,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from hraftd.storage.tables import Statement

#: The name of the database in a data directory.
FILE_NAME = "hraftd.sqlite3"

#: The write-ahead log is checkpointed and reused when it holds this many bytes. This is
#: about SQLite's own default of 1,000 pages.
_CHECKPOINT_BYTES = 4000 * 1024

#: The same on a full disk, where the file must not grow.
_EARLY_BYTES = 256 * 1024

#: If a large transaction has made the write-ahead log longer than this many bytes, it
#: is emptied instead of being reused.
_WAL_LIMIT = 64 * 1024 * 1024

#: The write-ahead log is extended by this many bytes whenever less than a quarter of
#: this amount is free.
_WAL_GROWTH = 1024 * 1024

#: The endings of the files that exist only beside a database.
_COMPANIONS = "-wal", "-synced", "-reserve", "-secure"

#: A failed start may free the few inodes that it took, so this many count as none.
_SPARE_INODES = 8

#: SQLite's error codes for a file that is not as hraftd wrote it.
_DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)

#: The size of SQLite's page cache. To insert a snapshot chunk, SQLite compares it with
#: about ten others, and reads each of them in full. They must fit into the cache.
_CACHE_KIB = 8 * 1024

#: Prepared statements that the :mod:`sqlite3` module keeps for each connection.
_CACHED_STATEMENTS = 64


class MarkAheadOfWal(StorageError):
    """The only fault is that the sync mark covers writes that the WAL lacks."""


class DatabaseFile:
    """A node's SQLite file, which refuses all use after its first failure."""

    def __init__(self, data_dir: Path, node_id: str | None) -> None:
        """
        Store the data directory and node id, without touching the disk.

        :param node_id: ``None`` to accept any node's database, and never create one.
        """
        self._directory = data_dir.absolute()
        self._lock = DirectoryLock(self._directory)
        self._keeps_wal_small = False
        self._node_id = node_id
        #: The path of the database, also for messages.
        self.path = self._directory / FILE_NAME
        self._wal_path = self.path.with_name(self.path.name + "-wal")
        self._mark = SyncMark(self.path)
        self._stamper = Stamper(self.path, self._wal_path)
        #: Whether a sync mark exists, or could reappear after a power cut.
        self._may_be_marked = True
        #: Whether :meth:`empty_wal` has begun a write-ahead log since :meth:`open`.
        self._is_writable = False
        #: ``None`` while the database is not open.
        self.connection: sqlite3.Connection | None = None
        #: For the operator, if :meth:`open` could not verify the files.
        self.warning: str | None = None
        self._failure: str | None = None

    def open(self, make_room: Callable[[], None]) -> sqlite3.Connection:
        """
        Open and lock the database, creating it if needed; return the connection.

        After any exception, call :meth:`close` and :meth:`explain_refusal`.

        :param make_room: called after the files have been accepted, and before anything
            is written.
        """
        if self._node_id is not None:
            make_directory(self._directory)
        if not self._lock.acquire():
            raise self._in_use()
        if not self._exists():
            self._create()
        # The files mean nothing while another process is writing them.
        if _is_locked_by_sqlite(self.path):
            raise self._in_use()
        try:
            self._refuse_damaged_wal()
        except CorruptionError as error:
            if self._is_intact_without_mark():
                raise MarkAheadOfWal(str(self._damaged(error))) from error
            raise
        self.warning = None
        if not verify_pair(self.path, self._wal_path):
            self.warning = (
                f"cannot verify that the files in {self._directory} belong together, "
                "because their last use was interrupted or was by an older hraftd or "
                "another program; this is harmless unless they were copied in part or "
                "while the node was running, in which case stop the node and copy the "
                f"original again, into an empty directory, or {self._rejoin}"
            )
        make_room()
        self.connection = connect(self.path)
        return self.connection

    def close(self) -> None:
        """
        Checkpoint the write-ahead log, then close and unlock the database.

        If the database was refused, its files stay as they are. Does nothing if the
        database is not open.
        """
        connection, self.connection = self.connection, None
        is_writable, self._is_writable = self._is_writable, False
        if connection is not None:
            # All that was saved is durable already, so a failure here loses nothing.
            with suppress(OSError, sqlite3.Error, StorageError):
                if is_writable:
                    self._finish(connection)
                else:
                    # This stops SQLite from checkpointing as it closes the file. The
                    # setting for that would leave an empty write-ahead log behind.
                    connection.interrupt()
            with suppress(sqlite3.Error):
                connection.close()
            self._stamper.close()
        self._lock.release()

    def _finish(self, connection: sqlite3.Connection) -> None:
        """Checkpoint the write-ahead log, and declare the database file complete."""
        self._remove_mark()
        if self._failure is None:
            run_transaction(connection, raise_serial(connection))
            self._checkpoint(connection)
            run_transaction(connection, raise_serial(connection, is_complete=True))
            # Closing merges the log and deletes it. Apple's SQLite keeps it, where it
            # would look like an interrupted checkpoint, but cuts it to this size.
            connection.execute("PRAGMA journal_size_limit = 0")

    def wal_size(self) -> int:
        """Return the size of the write-ahead log on disk, in bytes."""
        return self._wal_path.stat().st_size if exists(self._wal_path) else 0

    def check_usable(self) -> None:
        """
        Check that the file is open and nothing has failed.

        :raises StorageError: otherwise. The error describes the first failure, if there
            was one.
        """
        if self._failure is not None:
            raise StorageError(self._failure)
        if self.connection is None:
            raise StorageError(f"{self.path} is closed")

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """
        Provide the connection for reading, as a context manager.

        If reading fails or finds damage, all further calls are refused.
        """
        self.check_usable()
        assert self.connection is not None
        try:
            yield self.connection
        except (sqlite3.Error, CorruptionError) as error:
            failure = self._damaged(error) or self._explain_failure(error, "read")
            raise self._latched(failure) from error

    def _latched(self, failure: StorageError) -> StorageError:
        self._failure = str(failure)
        return failure

    def read_meta(self, connection: sqlite3.Connection) -> Meta:
        """
        Check that the file is intact and belongs to this node; return its metadata.

        :raises StorageError: if the file belongs to another node, or has an unsupported
            format version.
        :raises CorruptionError: if SQLite or :func:`~hraftd.storage.tables.read_meta`
            finds damage.
        """
        faults = connection.execute("PRAGMA quick_check(1)").fetchall()
        if faults != [("ok",)]:
            raise CorruptionError(" ".join(str(faults[0][0]).split()))
        try:
            meta = read_meta(connection)
        except UnknownFormat as error:
            [version] = error.args
            raise StorageError(
                f"{self.path} has format version {version}, but this version of "
                f"hraftd supports only format {FORMAT}; {_remedy(version)}, or use "
                "another directory"
            ) from error
        if self._node_id not in (None, meta.node_id):
            raise StorageError(
                f"{self.path} belongs to node {meta.node_id}, not to {self._node_id}; "
                "start the node with that id, or use another directory"
            )
        return meta

    def empty_wal(self, connection: sqlite3.Connection) -> None:
        """
        Checkpoint the whole write-ahead log into the database, and begin a new one.

        If a crash left a partly written transaction (a torn tail) at the end of the
        log, emptying the log removes it. Its leftover frames then cannot be mistaken
        for those of a later transaction. The directory entry of the empty write-ahead
        log is also made durable.
        """
        # Sync the directory even without a mark, to make the log's directory entry
        # durable.
        self._may_be_marked = True
        self._remove_mark()
        self._checkpoint(connection)
        self._begin_wal(connection)
        self._is_writable = True

    def _begin_wal(self, connection: sqlite3.Connection) -> None:
        """Write the first transaction after a checkpoint, and stamp the database."""
        self._commit(connection, raise_serial(connection))
        self._stamper.stamp()

    def _renew_wal(self, connection: sqlite3.Connection) -> None:
        """Checkpoint a full write-ahead log, and begin the next one."""
        self._commit(connection, raise_serial(connection))
        if self._mark.size > _WAL_LIMIT:
            self.empty_wal(connection)
        else:
            # Overwriting the file is faster than letting it grow again.
            self._checkpoint(connection, "RESTART")
            self._begin_wal(connection)

    def _commit(
        self, connection: sqlite3.Connection, statements: Sequence[Statement]
    ) -> int:
        """Run a transaction, mark it as synced, and return the rows changed."""
        changed = run_transaction(connection, statements)
        # Set first: even if writing the mark fails, a file may exist.
        self._may_be_marked = True
        self._mark.advance()
        return changed

    def _remove_mark(self) -> None:
        """
        Durably delete the marker file that records how much of the WAL is synced.

        This must be done before the write-ahead log is emptied. Otherwise an old marker
        could reappear after a power cut and refer to a page that has since been
        replaced, which would look like damage.
        """
        if self._may_be_marked:
            self._mark.remove()
            sync_directory(self._directory)
            self._may_be_marked = False

    def _checkpoint(
        self, connection: sqlite3.Connection, mode: str = "TRUNCATE"
    ) -> None:
        busy, _, _ = connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
        if busy:
            raise self._in_use()

    def execute(self, statements: Iterable[Statement]) -> int:
        """
        Execute the statements in one transaction, and sync it.

        :return: the number of rows changed by the last statement.
        :raises StorageError: if anything fails, including the iterable that produces
            the statements. All further calls are then refused.
        """
        self.check_usable()
        assert self.connection is not None
        try:
            changed = self._commit(self.connection, [*statements])
            limit = _EARLY_BYTES if self._keeps_wal_small else _CHECKPOINT_BYTES
            if self._mark.end >= limit:
                self._renew_wal(self.connection)
            elif self._mark.size - self._mark.end < _WAL_GROWTH // 4:
                self._preallocate_wal()
        except Exception as error:
            raise self._latched(self._explain_failure(error, "written")) from error
        return changed

    def wal_room(self) -> int:
        """Return how much fits into the WAL before it has to grow or be emptied."""
        limit = min(self._mark.size - _WAL_GROWTH // 4, _CHECKPOINT_BYTES)
        return max(0, limit - self._mark.end)

    def keep_wal_small(self, is_small: bool) -> None:
        """Begin or stop checkpointing so often that the WAL need not grow."""
        self._keeps_wal_small = is_small

    def _preallocate_wal(self) -> None:
        """
        Append zeros to the write-ahead log, for SQLite to overwrite.

        Syncing a file is slower if the file has grown. Without the zeros, the
        write-ahead log would grow with each transaction until SQLite resets it. SQLite
        treats the zeros as the end of the log.
        """
        with self._wal_path.open("r+b") as file:
            file.seek(0, os.SEEK_END)
            file.write(bytes(_WAL_GROWTH))
        self._mark.unmap()

    def _exists(self) -> bool:
        if exists(self._directory) and not is_dir(self._directory):
            raise StorageError(f"{self._directory} is not a directory")
        try:
            size = self.path.stat().st_size
        except FileNotFoundError:
            for ending in _COMPANIONS:
                other = self.path.with_name(self.path.name + ending)
                # An empty reserve only asks a new node to reserve space at once.
                if exists(other) and (ending != "-reserve" or other.stat().st_size):
                    raise CorruptionError(
                        f"the file is missing, but {other.name} exists"
                    ) from None
            return False
        if size == 0:
            # SQLite would treat it as a new database, and delete the -wal file.
            raise CorruptionError("the file is empty")
        return True

    def _create(self) -> None:
        """Create the database under a temporary name, then rename it."""
        if self._node_id is None:
            raise CorruptionError("the file is missing")
        new_file = self.path.with_name(self.path.name + ".new")
        # SQLite would make the file readable for everybody. The -wal file gets the same
        # mode as the database.
        os.close(os.open(new_file, os.O_RDWR | os.O_CREAT, 0o600))
        with closing(connect(new_file)) as connection:
            # Checked with the lock held: if another process was faster, renaming would
            # replace its database by an empty one.
            is_first = not exists(self.path)
            if is_first:
                run_transaction(connection, [*create_tables(Meta(self._node_id))])
                # Closing does this too, but does not report a failure.
                self._checkpoint(connection)
        if is_first:
            # A start that finds the database does not sync the parent, so do it first.
            sync_directory(self._directory.parent)
            os.replace(new_file, self.path)
            sync_directory(self._directory)
        else:
            new_file.unlink(missing_ok=True)
        # Apple's SQLite leaves an empty log behind.
        new_file.with_name(new_file.name + "-wal").unlink(missing_ok=True)

    def _refuse_damaged_wal(self) -> None:
        """Check for damage that SQLite would mistake for the end of the WAL."""
        synced = self._mark.read()
        damage = describe_damage(self._wal_path, synced)
        if damage is not None:
            raise CorruptionError(f"in {self._wal_path.name}, {damage}")
        if (
            synced is not None
            and self._mark.is_wal_lost(synced)
            and not self._mark.is_in_database(synced)
            # Another program may have merged more than the mark covers. An earlier
            # release writes no stamp, so only its sentinel page shows that its WAL is
            # lost.
            and not (synced.page_number == 1 and is_merged(self.path))
        ):
            raise CorruptionError(
                f"{self._wal_path.name} is missing or has been replaced"
            )

    def _is_intact_without_mark(self) -> bool:
        """Whether the database and its WAL show a state that a crash could leave."""
        salts = read_salts(self._wal_path)
        synced = self._mark.read()
        if salts is None or synced is None or describe_damage(self._wal_path):
            return False
        try:
            return verify_pair(self.path, self._wal_path) or salts == synced.salts
        except MixedFiles:
            return False

    def explain_refusal(self, error: Exception) -> StorageError:
        """Return an error that explains why opening failed, and what to do."""
        if error_code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return self._in_use()
        if error_code(error) == sqlite3.SQLITE_FULL:
            return StorageError(
                f"{self.path} cannot be opened because the disk is full; free some "
                "space, then start the node again. Enlarge the disk or delete other "
                "files, but never the node's own"
            )
        if isinstance(error, MixedFiles):
            return StorageError(
                f"{self.path} does not match the files beside it ({error}); stop the "
                "node that it was copied from and copy all of that node's files into "
                f"an empty directory, or {self._rejoin}"
            )
        return self._damaged(error) or StorageError(
            f"{self.path} cannot be opened for reading and writing: {error}"
            + _file_system_advice(self.path)
        )

    def _explain_failure(self, error: Exception, verb: str) -> StorageError:
        advice = "check the disk, then restart the node"
        if not os.path.exists(self.path):
            advice = (
                "the file is gone, so move its directory back or mount its disk before "
                "you restart the node, which would otherwise start empty"
            )
        return StorageError(
            f"{self.path} could not be {verb} ({error}); the node has stopped writing "
            f"to it; {advice}"
        )

    def _damaged(self, error: Exception) -> StorageError | None:
        if not isinstance(error, CorruptionError) and error_code(error) not in _DAMAGED:
            return None
        return StorageError(
            f"{self.path} is damaged ({error}); restore an intact copy that includes "
            f"the node's latest writes, or {self._rejoin}"
        )

    @property
    def _rejoin(self) -> str:
        """The advice for a node whose data cannot be trusted."""
        return (
            f"remove the node from the cluster, delete {self._directory} and let the "
            "node rejoin as a new member (but if no other node has the data, keep the "
            "directory, and restore a backup into a new cluster)"
        )

    def _in_use(self) -> StorageError:
        if lacks_locks(self._directory):
            return StorageError(
                f"{self.path} is on a file system that does not support locks; use a "
                "local disk, or enable locking on the mount"
            )
        return StorageInUse(f"{self.path} is in use by another process")


def stored_node_id(data_dir: Path) -> str | None:
    """
    Return the id of the node that owns a data directory, without changing its files.

    The result is ``None`` if there is no usable database. Opening it will say why.
    """
    unusable = sqlite3.Error, OSError, UnicodeError, StorageError, MixedFiles
    with (
        closing(DatabaseFile(data_dir, None)) as file,
        suppress(*unusable, CorruptionError, UnknownFormat),
    ):
        return read_meta(file.open(make_room=lambda: None)).node_id
    return None


def _file_system_advice(file: Path) -> str:
    """
    Return a clause on why a file cannot be written, or ``""`` if no reason is found.

    SQLite's errors do not distinguish these causes, and the system reports a lack of
    inodes as a lack of space.
    """
    if sys.platform == "win32":
        return ""
    existing = [path for path in (file, *file.parents) if os.path.exists(path)]
    try:
        volume = os.statvfs(existing[0])
    except OSError:
        return ""
    if volume.f_flag & os.ST_RDONLY:
        return "; the file system is read-only, so check the disk and mount it writable"
    for path in existing[: 2 if existing[0] == file else 1]:
        if not os.access(path, os.R_OK | os.W_OK):
            return f"; this user lacks access to {path}, so check its owner and mode"
    remedy = "so enlarge it or delete other files, but never the node's own"
    # A file system that has no fixed number of inodes reports a total of 0.
    if volume.f_files and volume.f_favail <= _SPARE_INODES:
        return f"; the file system has run out of inodes (see df -i), {remedy}"
    if volume.f_blocks and volume.f_bavail * volume.f_frsize < _WAL_GROWTH:
        return f"; the disk is full, {remedy}"
    return ""


def _remedy(version: object) -> str:
    """Return advice for a database that has an unsupported format version."""
    if isinstance(version, int) and 0 < version < FORMAT:
        # The database predates the first release, which can still upgrade it at
        # startup.
        return "run hraftd 0.1.0 once to upgrade it"
    return "run the version of hraftd that wrote it"


# Connections and directories.


def connect(file: Path) -> sqlite3.Connection:
    """
    Open and lock a database; create an empty one if there is none.

    :return: a connection that syncs each commit. It begins no transaction by itself,
        and one thread at a time may use it.
    :raises sqlite3.Error: with ``SQLITE_BUSY`` if the database is open elsewhere.
    :raises StorageError: if the file system does not support a write-ahead log.
    """
    connection: sqlite3.Connection = sqlite3.connect(
        file,
        timeout=0,
        check_same_thread=False,
        cached_statements=_CACHED_STATEMENTS,
        autocommit=True,
    )
    try:
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        # Some builds of SQLite truncate the write-ahead log when they reset it. It has
        # to keep its length, since hraftd.storage.wal_mark has it mapped into memory.
        connection.execute("PRAGMA journal_size_limit = -1")
        # On macOS a plain sync does not flush the disk's own cache.
        connection.execute("PRAGMA fullfsync = ON")
        # Some builds of SQLite overwrite deleted rows with zeros. Deleting a 100 MB
        # snapshot or log would then mean writing 100 MB.
        connection.execute("PRAGMA secure_delete = OFF")
        connection.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
        # Do not trust the file: check each page, and execute nothing from the schema.
        connection.execute("PRAGMA cell_size_check = ON")
        connection.execute("PRAGMA trusted_schema = OFF")
        mode = connection.execute("PRAGMA journal_mode = WAL").fetchone()
        if mode != ("wal",):
            raise StorageError(
                f"{file} is on a file system that does not support SQLite's "
                "write-ahead log"
            )
        # Takes the lock, and fails if the file cannot be written.
        connection.execute("BEGIN EXCLUSIVE")
        connection.execute("ROLLBACK")
    except BaseException:
        connection.close()
        raise
    return connection


def is_in_use(file: Path) -> bool:
    """
    Whether another connection, in any process, has the database open.

    The check does not modify the database: it uses a read-only connection, so SQLite
    does not checkpoint the write-ahead log when the connection closes.
    """
    lock = DirectoryLock(file.parent)
    if not lock.acquire():
        return True
    lock.release()
    return _is_locked_by_sqlite(file)


def _is_locked_by_sqlite(file: Path) -> bool:
    probe = sqlite3.connect(
        f"{file.as_uri()}?mode=ro", uri=True, timeout=0, autocommit=True
    )
    with closing(probe):
        try:
            probe.execute("PRAGMA locking_mode = EXCLUSIVE")
            probe.execute("SELECT * FROM sqlite_master")
        except sqlite3.Error as error:
            return error_code(error) == sqlite3.SQLITE_BUSY
    return False


def run_transaction(
    connection: sqlite3.Connection, statements: Sequence[Statement]
) -> int:
    """
    Execute all statements in one transaction, or none if one of them fails.

    :return: the number of rows changed by the last statement.
    """
    if len(statements) == 1:
        # A single statement is a transaction of its own, and takes one call, not three.
        return connection.execute(*statements[0]).rowcount
    changed = 0
    connection.execute("BEGIN IMMEDIATE")
    try:
        for statement in statements:
            changed = connection.execute(*statement).rowcount
        connection.execute("COMMIT")
    except BaseException:
        # After some errors SQLite itself has rolled back already.
        with suppress(sqlite3.Error):
            connection.execute("ROLLBACK")
        raise
    return changed


def error_code(error: Exception) -> int:
    """
    Return SQLite's primary error code, the lowest byte of the extended code.

    The result is ``SQLITE_ERROR`` for errors that the :mod:`sqlite3` module raises
    itself, such as invalid UTF-8, and ``SQLITE_OK`` for errors unrelated to SQLite.
    """
    if not isinstance(error, sqlite3.Error):
        return sqlite3.SQLITE_OK
    code: int = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    return code & 0xFF


def make_directory(directory: Path) -> None:
    """Create a directory and any missing parents, accessible only to the owner."""
    missing = []
    while not exists(directory):
        missing.append(directory)
        directory = directory.parent
    if missing:
        # An earlier attempt may have been killed just after it created this directory.
        sync_directory(directory.parent)
    for path in reversed(missing):
        with suppress(FileExistsError):
            path.mkdir(mode=0o700)
        sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Sync a directory's entries to disk, if the platform supports it."""
    if os.name == "nt":
        return
    try:
        descriptor = os.open(directory, os.O_RDONLY)
    except PermissionError:
        # The process may be allowed to enter a directory but not to read it.
        return
    try:
        os.fsync(descriptor)
    except OSError as error:
        # Some network file systems cannot sync a directory.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise
    finally:
        os.close(descriptor)

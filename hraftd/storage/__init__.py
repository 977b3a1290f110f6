"""
The durable storage of a server: its term and vote, its log and its snapshot.

A save passes through :mod:`hraftd.storage.sqlite_storage`, which runs it in a thread,
:mod:`hraftd.storage.database`, which performs the transaction, and
:mod:`hraftd.storage.database_file`, which manages the file and checks it for damage.
Read these modules in that order, and then the modules that define the tables:
:mod:`~hraftd.storage.tables`, :mod:`~hraftd.storage.log_table`,
:mod:`~hraftd.storage.snapshot_tables` and :mod:`~hraftd.storage.generations`.

:mod:`~hraftd.storage.wal_mark`, :mod:`~hraftd.storage.wal_damage` and
:mod:`~hraftd.storage.wal_pairing` detect a damaged or mismatched write-ahead log.
:mod:`~hraftd.storage.directory_lock` keeps a second process out.
:mod:`~hraftd.storage.reserve` sets disk space aside, :mod:`~hraftd.storage.copies`
copies a stopped node's database, and :mod:`~hraftd.storage.memory_storage` keeps
everything in memory instead.
"""

from hraftd.storage.memory_storage import MemoryStorage
from hraftd.storage.sqlite_storage import SqliteStorage

__all__ = ["MemoryStorage", "SqliteStorage"]

"""
The durable storage of a server: its term and vote, its log and its snapshot.

A save passes through :mod:`hraftd.storage.sqlite_storage`, which runs it in a thread,
:mod:`hraftd.storage.database`, which performs the transaction, and
:mod:`hraftd.storage.database_file`, which manages the file and checks it for damage.
Read these modules in that order, and then the modules that define the tables.
"""

from hraftd.storage.memory_storage import MemoryStorage
from hraftd.storage.sqlite_storage import SqliteStorage

__all__ = ["MemoryStorage", "SqliteStorage"]

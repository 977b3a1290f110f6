"""
Copies a stopped node's database, so that it can be read without changing the original.

Opening a database writes to it: SQLite moves the write-ahead log that a crash left into
the main file, and :mod:`hraftd.storage.database` deletes garbage.
"""

from __future__ import annotations

import errno
import os
import shutil
from typing import TYPE_CHECKING

from hraftd.common.paths import is_file
from hraftd.interfaces import StorageError
from hraftd.storage.database_file import DatabaseFile, is_in_use

if TYPE_CHECKING:
    from pathlib import Path

#: The endings of the database, its write-ahead log and its sync mark.
_SUFFIXES = "", "-wal", "-synced"


def copy_database(data_dir: Path, target: Path) -> None:
    """
    Copy the database in a data directory into another directory.

    :raises StorageError: if there is no database, or a node is using it.
    :raises OSError: if a file cannot be read or written.
    """
    database = DatabaseFile(data_dir, None).path
    if not is_file(database):
        raise StorageError(
            f"{data_dir} is not a node's data directory: {database.name} is missing"
        )
    if not os.access(database, os.R_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(database))
    # This must come first: closing the file would release a lock of this process.
    _check_stopped(database)
    for suffix in _SUFFIXES:
        if is_file(file := database.with_name(database.name + suffix)):
            (target / file.name).touch(0o600)
            shutil.copyfile(file, target / file.name)
    _check_stopped(database)


def _check_stopped(database: Path) -> None:
    if is_in_use(database):
        raise StorageError(
            f"{database.parent} is in use by a running node; stop the node first, or "
            "use a backup"
        )

"""
Ties a database file to its write-ahead log (WAL), so that a mixed copy is noticed.

SQLite replays any WAL that it finds beside a database, and does not miss one that is
absent. A WAL left over from an earlier copy therefore undoes later writes, and a copy
without its WAL lacks them. hraftd uses two fields of the database's header to notice
both. SQLite and earlier releases of hraftd ignore these fields.

The *serial* (``PRAGMA user_version``) rises in the first transaction of each WAL, and
again in the last one before a checkpoint. So even an earlier copy of the same WAL ends
with a lower serial than the database that the WAL was merged into. The serial is odd
while the database is in use. After the final checkpoint it becomes even, which shows
that the file is complete. Its top byte is the version of this format; it is 0 in a
database that only releases before 0.7.0 have used.

The *stamp* (``PRAGMA application_id``) names the WAL that the database file needs. It
is written directly into the file and synced, after the WAL's first transaction and
before its second. That first transaction holds the header without a stamp, so *any*
program that merges the WAL removes the stamp, even an earlier release or the
``sqlite3`` shell. A stamp without its WAL is thus never the result of a crash.

An earlier release also starts *without* that WAL, and would keep the stamp. So a stamp
counts only while the file's header says that WAL mode is off, which is written along
with it. Every release turns that mode on if it finds no WAL, and so voids the stamp.
SQLite replays a WAL that exists, whatever the database file's header says.

Earlier releases change neither field, so their files often cannot be verified. Files
cannot be verified after an interrupted checkpoint either: they look as if an earlier
release had merged the WAL.
"""

from __future__ import annotations

import os
from contextlib import suppress
from struct import Struct
from typing import TYPE_CHECKING

import msgspec

from hraftd.storage.wal_damage import read_commits, read_salts
from hraftd.storage.wal_mark import BINARY, write_at

if TYPE_CHECKING:
    import sqlite3
    from pathlib import Path

    from hraftd.storage.tables import Statement

#: The top byte of a serial.
_FORMAT = 1 << 24
#: The mask of the counter below it.
_COUNTER = (1 << 24) - 1

#: The fields of :class:`_Header`; see "Database File Format", section 1.3.
_HEADER = Struct(">16s2x2s8xI8s20xI4xI")
_MAGIC = b"SQLite format 3\0"
#: Where the header has the journal mode.
_MODE = slice(18, 20)
#: Where it has the stamp.
_STAMP = slice(68, 72)

#: The file format versions that mean that WAL mode is off.
_WAL_MODE_OFF = b"\1\1"


class MixedFiles(Exception):
    """The database and its WAL are from different moments. The message says how."""


class _Header(msgspec.Struct, frozen=True):
    """The start of page 1, in the database file or in a WAL frame."""

    magic: bytes
    mode: bytes
    pages: int
    free_list: bytes
    serial: int
    stamp: int

    @classmethod
    def parse(cls, page: bytes) -> _Header:
        return cls(*_HEADER.unpack_from(page.ljust(_HEADER.size, b"\0")))

    @classmethod
    def read(cls, database: Path) -> _Header:
        with database.open("rb") as file:
            return cls.parse(file.read(_HEADER.size))

    def follows(self, other: _Header) -> bool:
        """Whether :func:`raise_serial` alone turns the other header into this one."""
        serial = _next_serial(other.serial, is_complete=self.serial % 2 == 0)
        return self == msgspec.structs.replace(other, serial=serial, stamp=0)


def verify_pair(database: Path, wal_file: Path) -> bool:
    """
    Check that the database and its WAL, if any, belong together. Nothing is changed.

    Call this only while no connection has the database open: on POSIX systems, closing
    the file would release a lock of this process.

    :return: ``False`` if the files do not show whether they belong together.
    :raises MixedFiles: if they do not belong together.
    :raises OSError: if a file cannot be read.
    """
    stored = _Header.read(database)
    if stored.magic != _MAGIC:
        # SQLite reports this as damage, unless the WAL holds an intact header.
        return False
    if stored.stamp and stored.mode == _WAL_MODE_OFF:
        if (stamp := _stamp_of(wal_file)) is None:
            raise MixedFiles(f"the latest writes are in a missing {wal_file.name}")
        if stamp != stored.stamp:
            raise MixedFiles(f"{wal_file.name} is from another moment")
        return True
    commits = read_commits(wal_file)
    headers = [_Header.parse(each.header) for each in commits if each.header]
    is_unused = len(commits) == len(headers) == 1 and headers[0].follows(stored)
    if is_unused or not commits:
        return stored.serial % 2 == 0 and not stored.stamp
    # This is the WAL of an interrupted checkpoint, or of an earlier release. Either way
    # it must end with the database's serial, and a database never shrinks. But if the
    # sync of the last transaction failed, the checkpoint has left that transaction out.
    serials = [header.serial for header in headers[-2:]] or [stored.serial]
    if stored.serial not in serials or commits[-1].pages < stored.pages:
        raise MixedFiles(f"{wal_file.name} is from another moment")
    return False


def is_merged(database: Path) -> bool:
    """
    Whether a database was left in use, and has lost its stamp to a checkpoint.

    As with :func:`verify_pair`, no connection may have the database open.
    """
    stored = _Header.read(database)
    return stored.serial % 2 == 1 and not stored.stamp


def raise_serial(
    connection: sqlite3.Connection, *, is_complete: bool = False
) -> list[Statement]:
    """
    Return a transaction that raises the serial, and writes only the header.

    :param is_complete: whether the database file has all data, and is about to close.
    """
    [(serial,)] = connection.execute("PRAGMA user_version").fetchall()
    serial = _next_serial(serial, is_complete=is_complete)
    return [(f"PRAGMA user_version = {serial}", ()), ("PRAGMA application_id = 0", ())]


def _next_serial(serial: int, *, is_complete: bool) -> int:
    """Return the next even serial for a complete database, or else the next odd one."""
    following = (serial | 1) + 1 if is_complete else (serial + 1) | 1
    return _FORMAT | following & _COUNTER


def _stamp_of(wal_file: Path) -> int | None:
    """Return a WAL's stamp, which is never 0; ``None`` if the WAL has no header."""
    salts = read_salts(wal_file)
    # SQLite picks the second salt at random whenever it begins a WAL.
    return None if salts is None else salts[1] | 1


class Stamper:
    """Writes stamps into a database file that SQLite has open."""

    def __init__(self, database: Path, wal_file: Path) -> None:
        """Store the paths, without touching the disk."""
        self._database = database
        self._wal_file = wal_file
        self._descriptor: int | None = None

    def stamp(self) -> None:
        """
        Durably record that the database file needs the current WAL.

        The WAL must already hold the header, so that SQLite reads it from there.

        :raises OSError: if that fails, or if the WAL has been deleted.
        """
        if (stamp := _stamp_of(self._wal_file)) is None:
            raise FileNotFoundError(f"{self._wal_file} is missing")
        if self._descriptor is None:
            self._descriptor = os.open(self._database, os.O_RDWR | BINARY)
        os.lseek(self._descriptor, 0, os.SEEK_SET)
        header = bytearray(os.read(self._descriptor, _HEADER.size))
        header[_MODE] = _WAL_MODE_OFF
        header[_STAMP] = stamp.to_bytes(4)
        write_at(self._descriptor, bytes(header), 0)
        os.fsync(self._descriptor)

    def close(self) -> None:
        """
        Close the database file, if a stamp was written.

        Call this only after SQLite has closed the file, because closing any descriptor
        releases this process's lock on it.
        """
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with suppress(OSError):
                os.close(descriptor)

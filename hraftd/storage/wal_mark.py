"""
A small marker file that records how much of the write-ahead log (WAL) is synced.

Judging by the write-ahead log alone, a damaged last transaction looks like a torn tail:
an unacknowledged write that a power cut interrupted. Likewise, a truncated log looks as
if the missing frames had never been written. So after each sync, and before the save is
acknowledged, hraftd writes the log's salts and the number of synced frames to a
separate file (:class:`hraftd.storage.wal_damage.Synced`). A bad or missing frame within
that range must be damage.

*The marker file itself is not synced.* After the process is killed, which is the usual
case, the marker is exact. After a power cut it may be missing or cover fewer frames
than were synced, but never more, as it is written after the sync. Frames that it does
not cover can then be lost to damage that looks like a torn tail; see
:mod:`hraftd.storage.wal_damage`.

*When SQLite has reset the log*, the log's first salt has increased, and all frames that
the marker covers are in the database. Those frames must also be in the database if the
log is missing, as it is after the ``sqlite3`` shell has been used. To verify this,
hraftd checks that the database contains the *sentinel page*: the latest version of a
page that those frames have changed. Since 0.7.0 that is always page 1, which the first
frame of each log changes (:mod:`hraftd.storage.wal_pairing`). Before hraftd itself
empties or removes the log, it deletes the marker file and syncs the deletion.

The file holds these 32-bit fields: the two salts, the number of frames, the page size,
the number of the sentinel page, the CRC-32 of that page, and a CRC-32 of all the
preceding fields. It fits into one disk sector. A marker with a wrong CRC-32 is ignored.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from mmap import ACCESS_READ, mmap
from struct import Struct
from time import monotonic
from typing import TYPE_CHECKING
from zlib import crc32

from hraftd.storage.wal_damage import FRAME_HEADER, HEADER, Synced, read_salts

if TYPE_CHECKING:
    from pathlib import Path

#: Seconds between checks that the write-ahead log is still at its path. A check makes
#: the next write more expensive, because Linux then has to update the file's timestamp.
POLL_SECONDS = 1.0

_FIELDS = Struct(">6I")
#: The same fields, with the salts and page number as raw bytes from the write-ahead
#: log.
_COPIED_FIELDS = Struct(">8s2I4sI")
_CRC = Struct(">I")

#: The position of the salts in the write-ahead log's header. In a frame's header they
#: start at byte 8.
_SALTS = slice(16, 24)

#: The number of the sentinel page, as it is in a frame's header.
_SENTINEL_PAGE = (1).to_bytes(4)

#: Without this flag Windows would convert line ends.
BINARY = getattr(os, "O_BINARY", 0)


class SyncMark:
    """
    A marker file that records how much of a database's WAL has been synced.

    :ivar end: the offset in the WAL just past its last current frame (one whose salts
        match the header's), as of the last call to :meth:`advance`.
    :ivar size: the size of the WAL in bytes when it was last mapped into memory. It may
        have grown since.
    """

    def __init__(self, database: Path) -> None:
        """Store the database's path, without touching the disk."""
        self._database = database
        self._wal_path = database.with_name(database.name + "-wal")
        self._path = database.with_name(database.name + "-synced")
        #: The salts of the log that ``end`` refers to.
        self._salts = b""
        self.end = 0
        self.size = 0
        self._page_size = 0
        #: The CRC-32 of the latest version of the sentinel page.
        self._sentinel_crc = 0
        self._next_check = 0.0
        #: The descriptors of the write-ahead log and the mark; ``None`` before the
        #: first save.
        self._descriptors: tuple[int, int] | None = None
        #: The write-ahead log, mapped into memory. Reading it instead would take an
        #: extra system call, during which the disk thread releases the interpreter
        #: lock.
        self._log: mmap | None = None

    def read(self) -> Synced | None:
        """
        Read the marker left by an earlier process; ``None`` if missing or corrupt.

        :raises OSError: if it cannot be read.
        """
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return None
        fields = data[: _FIELDS.size]
        if len(data) < _FIELDS.size or data != fields + _CRC.pack(crc32(fields)):
            return None
        salt_1, salt_2, frames, page_size, page_number, crc = _FIELDS.unpack(fields)
        return Synced((salt_1, salt_2), frames, page_size, page_number, crc)

    def is_wal_lost(self, synced: Synced) -> bool:
        """
        Whether the write-ahead log has been deleted or replaced since it was synced.

        If so, the caller must verify that the synced frames reached the database.
        """
        salts = read_salts(self._wal_path)
        return salts is None or not (salts == synced.salts or synced.is_before(salts))

    def is_in_database(self, synced: Synced) -> bool:
        """
        Whether the sentinel page is in the database.

        This opens the database file directly, so call it only while this process has no
        SQLite connection to the file. On POSIX systems, closing the file would release
        that connection's lock.
        """
        with self._database.open("rb") as file:
            file.seek((synced.page_number - 1) * synced.page_size)
            return crc32(file.read(synced.page_size)) == synced.page_crc

    def advance(self) -> None:
        """
        Record in the marker file that the whole write-ahead log is synced.

        :raises OSError: if the marker cannot be written, or if the log has been
            deleted, moved or replaced. The next process would not find what is written
            to such a log.
        """
        if self._descriptors is None:
            self._open()
        assert self._descriptors is not None
        log, mark = self._descriptors
        if monotonic() >= self._next_check:
            self._next_check = monotonic() + POLL_SECONDS
            if not os.path.samestat(os.fstat(log), self._wal_path.stat()):
                raise OSError(f"{self._wal_path} was replaced while it was in use")
        if self._log is None and not self._map(log):
            return
        assert self._log is not None
        fields = self._next_fields(self._log)
        if self.end + FRAME_HEADER.size + self._page_size > self.size:
            # The log may have become longer than the mapped part.
            self._map(log)
            fields = self._next_fields(self._log) or fields
        if fields is not None:
            write_at(mark, fields + _CRC.pack(crc32(fields)), 0)

    def unmap(self) -> None:
        """Unmap the write-ahead log from memory; call this when its size changes."""
        if self._log is not None:
            self._log.close()
            self._log = None

    def _map(self, log: int) -> bool:
        """Map the whole write-ahead log into memory; return whether it has a header."""
        self.unmap()
        self.size = os.fstat(log).st_size
        if self.size < HEADER.size:
            return False
        self._log = mmap(log, self.size, access=ACCESS_READ)
        return True

    def _next_fields(self, log: mmap) -> bytes | None:
        """
        Return the new marker's fields, or ``None`` if the WAL has no new frames.

        This runs on every save, so for speed it copies fields from the WAL as raw bytes
        instead of decoding them.
        """
        salts = log[_SALTS]
        if salts != self._salts:
            self._salts = salts
            self.end = HEADER.size
            self._page_size = HEADER.unpack_from(log)[2]
        size = FRAME_HEADER.size + self._page_size
        end = self.end
        last = len(log) - size
        # After the last frame there are older ones, with other salts, or zeros.
        while end <= last and log[end + 8 : end + 16] == salts:
            if log[end : end + 4] == _SENTINEL_PAGE:
                self._sentinel_crc = crc32(log[end + FRAME_HEADER.size : end + size])
            end += size
        if end == self.end:
            return None
        self.end = end
        frames = (end - HEADER.size) // size
        crc = self._sentinel_crc
        return _COPIED_FIELDS.pack(salts, frames, self._page_size, _SENTINEL_PAGE, crc)

    def _open(self) -> None:
        log = os.open(self._wal_path, os.O_RDONLY | BINARY)
        try:
            mark = os.open(self._path, os.O_RDWR | os.O_CREAT | BINARY, 0o600)
        except BaseException:
            os.close(log)
            raise
        self._descriptors = log, mark

    def remove(self) -> None:
        """
        Delete the marker file, if it exists.

        :raises OSError: if that fails.
        """
        self.close()
        self._path.unlink(missing_ok=True)

    def close(self) -> None:
        self.unmap()
        descriptors = self._descriptors or ()
        self._descriptors = None
        for descriptor in descriptors:
            with suppress(OSError):
                os.close(descriptor)


def write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write a few bytes at an offset, with one system call where that is possible."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        os.write(descriptor, data)
    else:
        os.pwrite(descriptor, data, offset)

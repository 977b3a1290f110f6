"""
Space that a node keeps on its disk for the day when that is full.

A node cannot even start without free space: SQLite moves the write-ahead log into the
database first. So a file of zeros takes some space beforehand, and a node whose disk is
full gives that up. The file is then empty, which also tells the next start. It grows
again when there is space.

The database never shrinks, so a node that has filled the disk with its own data may
never get its reserve back. It accepts writes again once deletes and a snapshot have
freed enough pages inside the database for the next snapshot too.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

#: Bytes, if that is no more than an eighth of the file system. A start needs as much as
#: the write-ahead log has, which is hardly ever more.
_BYTES = 64 << 20

#: The size to which the write-ahead log grows in normal operation.
_WAL_BYTES = 5 << 20

#: SQLite's page headers and indexes add less than one byte in this many to a snapshot.
_OVERHEAD = 64


@frozen
class DatabaseSpace:
    """What the database adds to the free space of its file system, in bytes."""

    #: Free pages, which new data fills before the file grows.
    reusable: int = 0
    #: The size of the write-ahead log, which is overwritten again and again.
    wal: int = 0
    #: How much the file will grow when the write-ahead log is moved into it.
    pending: int = 0
    #: The snapshot and the log. The next snapshot is hardly ever larger than both.
    used: int = 0


class Reserve:
    """
    The file that holds the reserve.

    :ivar problem: why the latest poll could not make a reserve; otherwise ``None``.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self.problem: str | None = None
        self._can_allocate = True

    @property
    def size(self) -> int | None:
        """The bytes that are kept; 0 if they were given up, ``None`` without a file."""
        try:
            return self._file.stat().st_size
        except FileNotFoundError:
            return None

    def open(self) -> None:
        """Give the reserve up if a start may need it."""
        with suppress(OSError):
            if self.size and not self._is_allocated():
                # Version 0.3.0 did not check that.
                self._file.unlink()
            free, wanted = self._measure()
            if self.size and free < wanted:
                os.truncate(self._file, 0)

    def poll(self, database_space: Callable[[], DatabaseSpace]) -> int | None:
        """
        Give the reserve up if the disk is full, or take it back if there is space.

        :return: ``None`` if the node can accept writes. Otherwise the disk is full,
            and this is how many bytes deletes and a snapshot may take.
        :raises OSError: if the file system does not answer.
        """
        free, wanted = self._measure()
        size = self.size
        if size and free < wanted // 4:
            os.truncate(self._file, 0)
            free, size = free + size, 0
        elif not size and free >= wanted + wanted // 2:
            if self._can_allocate:
                self._allocate(wanted)
            return None
        room = _room_if_full(free, wanted, database_space()) if size == 0 else None
        if not size and room is None and self._can_allocate:
            self.problem = "the disk has too little free space"
        return room

    def _measure(self) -> tuple[int, int]:
        """Return how many bytes are free, and how many the reserve should have."""
        disk = shutil.disk_usage(self._file.parent)
        return disk.free, min(_BYTES, disk.total // 8)

    def _is_allocated(self) -> bool:
        """Return whether the file takes space; on ZFS, ``fallocate`` takes none."""
        found = self._file.stat()
        blocks: int = getattr(found, "st_blocks", 0)
        return blocks * 512 >= found.st_size // 2

    def _allocate(self, size: int) -> None:
        is_new = self.size is None
        self.problem = None
        try:
            with open(self._file, "ab", opener=partial(os.open, mode=0o600)) as file:
                if hasattr(os, "posix_fallocate"):
                    os.posix_fallocate(file.fileno(), 0, size)
            if self.size and self._is_allocated():
                return
            self._can_allocate = False
            self.problem = "this file system cannot set space aside"
        except OSError as error:
            self.problem = f"{self._file} cannot be allocated ({error.strerror})"
        with suppress(FileNotFoundError):
            if is_new:
                self._file.unlink()
            else:
                os.truncate(self._file, 0)


def _room_if_full(free: int, wanted: int, database: DatabaseSpace) -> int | None:
    """Return what :meth:`Reserve.poll` does once the reserve is given up."""
    # What the write-ahead log and a growing database have to share.
    headroom = free + min(database.wal, _WAL_BYTES) - database.pending
    # A snapshot leaves more than writes need, or it could keep the disk full for good.
    margin = max(wanted // 4, _WAL_BYTES + (1 << 20))
    room = database.reusable + max(0, headroom - margin)
    # Without a reserve, a node that runs out of space cannot start again. So it needs
    # room for an automatic snapshot, and as much again as would bring the reserve back.
    needed = database.used + wanted + wanted // 4
    # On a tiny disk, the write-ahead log may never have all that it wants.
    if headroom >= min(_WAL_BYTES, wanted) and room >= needed:
        return None
    return room - room // _OVERHEAD

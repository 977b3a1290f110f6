"""
Disk space that a node sets aside in case the disk fills up.

A node cannot even start without free space, because SQLite begins by moving the
write-ahead log into the database. The node therefore claims some space in advance with
a file of zeros, and truncates that file when the disk is full. On the next start, the
empty file shows that the disk had filled up. The file is refilled once there is enough
space.

A node may have no reserve, because it has just been created or its file system cannot
allocate one. It then leaves the same amount of space free, and creates the empty file
when the disk is full. Only other programs can take that space away from it.

The database file never shrinks, so a node that has filled the disk with its own data
may never get its reserve back. Such a node can still resume accepting writes. It does
so once the database has enough free pages to hold the next snapshot. Pages are freed by
the snapshot that follows when keys are deleted.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from functools import partial
from math import inf
from typing import IO, TYPE_CHECKING

from attrs import frozen

from hraftd.common.tuning import DEFAULT_TUNING, Tuning

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

#: The size of the reserve in bytes, capped at an eighth of the file system. Starting
#: needs as much space as the write-ahead log occupies, which is hardly ever more than
#: this.
_BYTES = 64 << 20

#: The size to which the write-ahead log grows in normal operation.
_WAL_BYTES = 5 << 20

#: The size to which it grows on a full disk, where it is checkpointed more often.
_SMALL_WAL_BYTES = 1 << 20

#: A follower leaves less headroom than a leader, whose last deletes it has to store,
#: but enough for a small snapshot, and to work as usual afterwards.
_FOLLOWER_MARGIN = _WAL_BYTES + (896 << 10)

#: The space that no entry may take.
_LAST_BYTES = 16 << 10

#: The same in the write-ahead log, which also has to take terms and votes.
_LAST_WAL_BYTES = 128 << 10

#: SQLite's page headers and indexes enlarge data by less than one part in this many.
_OVERHEAD = 64

#: The same for a snapshot, each of whose chunks may also leave a page partly empty.
_SNAPSHOT_OVERHEAD = 16

#: Advice on how much data may stay leaves some room for logging the deletes.
_ADVISED_SHARE = 7 / 8


@frozen
class DatabaseSpace:
    """The database's disk usage in bytes, used to work out the usable space."""

    #: Free pages, which new data fills before the file grows.
    reusable: int = 0
    #: The size of the write-ahead log, whose space is continually reused.
    wal: int = 0
    #: How much the file will grow when the write-ahead log is moved into it.
    pending: int = 0
    #: The snapshot and the log. The next snapshot is hardly ever larger than their sum.
    used: int = 0
    #: What the write-ahead log can take without any free space.
    wal_room: int = 0

    def headroom(self, free: int) -> int:
        """Return the space that the write-ahead log and a growing database share."""
        return free + min(self.wal, _WAL_BYTES) - self.pending

    def available(self, free: int, margin: int) -> int:
        """Return the space for new data, if a margin of the headroom stays unused."""
        return self.reusable + max(0, self.headroom(free) - margin)

    def log_room(self, free: int) -> int:
        """Return all the space that entries can take on a full disk."""
        needed = self.pending + max(0, _SMALL_WAL_BYTES - self.wal) + _LAST_BYTES
        return self.reusable + max(0, free - needed)

    def wal_growth(self, transaction: int) -> int:
        """Return how far a transaction enlarges the WAL beyond its usual size."""
        return max(0, transaction - max(self.wal, _WAL_BYTES))


@frozen
class Room:
    """What fits on the disk, in bytes; infinite if the free space is unknown."""

    #: The largest snapshot; see :meth:`Reserve.room`.
    snapshot: float = inf
    #: The entries that a follower can still store, if the disk is full.
    log: float = inf
    #: The size to which the data must shrink, if the disk is full. Zero if deleting
    #: all keys would not be enough.
    data: float = inf
    #: The part of :attr:`log` to use only as a last resort, such as the space that
    #: has to stay free if deleting keys is to be enough.
    kept: float = 0
    #: Whether the write-ahead log can be moved into the database. If not, all of
    #: :attr:`log` is in the write-ahead log, and is kept.
    can_checkpoint: bool = True


class Reserve:
    """
    A file that reserves disk space for use when the disk fills up.

    :ivar problem: the reason why the last :meth:`poll` could not reserve space, or
        ``None`` if there was no problem.
    :ivar measured: the room that the last :meth:`poll` found.
    """

    def __init__(self, file: Path, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._file = file
        self._tuning = tuning
        self.measured = Room()
        self.problem: str | None = None
        self._can_allocate = True

    @property
    def size(self) -> int | None:
        """The reserve's size in bytes; 0 once released, ``None`` if it has no file."""
        try:
            return self._file.stat().st_size
        except FileNotFoundError:
            return None

    def open(self) -> None:
        """Release the reserved space at startup if the disk is nearly full."""
        with suppress(OSError):
            if self.size and not self._is_allocated():
                # Version 0.3.0 did not check that the space was really allocated.
                self._file.unlink()
            free, target_size = self._measure()
            if self.size and free < target_size:
                os.truncate(self._file, 0)

    def poll(
        self, database_space: Callable[[], DatabaseSpace], *, may_reserve: bool = True
    ) -> int | None:
        """
        Release the reserve if the disk is full, or restore it once there is room.

        :param may_reserve: whether to create the reserve if it has no file.
        :return: ``None`` if the node can accept writes, or the free space is unknown.
            If the disk is full, the number of bytes still available for deleting keys
            and taking a snapshot.
        :raises OSError: if the node's files cannot be queried.
        """
        try:
            free, target_size = self._measure()
        except OSError as error:
            self.problem = f"the free space is unknown ({error})"
            self.measured = Room()
            return None
        size = self.size
        database = database_space()
        self.measured = Room(self.room(database))
        # The next checkpoint takes all of its space at once.
        spare = free - database.pending
        if size != 0 and spare < self._least_free(target_size):
            # The disk is full whether or not this succeeds.
            with suppress(OSError):
                self._open("wb").close()
            # A snapshot of the file system may still hold the released space.
            free = self._measure()[0]
            size = 0
        elif not size and spare >= target_size + target_size // 2:
            if size == 0 or (may_reserve and self._can_allocate):
                self._allocate(target_size)
            return None
        available = None
        if size == 0:
            available = _available_if_full(free, target_size, database)
        if not size and available is None and self._can_allocate:
            self.problem = "not enough free disk space"
        if available is not None:
            self.measured = self._room_if_full(free, target_size, database)
        return available

    def _room_if_full(self, free: int, target_size: int, space: DatabaseSpace) -> Room:
        snapshot = self.room(space)
        margin = _full_margin(target_size)
        # The data's snapshot has to fit now, and leave room for the next one.
        spare = space.available(free, margin) + space.used - _least_spare(target_size)
        data = min(max(snapshot, self._tuning.small_snapshot_bytes), spare // 2)
        log = space.log_room(free)
        if not log:
            # This is enough for a new leader's first entry, and thus for reads.
            log = max(0, space.wal_room - _LAST_WAL_BYTES)
            return Room(0, log, data=0, kept=log, can_checkpoint=False)
        if data <= 0 or not _has_headroom(free, target_size, space):
            return Room(snapshot, log, data=0)
        kept = max(0, log - space.available(free, _FOLLOWER_MARGIN))
        return Room(snapshot, log, data * _ADVISED_SHARE, kept)

    def room(self, database: DatabaseSpace) -> int:
        """
        Return how large a snapshot may be without using the space that writes need.

        :raises OSError: if the file system cannot be queried.
        """
        free, target_size = self._measure()
        if self.size == 0:
            margin = _full_margin(target_size)
        else:
            # Stay clear of the point at which the disk counts as full.
            margin = _WAL_BYTES + self._least_free(target_size) + target_size // 8
        available = database.available(free, margin)
        return available - available // _SNAPSHOT_OVERHEAD

    def _least_free(self, target_size: int) -> int:
        """Return the free space below which the disk counts as full."""
        unreserved = 0 if self.size else target_size
        return unreserved + target_size // 4

    def _measure(self) -> tuple[int, int]:
        """Return the free disk space and the target size of the reserve, in bytes."""
        disk = shutil.disk_usage(self._file.parent)
        if disk.total == 0:
            # Many FUSE file systems report zero for every figure.
            raise OSError("the file system does not report its size")
        return disk.free, min(_BYTES, disk.total // 8)

    def _is_allocated(self) -> bool:
        """Whether the file's space is known to be allocated. On ZFS it is not."""
        found = self._file.stat()
        blocks: int = getattr(found, "st_blocks", 0)
        return blocks * 512 >= found.st_size // 2

    def _open(self, mode: str) -> IO[bytes]:
        return open(self._file, mode, opener=partial(os.open, mode=0o600))

    def _allocate(self, size: int) -> None:
        self.problem = None
        try:
            with self._open("ab") as file:
                if hasattr(os, "posix_fallocate"):
                    os.posix_fallocate(file.fileno(), 0, size)
            if self.size and self._is_allocated():
                return
            self._can_allocate = False
            self.problem = "this file system does not support reserving space"
        except OSError as error:
            self.problem = f"failed to allocate {self._file} ({error.strerror})"
        self._file.unlink(missing_ok=True)


def _full_margin(target_size: int) -> int:
    # A snapshot must leave more space than writes need, or it could keep the disk full
    # permanently.
    return max(target_size // 4, _WAL_BYTES + (1 << 20))


def _least_spare(target_size: int) -> int:
    """Return the space that is needed to reclaim the reserve."""
    return target_size + target_size // 4


def _has_headroom(free: int, target_size: int, database: DatabaseSpace) -> bool:
    # On a tiny disk, the write-ahead log may never reach its usual size.
    return database.headroom(free) >= min(_WAL_BYTES, target_size)


def _available_if_full(
    free: int, target_size: int, database: DatabaseSpace
) -> int | None:
    """Return the number of usable bytes, or ``None`` if the disk is no longer full."""
    available = database.available(free, _full_margin(target_size))
    # Without a reserve, a node that runs out of space cannot start again. So it needs
    # space for an automatic snapshot, plus enough to reclaim the reserve.
    needed = database.used + _least_spare(target_size)
    if _has_headroom(free, target_size, database) and available >= needed:
        return None
    return available - available // _OVERHEAD

"""
A machine's file system: real files, and a record of what a power cut would spare.

Only a sync makes anything durable (:mod:`.syncs`). After a power cut, each sector that
has changed since its file was last synced is either old or new. So is each name that
has changed since its directory was last synced.
"""

from __future__ import annotations

import os
import shutil
from contextlib import contextmanager
from random import Random
from stat import S_ISDIR
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from hraftd.simulator.whole.system.syncs import EVERYTHING, can_intercept_sqlite

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SECTOR = 512

#: The size of a disk, in bytes.
SIZE = 64 << 20

#: A file's content, or a directory's entries.
type _Image = "bytes | dict[str, _Image]"


class Usage(NamedTuple):
    """The parts of :func:`shutil.disk_usage` that nodes use."""

    total: int
    free: int


@define(eq=False)
class _Inode:
    #: Keeps a deleted file readable, and its number from being used again.
    descriptor: int
    name: str
    is_directory: bool
    #: What was last synced, of a file and of a directory.
    content: bytearray = field(factory=bytearray)
    entries: dict[str, _Inode] = field(factory=dict)

    def read(self) -> bytes:
        return os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0)


class Volume:
    """
    A directory that stands for a machine's disk.

    :ivar is_frozen: whether the programs' writes have stopped reaching the disk.
    """

    def __init__(self, root: Path) -> None:
        root.mkdir()
        self.root = root
        self.is_frozen = False
        #: The bytes that these files may take up.
        self._space = SIZE
        self._device = root.stat().st_dev
        self._inodes: dict[int, _Inode] = {}
        #: What a power cut has left, until the programs have released their files.
        self._remains: _Image | None = None
        #: The files and their content when a program was killed, until the same time.
        self._at_kill: tuple[dict[Path, _Inode], _Image] | None = None
        self.sync_all()

    @property
    def has_power(self) -> bool:
        return self._remains is None

    def close(self) -> None:
        while self._inodes:
            os.close(self._inodes.popitem()[1].descriptor)

    def _inode(self, name: Path | str, directory: int | None = None) -> _Inode:
        status = os.stat(name, dir_fd=directory)
        if status.st_ino not in self._inodes:
            descriptor = os.open(name, os.O_RDONLY, dir_fd=directory)
            inode = _Inode(descriptor, str(name), S_ISDIR(status.st_mode))
            self._inodes[status.st_ino] = inode
        return self._inodes[status.st_ino]

    def _entries(self, directory: _Inode) -> dict[str, _Inode]:
        names = os.listdir(directory.descriptor)
        return {name: self._inode(name, directory.descriptor) for name in names}

    def _scan(self) -> dict[Path, _Inode]:
        return {path: self._inode(path) for path in (self.root, *self.root.rglob("*"))}

    def usage(self) -> Usage:
        used = sum(path.stat().st_size for path in self.root.rglob("*"))
        return Usage(SIZE, self._space - used)

    def fill(self, *, leaving: int) -> None:
        """Let other programs take up the free space."""
        self._space -= self.usage().free - leaving

    def enlarge(self) -> None:
        self._space = SIZE

    def knows(self, status: os.stat_result, *, after_scan: bool = False) -> bool:
        """Return whether a file is here. A new one is found only by a scan."""
        if after_scan:
            self._scan()
        return status.st_dev == self._device and status.st_ino in self._inodes

    def name_of(self, status: os.stat_result) -> str:
        """Return the name under which a file was first seen."""
        return self._inodes[status.st_ino].name

    def sync(self, status: os.stat_result, written: range) -> None:
        """Make a file's content durable, or a directory's names."""
        if not self.is_frozen:
            self._sync(self._inodes[status.st_ino], written)

    def _sync(self, inode: _Inode, written: range = EVERYTHING) -> None:
        if inode.is_directory:
            inode.entries = self._entries(inode)
            return
        content = inode.content
        size = os.fstat(inode.descriptor).st_size
        del content[size:]
        content += bytes(size - len(content))
        start, end = min(written.start, size), min(written.stop, size)
        content[start:end] = os.pread(inode.descriptor, end - start, start)

    def sync_path(self, path: Path) -> None:
        """Make one file durable, with its name."""
        self._sync(self._inode(path))
        self._sync(self._inode(path.parent))

    def sync_all(self) -> None:
        """Make everything durable, as the ``sync`` command does."""
        self.close()
        for inode in self._scan().values():
            self._sync(inode)

    def synced(self, path: Path) -> bytearray:
        """Return what is sure to survive of a file: nothing, if its name may not."""
        inode = self._inode(self.root)
        for name in path.parts[len(self.root.parts) :]:
            if name not in inode.entries:
                return bytearray()
            inode = inode.entries[name]
        return inode.content

    def freeze(self) -> None:
        """Keep the files as they are now, because their program is being killed."""
        if not self.is_frozen:
            self._at_kill = (self._scan(), _read(self.root))
            self.is_frozen = True

    def cut_power(self, rng: Random) -> None:
        """
        Freeze the disk, and choose which unsynced changes survive.

        The files change only at the end of :meth:`releasing_files`.
        """
        # The number of choices depends on the version of SQLite.
        own_rng = Random(rng.random())
        if not self.is_frozen:
            if not can_intercept_sqlite():
                self.sync_all()
            self._remains = self._survivors(self._inode(self.root), own_rng)
            self.is_frozen = True

    def _survivors(self, inode: _Inode, rng: Random) -> _Image:
        if not inode.is_directory:
            return tear(bytes(inode.content), inode.read(), rng)
        old = inode.entries
        new = self._entries(inode)
        # One choice for each file, because renaming it is atomic.
        is_new: dict[_Inode, bool] = {}
        image = {}
        for name in sorted(old | new):
            changed = new.get(name) or old[name]
            entries = new if is_new.setdefault(changed, rng.random() < 0.5) else old
            if name in entries:
                image[name] = self._survivors(entries[name], rng)
        return image

    @contextmanager
    def releasing_files(self) -> Iterator[None]:
        """Let a dead program close its files, and undo whatever that writes."""
        self.freeze()
        yield
        shutil.rmtree(self.root)
        if self._remains is not None:
            _write(self.root, self._remains)
            self.sync_all()
        elif self._at_kill is not None:
            inodes, image = self._at_kill
            _write(self.root, image)
            # A kill loses nothing, but what was not synced still is not.
            for path, inode in inodes.items():
                del self._inodes[os.fstat(inode.descriptor).st_ino]
                os.close(inode.descriptor)
                inode.descriptor = os.open(path, os.O_RDONLY)
                self._inodes[os.fstat(inode.descriptor).st_ino] = inode
        self.is_frozen = False
        self._remains = None
        self._at_kill = None


def allocate(descriptor: int, offset: int, size: int) -> None:
    """
    Fill a range of a file with zeros.

    This replaces :func:`os.posix_fallocate`, which not every system has.
    """
    os.pwrite(descriptor, bytes(size), offset)


def tear(old: bytes, new: bytes, rng: Random) -> bytes:
    """Return a file with none, all, a prefix or a subset of its unsynced sectors."""
    how = rng.choice(("none", "none", "all", "prefix", "subset"))
    if how == "none" or old == new:
        return old
    if how == "all":
        return new
    size = rng.choice((len(old), len(new)))
    torn = bytearray(old[:size].ljust(size, b"\0"))
    end = min(size, len(new))
    sectors = [slice(at, min(at + SECTOR, end)) for at in range(0, end, SECTOR)]
    changed = [sector for sector in sectors if torn[sector] != new[sector]]
    if how == "subset":
        rng.shuffle(changed)
    for sector in changed[: int(rng.random() * len(changed))]:
        torn[sector] = new[sector]
    return bytes(torn)


def _read(path: Path) -> _Image:
    if S_ISDIR(path.stat().st_mode):
        return {child.name: _read(child) for child in path.iterdir()}
    return path.read_bytes()


def _write(path: Path, image: _Image) -> None:
    if isinstance(image, bytes):
        path.write_bytes(image)
        return
    path.mkdir()
    for name, child in image.items():
        _write(path / name, child)

"""The files that a log is written to: regular ones, pipes and devices."""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from threading import Event
from typing import IO, TYPE_CHECKING

from twisted.python.logfile import LogFile

if TYPE_CHECKING:
    from pathlib import Path

#: Seconds between two attempts to write to a full pipe that does not block.
_PAUSE = 0.05

#: The descriptors of the standard output and the standard error.
_STANDARD_STREAMS = (1, 2)


def write_all(file: IO[bytes], data: bytes) -> None:
    """Write all of the data to an unbuffered file, and block for as long as needed."""
    while data:
        written = file.write(data)
        if written is None:
            # Another program that has this pipe open has set it to non-blocking.
            Event().wait(_PAUSE)
        else:
            data = data[written:]


class RotatingFile(LogFile):
    """A regular log file, which a full disk does not leave with half a line."""

    def __init__(self, path: Path, max_bytes: int) -> None:
        LogFile.__init__(self, path.name, str(path.parent), max_bytes)

    def write(self, data: str) -> None:
        if LogFile.shouldRotate(self):
            LogFile.rotate(self)
        try:
            write_all(self._file, data.encode())
        except OSError:
            self._file.seek(self.size)
            self._file.truncate()
            raise
        self.size = self._file.tell()


class Stream:
    """A pipe, a device or a standard stream: it cannot seek, and is never rotated."""

    def __init__(self, path: Path, descriptor: int | None = None) -> None:
        """:param descriptor: one that this process already has for the path."""
        self._path = path
        self._descriptor = descriptor
        self._file: IO[bytes] | None = None

    def write(self, data: str) -> None:
        # Opening a named pipe blocks until it has a reader, so the writer's thread
        # does that, and the node starts regardless.
        if self._file is None:
            if self._descriptor is None:
                descriptor = os.open(self._path, os.O_WRONLY)
            else:
                descriptor = os.dup(self._descriptor)
            self._file = os.fdopen(descriptor, "wb", buffering=0)
        write_all(self._file, data.encode())

    def is_at_path(self) -> bool:
        """Return whether it is open, and its path still leads to it."""
        if self._file is None or not os.path.exists(self._path):
            return False
        return os.path.samestat(os.fstat(self._file.fileno()), self._path.stat())

    def rotate(self) -> None:
        """Do nothing: the reader decides what is kept."""

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


def open_log_file(path: Path, max_bytes: int) -> RotatingFile | Stream:
    """
    Open whatever is at a path, or create a regular file there.

    :param max_bytes: the size at which a regular file is rotated.
    :raises OSError: if it cannot be written.
    """
    try:
        found = path.stat()
    except FileNotFoundError:
        return RotatingFile(path, max_bytes)
    # Opening /dev/stdout again fails for a socket, and for a file would give a second
    # position, from which two writers would overwrite each other.
    for descriptor in _STANDARD_STREAMS:
        with suppress(OSError):
            if path.is_symlink() and os.path.samestat(found, os.fstat(descriptor)):
                return Stream(path, descriptor)
    if not (stat.S_ISFIFO(found.st_mode) or stat.S_ISCHR(found.st_mode)):
        return RotatingFile(path, max_bytes)
    if not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
    return Stream(path)

"""The destinations of a log: regular files, pipes and devices."""

from __future__ import annotations

import errno
import os
import stat
from contextlib import nullcontext, suppress
from functools import partial
from itertools import pairwise
from threading import Event, Lock
from typing import IO, TYPE_CHECKING

from hraftd.common.paths import exists

if TYPE_CHECKING:
    from pathlib import Path

#: Seconds between attempts to write to a full non-blocking pipe.
_RETRY_SECONDS = 0.05

#: The mode of a new log, since logs name keys and users.
_PRIVATE = 0o600

#: The descriptors of the standard output and the standard error.
_STANDARD_STREAMS = (1, 2)

#: The log and the audit log may share the standard output, where a pipe could
#: interleave their long lines. Only the log writer threads take this lock.
standard_stream_lock = Lock()


def write_all(file: IO[bytes], data: bytes) -> None:
    """Write all of the data to an unbuffered file, blocking as long as necessary."""
    while data:
        written = file.write(data)
        if written is None:
            # Another program that has this pipe open has set it to non-blocking.
            Event().wait(_RETRY_SECONDS)
        else:
            data = data[written:]


def _append_to(path: Path) -> IO[bytes]:
    return open(path, "ab", buffering=0, opener=partial(os.open, mode=_PRIVATE))


class RotatingFile:
    """
    A regular log file. Rotated files are kept as ``NAME.1``, ``NAME.2``, etc.

    Unlike Twisted's ``LogFile``, it never leaves a partial line when the disk is full.
    """

    def __init__(self, path: Path, max_bytes: int) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._file = _append_to(path)

    def write(self, data: str) -> None:
        """
        Append either all of the data or none of it.

        :raises ValueError: if the file is closed.
        """
        size = self._file.seek(0, os.SEEK_END)
        if size >= self._max_bytes:
            self.rotate()
            size = self._file.seek(0, os.SEEK_END)
        try:
            write_all(self._file, data.encode())
        except OSError:
            self._file.truncate(size)
            raise

    def rotate(self) -> None:
        """
        Rotate the file, unless its directory is not writable.

        The new file gets the same permissions as the old one, which an operator may
        have chosen, unless everyone has access to that.
        """
        if not os.access(self._path.parent, os.W_OK) or not exists(self._path):
            return
        mode = stat.S_IMODE(self._path.stat().st_mode)
        if mode & stat.S_IRWXO:
            mode = _PRIVATE
        names = [self._path]
        while exists(names[-1]):
            names.append(self._path.with_name(f"{self._path.name}.{len(names)}"))
        # Windows cannot rename an open file.
        self._file.close()
        for old, new in reversed(list(pairwise(names))):
            old.rename(new)
        self._path.touch(mode)
        self._path.chmod(mode)
        self._file = _append_to(self._path)

    def close(self) -> None:
        self._file.close()


class UnseekableFile:
    """A pipe, a device or a standard stream: it cannot seek, and is never rotated."""

    def __init__(self, path: Path, descriptor: int | None = None) -> None:
        """
        Create the stream, which is not opened until the first write.

        :param descriptor: an open file descriptor for ``path``, if there is one.
        """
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
        with nullcontext() if self._descriptor is None else standard_stream_lock:
            write_all(self._file, data.encode())

    def is_at_path(self) -> bool:
        """Return whether the stream is open and is still the file at its path."""
        if self._file is None or not exists(self._path):
            return False
        return os.path.samestat(os.fstat(self._file.fileno()), self._path.stat())

    def rotate(self) -> None:
        """Do nothing: a stream cannot be rotated."""

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()


def open_log_file(path: Path, max_bytes: int) -> RotatingFile | UnseekableFile:
    """
    Open the file, pipe or device at a path, creating a file if none exists.

    :param max_bytes: the size at which a regular file is rotated.
    :raises OSError: if the destination cannot be written to.
    """
    try:
        found = path.stat()
    except FileNotFoundError:
        return RotatingFile(path, max_bytes)
    # Reopening /dev/stdout fails for a socket. For a file it would create a second file
    # offset, and the two writers would overwrite each other.
    for descriptor in _STANDARD_STREAMS:
        with suppress(OSError):
            if path.is_symlink() and os.path.samestat(found, os.fstat(descriptor)):
                return UnseekableFile(path, descriptor)
    if not (stat.S_ISFIFO(found.st_mode) or stat.S_ISCHR(found.st_mode)):
        return RotatingFile(path, max_bytes)
    if not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
    return UnseekableFile(path)

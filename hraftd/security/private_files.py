"""Atomic writing of files that only their owner can read."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path
    from typing import BinaryIO


@contextmanager
def replacing(path: Path, suffix: str = ".part") -> Iterator[BinaryIO]:
    """
    Open a temporary file that atomically replaces ``path`` when the block ends.

    The file is synced to disk before it is renamed. If the block raises, the previous
    file is left in place. Only the current user can read the new file.

    :param suffix: ends the temporary name, and must differ between concurrent writers.
    """
    part = path.with_name(path.name + suffix)
    try:
        part.unlink(missing_ok=True)
        part.touch(0o600)
        with part.open("wb") as file:
            yield file
            file.flush()
            _sync(file.fileno())
        part.replace(path)
    finally:
        # On success the temporary file has already been renamed.
        with suppress(OSError):
            part.unlink(missing_ok=True)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """
    Wait for an exclusive lock on a directory, and hold it until the block ends.

    The block runs without a lock where directories cannot be locked, as on Windows and
    some network file systems.
    """
    with ExitStack() as cleanup:
        if sys.platform != "win32":
            from fcntl import LOCK_EX, flock

            with suppress(OSError):
                descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
                cleanup.callback(os.close, descriptor)
                flock(descriptor, LOCK_EX)
        yield


def _sync(descriptor: int) -> None:
    if sys.platform == "darwin":
        # On macOS, a plain fsync does not flush the drive's own cache.
        from fcntl import F_FULLFSYNC, fcntl

        with suppress(OSError):
            fcntl(descriptor, F_FULLFSYNC)
            return
    os.fsync(descriptor)

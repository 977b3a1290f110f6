"""Reading and atomic writing of the files that hold keys and passwords."""

from __future__ import annotations

import json
import os
import sys
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

from hraftd.common.paths import read_text_file
from hraftd.common.redaction import may_be_secret
from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path
    from typing import BinaryIO


def check_path(path: str | Path) -> None:
    """Raise :exc:`SecurityError` if a secret was given in place of a path."""
    if may_be_secret(str(path)) and not os.path.exists(path):
        raise SecurityError(
            "expected a path, but found what looks like a password or the contents of "
            "a file"
        )


def read_as_utf8(path: Path) -> bytes:
    """
    Read a text file, drop its byte order mark, and convert any UTF-16.

    :raises SecurityError: if it is not text in a single encoding.
    """
    data = read_text_file(path)
    with suppress(UnicodeError):
        # The callers decide whether invalid UTF-8 matters, as it may be in a comment.
        text = data.decode(json.detect_encoding(data), "surrogateescape")
        # PowerShell's >> appends UTF-16 to a file of any encoding.
        if "\0" not in text:
            return text.encode(errors="surrogateescape")
    raise SecurityError(
        f"{path.name} contains binary data or mixed encodings; save it as UTF-8"
    )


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
    Wait for an exclusive lock on a security directory, and hold it during the block.

    The block runs without a lock where directories cannot be locked, as on Windows and
    some network file systems.
    """
    with ExitStack() as cleanup:
        if sys.platform != "win32":
            from fcntl import LOCK_EX, flock

            # Outside Linux, a node with its data here has this lock on the directory.
            path = directory if sys.platform == "linux" else directory / "ca.pem"
            with suppress(OSError):
                descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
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

"""
Path checks that raise :exc:`OSError` if they cannot answer, and a bounded read.

``Path.exists`` and its siblings return false for any error, so an unreadable directory
or a failing disk would look like a missing file.
"""

from __future__ import annotations

import errno
from stat import S_ISDIR, S_ISREG
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

#: The size limit of a file that people write, such as a template or a list of members.
MAX_TEXT_FILE_BYTES = 8 << 20


def read_text_file(path: Path) -> bytes:
    """Return a file's bytes; raise :exc:`OSError` at once if there are too many."""
    with path.open("rb") as file:
        data = file.read(MAX_TEXT_FILE_BYTES + 1)
    if len(data) > MAX_TEXT_FILE_BYTES:
        reason = f"the file is larger than {MAX_TEXT_FILE_BYTES >> 20} MiB"
        raise OSError(errno.EFBIG, reason, str(path))
    return data


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return None


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    return S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    return S_ISDIR(_mode(path) or 0)

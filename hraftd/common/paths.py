"""
Path checks that raise :exc:`OSError` when the answer cannot be determined.

From Python 3.14 on, ``Path.exists`` and its siblings return false for any error, so an
unreadable directory or a failing disk would look like a missing file.
"""

from __future__ import annotations

from stat import S_ISDIR, S_ISREG
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return None


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    return S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    return S_ISDIR(_mode(path) or 0)

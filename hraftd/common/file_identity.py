"""Tells whether a descriptor's number has been closed, or reused for another file."""

from __future__ import annotations

import os


def file_identity(descriptor: int) -> tuple[int, int] | None:
    """Return the device and inode; ``None`` if it is closed, and on Windows."""
    if os.name == "nt":
        # The number of a socket is not a descriptor there.
        return None
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino

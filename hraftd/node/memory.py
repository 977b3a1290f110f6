"""Finds out how much memory this process may use."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


def memory_bytes(root: Path = Path("/")) -> int:
    """Return the physical memory, or the limit of this process's cgroup if lower."""
    return min([_physical_bytes(), *_cgroup_limits(root)])


def _physical_bytes() -> int:
    if sys.platform == "win32":
        import ctypes

        # MEMORYSTATUSEX starts with its own size, and the total is its second word.
        status = (ctypes.c_uint64 * 8)(64)
        ctypes.windll.kernel32.GlobalMemoryStatusEx(status)
        return int(status[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's cgroup and of all its ancestors."""
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8", "replace").splitlines()
    except OSError:
        # A container may have no /proc, and then sees its own cgroup as the root.
        lines = ["0::/", "1:memory:/"]
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount, name = "sys/fs/cgroup", "memory.max"
        elif "memory" in controllers.split(","):
            mount, name = "sys/fs/cgroup/memory", "memory.limit_in_bytes"
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        for each in (group, *group.parents):
            # A cgroup without a limit has no such file, or the word "max" in it.
            with suppress(OSError, ValueError):
                yield int((root / mount / each / name).read_bytes())

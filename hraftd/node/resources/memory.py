"""Finds out how much memory this process may use."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

_NUMBER = rb"^(\d+)$"

#: Above memory.high, which is systemd's MemoryHigh=, the kernel throttles the process.
_CGROUP_V2 = {"memory.max": _NUMBER, "memory.high": _NUMBER}

#: The statistics show the limits of ancestors that a container cannot see, as on ECS.
_CGROUP_V1 = {
    "memory.limit_in_bytes": _NUMBER,
    "memory.stat": rb"^hierarchical_memory_limit (\d+)$",
}


class MemoryLimit(NamedTuple):
    """How many bytes the process may use, and where that number comes from."""

    size: int
    source: str


def memory_limit(root: Path = Path("/")) -> MemoryLimit:
    """Return the lowest limit that the machine, a container or a cgroup sets."""
    limits = [MemoryLimit(_physical_bytes(), "the machine's memory")]
    for path, pattern, unit in _sources(root):
        # Without a limit, there is no such file, or it holds the word "max".
        with suppress(OSError):
            if found := re.search(pattern, (root / path).read_bytes(), re.MULTILINE):
                limits.append(MemoryLimit(int(found[1]) * unit, f"/{path}"))
    return min(limits, key=lambda limit: limit.size)


def _physical_bytes() -> int:
    if sys.platform == "win32":
        import ctypes

        # MEMORYSTATUSEX starts with its own size, and the total is its second word.
        status = (ctypes.c_uint64 * 8)(64)
        ctypes.windll.kernel32.GlobalMemoryStatusEx(status)
        return int(status[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _sources(root: Path) -> Iterator[tuple[PurePosixPath, bytes, int]]:
    """Yield each file that may hold a limit, with the limit's pattern and unit."""
    # LXC hides the container's cgroup, and shows its limit only here.
    yield PurePosixPath("proc/meminfo"), rb"^MemTotal: +(\d+) kB", 1024
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8", "replace").splitlines()
    except OSError:
        # A container may have no /proc, and then sees its own cgroup as the root.
        lines = ["0::/", "1:memory:/"]
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount = PurePosixPath("sys/fs/cgroup")
            files = _CGROUP_V2
        elif "memory" in controllers.split(","):
            mount = PurePosixPath("sys/fs/cgroup/memory")
            files = _CGROUP_V1
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        for each in (group, *group.parents):
            for name, pattern in files.items():
                yield mount / each / name, pattern, 1

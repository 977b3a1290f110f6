"""
Slow down the syncs of a running node by attaching strace to it.

Tracing works the same way for all systems, whereas ``LD_PRELOAD`` misses Go's raw
system calls. strace cannot add a seccomp filter to a running process, so the node also
stops briefly at each of its other system calls. That is negligible compared with delays
of 0.3 s or more.
"""

from __future__ import annotations

import shutil
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.asking import until
from benchmarks.processes import Child, run

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.systems.cluster import Node

__all__ = ["delayed_syncs", "why_no_delay"]

_SYNC_CALLS = "fsync,fdatasync,msync,sync_file_range"


def why_no_delay() -> str | None:
    """Return why syncs cannot be delayed here, or ``None`` if they can."""
    if shutil.which("strace") is None:
        return "install strace (Debian: apt-get install strace)"
    inject = f"inject={_SYNC_CALLS}:delay_enter=1"
    if "traced" not in run("strace", "-o", "/dev/null", "-e", inject, "echo", "traced"):
        return "strace is too old, or is not permitted to trace processes"
    return None


@contextmanager
def delayed_syncs(node: Node, seconds: float) -> Iterator[Child]:
    """
    Delay each of the node's syncs; waiting syncs continue when the block ends.

    :return: the strace process.
    :raises OSError: if strace may not attach to the node.
    """
    tracer = Child(
        node.child.directory / "strace",
        line=[
            *("strace", "-f", "-qq", "-o", "/dev/null", "-p", str(node.child.pid)),
            *("-e", f"trace={_SYNC_CALLS}"),
            *("-e", f"inject={_SYNC_CALLS}:delay_enter={round(seconds * 1e6)}"),
        ],
    )

    def is_attached() -> bool:
        if not tracer.is_running:
            raise OSError(f"cannot trace {node.name}: {tracer.log.strip()}")
        threads = Path(f"/proc/{node.child.pid}/task").glob("*/status")
        # A thread may end while the list is being read.
        with suppress(FileNotFoundError, ProcessLookupError):
            traced = f"TracerPid:\t{tracer.pid}\n"
            return all(traced in status.read_text() for status in threads)
        return False

    tracer.start()
    try:
        until(is_attached, f"strace to attach to {node.name}", 10, 0.005)
        yield tracer
    finally:
        tracer.kill()

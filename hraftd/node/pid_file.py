"""
Removes stale pid files that were left behind by a killed node.

``twistd`` writes its process id to a file, and refuses to start while a process with
that id is running. After a crash the id may belong to an unrelated process. In a
container it usually belongs to the new node itself, because process ids are the same on
every start.
"""

from __future__ import annotations

import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path

from twisted.logger import Logger

_log = Logger()

#: Where Linux has a directory for each process.
_PROC = "/proc"


def remove_if_stale(pid_file: Path) -> None:
    """Remove a pid file, unless its pid may belong to a running ``twistd`` process."""
    try:
        # A power failure may leave an empty file, or one with zeros.
        content = pid_file.read_bytes().strip(b"\0 \r\n")
    except OSError:
        return
    if content and not (content.isdigit() and _is_stale(int(content))):
        # Leave it to twistd to report the problem or remove the file.
        return
    try:
        pid_file.unlink()
    except OSError as error:
        _log.warn(
            "cannot remove the stale pid file {file}: {error}",
            file=pid_file,
            error=error,
        )
    else:
        _log.info(
            "removed the stale pid file {file}: process {pid} is not a running twistd",
            file=pid_file,
            pid=content.decode() or "(none)",
        )


def _is_stale(pid: int) -> bool:
    # Match whole arguments, so that sh -c "twistd -n hraftd" does not count.
    return pid == os.getpid() or not any(
        re.fullmatch(r"(.*[/.])?twistd(\.py)?", word) for word in _command_line(pid)
    )


def _command_line(pid: int) -> list[str]:
    """Return a process's command line, or ``["twistd"]`` if it cannot be determined."""
    with suppress(OSError):
        return os.fsdecode(Path(_PROC, str(pid), "cmdline").read_bytes()).split("\0")
    try:
        # Systems other than Linux have no /proc, but all have ps.
        found = subprocess.run(
            ["ps", "-o", "args=", "-p", str(pid)],
            capture_output=True,
            timeout=5,
            check=False,
        )
    except OSError, subprocess.SubprocessError:
        return ["twistd"]
    return os.fsdecode(found.stdout).split()

"""
A node of ``hraftd dev``, as a child process that never outlives its parent.

The standard input is a pipe on which the parent sends one line of JSON for each change
to the simulated disk, the simulated connections to other nodes, or the slow-motion
factor. The node stops when the pipe is closed, either deliberately or because the
parent has exited or been killed. This works the same on all systems, including Windows,
which has no suitable signals. The node deletes its temporary data itself, because the
parent may no longer exist.

The standard error is a pipe for reports to the parent (see :mod:`hraftd.lab.node`).
Anything that would normally be written there goes to the standard output, along with
the log.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import threading
from contextlib import suppress
from pathlib import Path

from hraftd.cli.node.foreground import run_node, stop_node
from hraftd.cli.node.options import Options
from hraftd.lab.children import TEMPORARY
from hraftd.lab.node.instrumentation import Instrumentation
from hraftd.lab.node.reports import Reports

#: Seconds after the pipe is closed at which the process exits regardless. A node stops
#: within five seconds, unless the machine is busy.
_EXIT_TIMEOUT = 10.0


def main() -> None:
    """Run an instrumented node until the parent closes the standard input."""
    instrumentation = Instrumentation(Reports(os.dup(2)))
    os.dup2(1, 2)
    pipe_closed = threading.Event()
    threading.Thread(
        target=_read_commands, args=[instrumentation, pipe_closed], daemon=True
    ).start()
    sys.argv[0] = "hraftd"
    is_temporary = sys.argv[1] == TEMPORARY
    options = sys.argv[2:] if is_temporary else sys.argv[1:]
    run_node(options, lambda: Options(instrumentation.system()))
    if is_temporary and pipe_closed.is_set():
        directory = Path(options[-1])
        shutil.rmtree(directory, ignore_errors=True)
        # The last node to stop finds the directory of the cluster empty, and removes
        # it.
        with suppress(OSError):
            directory.parent.rmdir()


def _read_commands(instrumentation: Instrumentation, closed: threading.Event) -> None:
    """Apply the parent's commands, and stop the node when the pipe is closed."""
    # Avoid sys.stdin: read() would hold its lock, which Python waits for at exit.
    partial_line = b""
    while data := os.read(0, 1024):
        *lines, partial_line = (partial_line + data).split(b"\n")
        for line in lines:
            instrumentation.apply_change(**json.loads(line))
    closed.set()
    stop_node()
    threading.Event().wait(_EXIT_TIMEOUT)
    os._exit(1)


if __name__ == "__main__":
    main()

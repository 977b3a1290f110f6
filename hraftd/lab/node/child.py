"""
A node of ``hraftd dev``, as a child process that never outlives its parent.

The standard input is a pipe from the parent, which says there what to do with the disk
and the wires to other nodes, and how slowly to go: a line of JSON for each change. The
node stops when the pipe is closed. That happens when the parent closes it, and also
when the parent has ended for whatever reason, even if it was killed. It works on all
systems alike, Windows included, which has no signals for that. The node itself deletes
temporary data, since the parent may no longer exist.

The standard error is a pipe for reports to the parent, see
:mod:`hraftd.lab.node`. What a program would write there goes to the standard
output, as the log does.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import threading
from contextlib import suppress
from pathlib import Path

from hraftd.cli.run_node import run_node, stop_node
from hraftd.lab.children import TEMPORARY
from hraftd.lab.node.instrumentation import Instrumentation
from hraftd.lab.node.reports import Reports

#: Seconds after which the process ends in any case. A node stops within two seconds,
#: unless the machine is busy.
_LAST = 10.0


def main() -> None:
    bench = Instrumentation(Reports(os.dup(2)))
    os.dup2(1, 2)
    bench.furnish()
    pipe_ended = threading.Event()
    threading.Thread(target=_obey, args=[bench, pipe_ended], daemon=True).start()
    sys.argv[0] = "hraftd"
    is_temporary = sys.argv[1] == TEMPORARY
    options = sys.argv[1 + is_temporary :]
    run_node(options)
    if is_temporary and pipe_ended.is_set():
        directory = Path(options[-1])
        shutil.rmtree(directory, ignore_errors=True)
        # The last node to stop finds the directory of the cluster empty, and removes
        # it.
        with suppress(OSError):
            directory.parent.rmdir()


def _obey(bench: Instrumentation, ended: threading.Event) -> None:
    """Do what the parent says, and stop the node when it says nothing more."""
    # Not sys.stdin: the interpreter would wait at exit for its lock, which read()
    # holds.
    text = b""
    while read := os.read(0, 1024):
        *lines, text = (text + read).split(b"\n")
        for line in lines:
            bench.obey(**json.loads(line))
    ended.set()
    stop_node()
    threading.Event().wait(_LAST)
    os._exit(1)


if __name__ == "__main__":
    main()

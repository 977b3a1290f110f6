"""
Reports of a node to the process that has started it, one line of JSON each.

A thread of its own writes them to a pipe. If the parent does not read, or if there is
more to tell than anybody could look at, reports are dropped: a node never waits for
whoever watches it.
"""

from __future__ import annotations

import json
import os
import threading
import time
from contextlib import suppress
from queue import Full, Queue

#: How many reports may wait for the pipe.
_WAITING = 1_000

#: How many details are told in a tenth of a second. The others are dropped, so that a
#: busy cluster does not spend its time on reports.
_DETAILS = 100


class Reports:
    """
    Tells the parent process what happens to this node.

    Times are in milliseconds by the monotonic clock, which all processes of a machine
    share.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: Queue[dict[str, object]] = Queue(_WAITING)
        self._left = _DETAILS
        threading.Thread(target=self._write, daemon=True).start()

    def send(self, kind: str, **content: object) -> None:
        """Report something that is dropped only if the parent does not read."""
        at = round(time.monotonic() * 1000, 2)
        with suppress(Full):
            self._queue.put_nowait({"kind": kind, "at": at, **content})

    def detail(self, kind: str, **content: object) -> None:
        """Report something of which there may be thousands in a second."""
        if self._left:
            self._left -= 1
            self.send(kind, **content)

    def renew(self) -> None:
        """Allow further details; to be called ten times a second."""
        self._left = _DETAILS

    def _write(self) -> None:
        while True:
            line = json.dumps(self._queue.get(), separators=(",", ":")) + "\n"
            rest = line.encode("ascii")
            try:
                while rest:
                    rest = rest[os.write(self._descriptor, rest) :]
            except OSError:
                # The parent has ended, and this node is about to.
                return

"""
Sends a node's reports to its parent process, as one line of JSON each.

A dedicated thread writes the reports to a pipe, so that the node never blocks on its
parent. Reports are dropped if the parent is not reading, or if they come faster than a
person watching the page could follow.
"""

from __future__ import annotations

import json
import os
import threading
import time
from contextlib import suppress
from queue import Full, Queue

#: The maximum number of queued reports.
_MAX_QUEUED = 1_000

#: How many details are reported per tenth of a second. The rest are dropped, so that a
#: busy cluster does not spend its time on reports.
_DETAILS = 100


class Reports:
    """
    Reports this node's events to the parent process.

    Timestamps are in milliseconds. They come from the monotonic clock, which is shared
    by all processes on a machine.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: Queue[dict[str, object]] = Queue(_MAX_QUEUED)
        self._left = _DETAILS
        threading.Thread(target=self._write, daemon=True).start()

    def send(self, kind: str, **content: object) -> None:
        """Report an event, bypassing the rate limit; drop it if the queue is full."""
        at = round(time.monotonic() * 1000, 2)
        with suppress(Full):
            self._queue.put_nowait({"kind": kind, "at": at, **content})

    def detail(self, kind: str, **content: object) -> None:
        """Report a frequent event, or drop it if the rate limit has been reached."""
        if self._left:
            self._left -= 1
            self.send(kind, **content)

    def renew(self) -> None:
        """Reset the rate limit for frequent events. Call this ten times a second."""
        self._left = _DETAILS

    def _write(self) -> None:
        while True:
            line = json.dumps(self._queue.get(), separators=(",", ":")) + "\n"
            rest = line.encode("ascii")
            try:
                while rest:
                    rest = rest[os.write(self._descriptor, rest) :]
            except OSError:
                # The parent has exited, and this node is about to exit too.
                return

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

#: How many frequent events are reported per tenth of a second. The rest are dropped, so
#: that a busy cluster does not spend its time on reports.
_RATE_LIMIT = 100


class Reports:
    """
    Reports this node's events to the parent process.

    Timestamps are in milliseconds. They come from the monotonic clock, which is shared
    by all processes on a machine.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: Queue[dict[str, object]] = Queue(_MAX_QUEUED)
        self._allowance = _RATE_LIMIT
        threading.Thread(target=self._write, daemon=True).start()

    def send(self, kind: str, **content: object) -> None:
        """Report an event, bypassing the rate limit; drop it if the queue is full."""
        at = round(time.monotonic() * 1000, 2)
        with suppress(Full):
            self._queue.put_nowait({"kind": kind, "at": at, **content})

    def send_throttled(self, kind: str, **content: object) -> None:
        """Report a frequent event, or drop it if the rate limit has been reached."""
        if self._allowance:
            self._allowance -= 1
            self.send(kind, **content)

    def reset_throttle(self) -> None:
        """Reset the rate limit for frequent events. Call this ten times a second."""
        self._allowance = _RATE_LIMIT

    def _write(self) -> None:
        """Write the queued reports to the pipe, until the parent exits."""
        while True:
            line = json.dumps(self._queue.get(), separators=(",", ":")) + "\n"
            unwritten = line.encode("ascii")
            try:
                while unwritten:
                    written = os.write(self._descriptor, unwritten)
                    unwritten = unwritten[written:]
            except OSError:
                # The parent has exited, and this node is about to exit too.
                return

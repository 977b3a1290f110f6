"""
Notices that this process has not run for a while.

The operating system keeps accepting requests for a suspended process. When the process
resumes, they look new, although their senders may have given up long ago.

A member that has just resumed from a suspension counts it towards the age of every
call, since the request may have been waiting for it.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

#: A gap of this many seconds between two polls counts as a suspension.
_SUSPENSION_SECONDS = 0.5

#: The process is assumed to have read its backlog once it has run for this long.
_BACKLOG_SECONDS = 1.0


class SuspensionDetector:
    """Tells how long a request may have been waiting. It must be polled regularly."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """:param seconds: a monotonic clock."""
        self._seconds = seconds
        self._polled_at = seconds()
        #: The time since which a request may have been waiting.
        self._backlog_since = -inf
        #: Until when that holds.
        self._backlog_until = -inf

    def poll(self) -> None:
        """Record that the process is running."""
        before = self._polled_at
        now = self._seconds()
        self._polled_at = now
        if now - before >= _SUSPENSION_SECONDS:
            if before >= self._backlog_until:
                self._backlog_since = before
            self._backlog_until = now + _BACKLOG_SECONDS

    def backlog_since(self) -> float | None:
        """Return when a recent suspension began; ``None`` if there has been none."""
        # After a suspension, the reactor may read its sockets before it runs a timer.
        self.poll()
        return self._backlog_since if self._polled_at < self._backlog_until else None

"""
Decodes a leader's snapshot while its chunks are still arriving.

A follower would otherwise wait for the last chunk, and then read the whole snapshot
back from its disk. Preloading is only a head start. It changes no state until
:mod:`hraftd.server.snapshots.lifecycle` finishes the restore, once the snapshot is
verified and on disk, and whatever was not preloaded is read from the disk then.

Raft 7, figure 13, step 8.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.interfaces import Restoration
    from hraftd.raft.messages import Piece


@define(eq=False)
class Preload:
    """Adds the first chunks of one snapshot to a restoration, one chunk per turn."""

    _clock: IReactorTime
    restoration: Restoration
    _max_queued_bytes: int
    #: The bytes that have been added to the restoration.
    size: int = field(default=0, init=False)
    #: Whether the restoration refused a chunk, which makes it useless.
    has_failed: bool = field(default=False, init=False)
    #: The chunks from offset ``size`` to offset ``_end``.
    queue: deque[bytes] = field(factory=deque, init=False)
    _end: int = field(default=0, init=False)
    _next_step: IDelayedCall | None = field(default=None, init=False)

    def offer(self, chunk: Piece) -> None:
        """Queue a chunk, unless the queue is full or an earlier chunk was skipped."""
        is_full = self._end - self.size >= self._max_queued_bytes
        if chunk.offset != self._end or is_full or self.has_failed:
            return
        self.queue.append(chunk.data)
        self._end += len(chunk.data)
        if self._next_step is None:
            self._next_step = self._clock.callLater(0, self._add_next)

    def stop(self) -> None:
        """Add no further chunks. Those that are left stay in the queue."""
        if self._next_step is not None:
            self._next_step.cancel()
            self._next_step = None

    def _add_next(self) -> None:
        self._next_step = None
        data = self.queue.popleft()
        try:
            self.restoration.add(data)
        except Exception:
            # The chunk is unverified, so it must not stop the server. If it is genuine,
            # restoring from the disk raises the same error and reports it.
            self.has_failed = True
            self.queue.clear()
            return
        self.size += len(data)
        if self.queue:
            self._next_step = self._clock.callLater(0, self._add_next)

"""
Simulates disk faults on this node: writes can be slowed down or made to hang.

The delay is added on the storage thread, before a save writes anything. Other disk
operations therefore queue up behind the save, as they do on a real disk, and the
unsaved data is lost if the node is killed during the delay.
"""

from __future__ import annotations

import threading
import time

from attrs import define, field

from hraftd.lab.states import DiskState

#: The extra time that a save takes on a slow disk, without slow motion.
SLOW_SECONDS = 0.3

#: The maximum delay in slow motion. Timeouts between nodes are not slowed down, and a
#: longer save would make the leader drop its connection.
_MAX_DELAY_SECONDS = 9.0


@define(eq=False)
class Disk:
    """
    The simulated disk of one node. Any thread may call its methods.

    A change to the disk's state also applies to a save that is already waiting.
    """

    _state: DiskState = DiskState.HEALTHY
    _slowdown: int = 1
    _is_released: bool = False
    _changed: threading.Condition = field(factory=threading.Condition)

    def change(self, state: DiskState) -> None:
        """Make the disk healthy, slow or hung."""
        with self._changed:
            self._state = state
            self._changed.notify_all()

    def change_speed(self, slowdown: int) -> None:
        """Scale a slow disk's delay by the slow-motion factor."""
        with self._changed:
            self._slowdown = slowdown
            self._changed.notify_all()

    def release(self) -> None:
        """Permanently stop delaying writes, so that the node can shut down."""
        with self._changed:
            self._is_released = True
            self._changed.notify_all()

    @property
    def delay(self) -> float | None:
        """The delay added to each save, in seconds; ``None`` if the disk is hung."""
        if self._is_released or self._state is DiskState.HEALTHY:
            return 0.0
        if self._state is DiskState.HUNG:
            return None
        return min(SLOW_SECONDS * self._slowdown, _MAX_DELAY_SECONDS)

    def wait(self) -> None:
        """Block the calling thread for as long as the disk delays a save."""
        started = time.monotonic()
        with self._changed:
            while True:
                delay = self.delay
                remaining = (
                    None if delay is None else started + delay - time.monotonic()
                )
                if remaining is not None and remaining <= 0:
                    return
                self._changed.wait(remaining)

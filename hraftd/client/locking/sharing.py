"""
Lets threads and tasks share one lock object, and detects a holder that asks again.

Each caller holds the object's mutex from its request to its release. A caller that
would wait for a mutex that it holds itself gets an error instead, if that is certain
(:mod:`hraftd.client.locking.tasks`).
"""

from __future__ import annotations

import sys
from math import inf
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

from twisted.internet.defer import CancelledError, DeferredLock
from twisted.python.failure import Failure

from hraftd.client.errors import Closed, LockLost, NotAcquired
from hraftd.client.locking.tasks import current_task
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client.failover.retry import Session
    from hraftd.client.locking.held_key import HeldKey
    from hraftd.client.locking.tasks import Blocks, Caller


class _Reentered(NotAcquired, RuntimeError):
    """A lock with a limited wait was entered inside its own block."""


class Sharing:
    """Which thread or task is using a lock object, and which are waiting for it."""

    def __init__(self, session: Session, held: HeldKey) -> None:
        self._session = session
        self._held = held
        self._mutex = DeferredLock()
        #: The frames of the holder's block and of its guarded work, by thread or task.
        #: The keys are weak, because collecting an abandoned task releases its lock.
        self._blocks: WeakKeyDictionary[object, Blocks] = WeakKeyDictionary()
        #: The thread or task that holds it through ``acquire``, if that is certain.
        self._acquirer: WeakSet[object] = WeakSet()

    async def acquire_mutex(self, wait: float, describe: Callable[[], str]) -> bool:
        """
        Wait until the other callers are done, and return whether there were any.

        :param describe: returns the message for ``NotAcquired``, after ``wait``.
        """
        if not self._mutex.locked:
            await self._mutex.acquire()
            return False

        async def wait_for_mutex() -> None:
            await with_timeout(
                self._session.reactor,
                None if wait == inf else wait,
                self._mutex.acquire(),
                lambda: Failure(NotAcquired(describe())),
            )

        try:
            await self._session.start(wait_for_mutex())
        except CancelledError:
            if self._session.is_closed:
                raise Closed("the client is closed") from None
            raise
        return True

    def release_mutex(self) -> None:
        """Let the next caller use the object."""
        self._mutex.release()

    def record_block(self, caller: Caller) -> None:
        """Record that a caller holds the lock in a ``with`` block."""
        self._blocks[caller.task] = caller.blocks

    def record_acquirer(self, caller: Caller) -> None:
        """Record that a caller holds the lock without a block."""
        if not caller.is_generator:
            self._acquirer.add(caller.task)

    async def as_holder[T](self, work: Awaitable[T]) -> T:
        """Await guarded work, which ends before the holder releases the mutex."""
        task = current_task()
        self._blocks[task] = {sys._getframe(): -1}
        try:
            return await work
        finally:
            self._blocks.pop(task, None)

    def forget_blocks(self) -> None:
        """Record that the holder has left its block."""
        self._blocks.clear()

    def forget_holder(self) -> None:
        """Record that the lock is being released."""
        self._acquirer.clear()
        self._blocks.clear()

    def refuse_after_loss(self, caller: Caller) -> None:
        """Raise ``LockLost`` if the former holder would wait for itself."""
        is_holder = caller.task in self._acquirer or self._is_in_block(caller)
        if is_holder and (lost := self._held.loss()):
            raise LockLost(f"{lost}; release it before acquiring it again")

    def refuse_nested(self, caller: Caller, wait: float) -> None:
        """Raise ``RuntimeError`` if the caller would wait for its own block."""
        if self._is_in_block(caller) and self._held.loss() is None:
            raise (RuntimeError if wait == inf else _Reentered)(
                f"this Lock object for {self._held.name!r} is already in use by the "
                "calling thread or task, and is not reentrant (this client is the "
                "holder)"
            )

    def _is_in_block(self, caller: Caller) -> bool:
        return caller.is_inside(self._blocks.get(caller.task, {}))

"""
The lock that keeps commands and other threads' queries apart.

Only the reactor's thread changes the object, and that thread sends heartbeats, so it
never waits for a query: it announces that it wants the lock, and is notified when the
running queries have ended. Queries that arrive in the meantime queue up, and all start
when the writer releases the lock. Writer and readers therefore take turns, and neither
can starve the other (a *phase-fair* readers-writer lock).

The reactor's thread needs no lock to read, because no other thread writes.
"""

from __future__ import annotations

from threading import Condition, Lock, get_ident
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class ReadWriteLock:
    """A lock for any number of readers, and one writer that must not block."""

    def __init__(self, on_available: Callable[[], object]) -> None:
        """
        Create the lock.

        :param on_available: called in a reader's thread when :meth:`try_write`, which
            has failed, would now succeed.
        """
        self._on_available = on_available
        self._mutex = Lock()
        self._admitted = Condition(self._mutex)
        #: The thread that holds or wants the lock for writing.
        self._writer: int | None = None
        self._readers: set[int] = set()
        self._queued: set[int] = set()

    @property
    def is_reading(self) -> bool:
        """Whether the calling thread holds the lock for reading."""
        return get_ident() in self._readers

    def try_write(self) -> bool:
        """Keep new readers out, and return whether all earlier readers have left."""
        with self._mutex:
            self._writer = get_ident()
            return not self._readers

    def end_write(self) -> None:
        """Release the lock, or withdraw the request for it."""
        if self._writer is None:
            return
        with self._mutex:
            self._writer = None
            # The queued readers hold the lock from now on, even before they wake up.
            self._readers |= self._queued
            self._queued.clear()
            self._admitted.notify_all()

    def read[T](self, function: Callable[[], T]) -> T:
        """Call a function with the lock held for reading. Calls may be nested."""
        thread = get_ident()
        if thread in self._readers or thread == self._writer:
            return function()
        # A signal handler may raise an exception while this thread waits.
        try:
            with self._mutex:
                (self._readers if self._writer is None else self._queued).add(thread)
                while thread in self._queued:
                    self._admitted.wait()
            return function()
        finally:
            with self._mutex:
                was_last = self._readers == {thread} and self._writer is not None
                self._readers.discard(thread)
                self._queued.discard(thread)
            if was_last:
                self._on_available()

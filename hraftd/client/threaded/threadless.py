"""
Runs a reactor without a thread of its own, because Python refuses to start one.

Python 3.12.0 to 3.12.2 cannot start a thread once the main thread has ended, which
includes ``atexit`` handlers. A client that is first used then runs the reactor in the
calling thread, for as long as the caller waits for it.
"""

from __future__ import annotations

from asyncio import get_running_loop
from contextlib import suppress
from threading import RLock, Thread, get_ident, main_thread
from typing import TYPE_CHECKING, Any

from twisted.python.failure import Failure

from hraftd.client.threaded.private_names import warn_of_missing

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.base import ReactorBase

#: The longest wait, in seconds, between two checks whether a caller can continue.
_STEP_SECONDS = 0.002


def is_too_late_for_threads(error: RuntimeError) -> bool:
    """Whether a thread could not be started because the program is exiting."""
    return "interpreter shutdown" in str(error)


class ThreadlessRunner:
    """Runs a reactor in the threads or event loops that wait for it."""

    def __init__(self, reactor: ReactorBase) -> None:
        self._reactor = reactor
        self._lock = RLock()
        #: The thread that is running the reactor at the moment.
        self._thread_id: int | None = None
        reactor.startRunning(installSignalHandlers=False)

    @property
    def is_current(self) -> bool:
        """Whether the caller was called by the reactor."""
        return self._thread_id == get_ident()

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Run the reactor in this thread until a condition holds."""
        while not is_done():
            self._iterate(_STEP_SECONDS)

    def run_on_event_loop(self, is_done: Callable[[], bool]) -> None:
        """Run the reactor on this thread's asyncio loop, if any, until ``is_done``."""

        def step() -> None:
            self._iterate(0)
            if not is_done():
                loop.call_later(_STEP_SECONDS, step)

        with suppress(RuntimeError):
            loop = get_running_loop()
            loop.call_soon(step)

    def _iterate(self, seconds: float) -> None:
        with self._lock:
            try:
                self._thread_id = get_ident()
                self._reactor.iterate(seconds)
            finally:
                self._thread_id = None


class _InlinePool:
    """A stand-in for a thread pool, which calls each function at once."""

    def callInThreadWithCallback(
        self,
        on_result: Callable[[bool, Any], object],
        function: Callable[..., Any],
        *args: object,
    ) -> None:
        try:
            result = function(*args)
        except Exception:
            on_result(False, Failure())
        else:
            on_result(True, result)


def install_resolver(reactor: ReactorBase) -> None:
    """Make a reactor resolve names in its own thread if it cannot start another."""
    try:
        from twisted.internet._resolver import GAIResolver
    except ImportError:
        # The default resolver needs threads.
        warn_of_missing("GAIResolver", "host names may not resolve during exit")
        return

    def choose_pool() -> Any:
        # A failure in the pool itself would leave a thread that it cannot join.
        if not main_thread().is_alive():
            try:
                Thread(daemon=True).start()
            except RuntimeError:
                return _InlinePool()
        return reactor.getThreadPool()

    reactor.installNameResolver(GAIResolver(reactor, choose_pool))

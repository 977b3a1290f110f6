"""
A service that calls a function at regular intervals.

Twisted's ``TimerService`` and ``LoopingCall`` are not used because they install the
global reactor even when they are given another clock. A node that is embedded in
another program must not install it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.internet.defer import maybeDeferred
from twisted.logger import Logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure


class Periodic(Service):
    """
    Calls a function on startup, and again ``seconds`` after each call finishes.

    The function may return a Deferred. Its errors are logged, and the calls continue.
    """

    _log = Logger()

    def __init__(
        self, clock: IReactorTime, seconds: float, function: Callable[[], object]
    ) -> None:
        self._clock = clock
        self._seconds = seconds
        self._function = function
        self._timer: IDelayedCall | None = None

    def startService(self) -> None:
        Service.startService(self)
        self._call()

    def stopService(self) -> None:
        Service.stopService(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _call(self) -> None:
        self._timer = None
        maybeDeferred(self._function).addErrback(self._failed).addCallback(self._again)

    def _failed(self, failure: Failure) -> None:
        self._log.failure("a periodic task failed", failure)

    def _again(self, _: object) -> None:
        if self.running and self._timer is None:
            self._timer = self._clock.callLater(self._seconds, self._call)

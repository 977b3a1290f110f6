"""Lets cleanup finish although its caller is cancelled, or the reactor is stopping."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore, IReactorTime

from hraftd.common.timeouts import with_timeout

#: Seconds for which a stopping reactor waits for the cleanup.
_END_SECONDS = 1.5


def shield[T](pending: Deferred[T]) -> Deferred[T]:
    """
    Return a Deferred for the result of ``pending``, like ``asyncio.shield``.

    Cancelling the returned Deferred does not cancel ``pending``.
    """
    waiting: Deferred[T] = Deferred()
    pending.addBoth(waiting.callback)
    return waiting


def await_at_shutdown(reactor: IReactorTime, pending: Deferred[Any]) -> Deferred[Any]:
    """Make reactor shutdown wait briefly for ``pending``; return ``pending``."""
    stopping: Any = reactor
    if pending.called or not IReactorCore(stopping, None):
        return pending
    trigger: Any = None

    def wait() -> Deferred[None]:
        nonlocal trigger
        trigger = None
        return with_timeout(stopping, _END_SECONDS, shield(pending), lambda: None)

    def ended(result: Any) -> Any:
        nonlocal trigger
        if trigger is not None:
            stopping.removeSystemEventTrigger(trigger)
            # It refers to the function that refers to it.
            trigger = None
        return result

    trigger = stopping.addSystemEventTrigger("before", "shutdown", wait)
    return pending.addBoth(ended)

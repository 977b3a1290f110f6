"""
Clocks that only go forward.

Twisted's reactors measure time with the wall clock. When that is set back, every
``callLater`` waits that much longer: heartbeats and elections stop. When it is set
forward, all timers fire at once: followers campaign against a healthy leader.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.base import ReactorBase
from twisted.internet.task import deferLater

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime


def use_monotonic_time(reactor: ReactorBase) -> None:
    """
    Let a reactor measure time with the monotonic clock, for all that it runs.

    Calls that are scheduled already keep what is left of their delay. From now on
    ``reactor.seconds`` is no time of day.
    """
    if reactor.seconds is time.monotonic:
        return
    offset = time.monotonic() - reactor.seconds()
    reactor.seconds = time.monotonic
    for call in reactor.getDelayedCalls():
        call.delay(offset)


def steady_seconds(reactor: IReactorTime) -> Callable[[], float]:
    """
    Return a function that tells the time in seconds, also of a suspended machine.

    For a client, which must not change the reactor of the program that it runs in. The
    clock of a test, which is no real reactor, is used as it is.
    """
    if isinstance(reactor, ReactorBase):
        return boottime_clock()
    seconds: Callable[[], float] = reactor.seconds
    return seconds


def boottime_clock() -> Callable[[], float]:
    """
    Return a function that tells the time in seconds, also of a suspended machine.

    ``time.monotonic`` stands still then on Linux and macOS.
    """
    if sys.platform == "linux":
        return partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    return time.monotonic


async def sleep_until(
    reactor: IReactorTime, seconds: Callable[[], float], time: float
) -> None:
    """
    Wait for a time.

    A timer stands still while the machine is suspended, so this looks every second.
    """
    while (left := time - seconds()) > 0:
        await deferLater(reactor, min(left, 1.0))

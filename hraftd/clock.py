"""
Monotonic clocks, which are unaffected by changes to the system time.

Twisted's reactors measure time with the wall clock. When that clock is set back, every
``callLater`` waits that much longer: heartbeats and elections stop. When it is set
forward, all timers fire at once: followers start elections although the leader is
healthy.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from importlib.util import module_from_spec
from types import BuiltinFunctionType
from typing import TYPE_CHECKING

from twisted.internet.base import ReactorBase
from twisted.internet.task import deferLater

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: ``time.monotonic``, from a private copy of its module. Tools that freeze time in
#: tests replace every reference to the original, perhaps before this import.
monotonic: Callable[[], float] = module_from_spec(time.__spec__).monotonic


def is_time_patched() -> bool:
    """Return whether a tool such as freezegun has replaced ``time.monotonic``."""
    return not isinstance(time.monotonic, BuiltinFunctionType)


def use_monotonic_time(reactor: ReactorBase) -> None:
    """
    Make a reactor use the monotonic clock for everything that it schedules.

    Calls that are already scheduled keep their remaining delay. Afterwards,
    ``reactor.seconds`` no longer returns the time of day.
    """
    if reactor.seconds is monotonic:
        return
    offset = monotonic() - reactor.seconds()
    reactor.seconds = monotonic
    for call in reactor.getDelayedCalls():
        call.delay(offset)


def steady_seconds(reactor: IReactorTime) -> Callable[[], float]:
    """
    Return a clock that keeps counting while the machine is suspended.

    Client code uses this instead of :func:`use_monotonic_time`, which would patch a
    reactor that belongs to the application. If ``reactor`` has a clock of its own, as
    a test clock and a simulated reactor do, the returned clock reports that time.
    """
    if (
        isinstance(reactor, ReactorBase)
        and type(reactor).seconds is ReactorBase.seconds
    ):
        return boottime_clock()
    seconds: Callable[[], float] = reactor.seconds
    return seconds


def boottime_clock() -> Callable[[], float]:
    """
    Return a system clock that keeps counting while the machine is suspended.

    On Linux and macOS, ``time.monotonic`` stops during a suspension.
    """
    if sys.platform == "linux":
        # A Python that was built against old C headers lacks the constant.
        return partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", 7))
    if sys.platform == "darwin":
        return partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    return monotonic


async def sleep_until(
    reactor: IReactorTime, seconds: Callable[[], float], time: float
) -> None:
    """
    Sleep until ``time``, as measured by the clock function ``seconds``.

    Timers stop while the machine is suspended, so this checks the clock every second.
    """
    while (left := time - seconds()) > 0:
        await deferLater(reactor, min(left, 1.0))

"""
Runs long computations that are written as generators.

Such a generator yields wherever other work may run, and returns its result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from twisted.internet.interfaces import IDelayedCall

    CallLater = Callable[[float, Callable[[], object]], IDelayedCall]


#: Seconds between two steps. The reactor runs whatever else is due and then continues
#: immediately. It is not 0, so that a test clock can stop between steps.
STEP_DELAY_SECONDS = 1e-6


def run_to_completion[T](steps: Generator[None, None, T]) -> T:
    """Run a generator without pausing, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


async def run_in_steps[T](steps: Generator[None, None, T], call_later: CallLater) -> T:
    """
    Run a generator, letting the reactor do other work whenever it yields.

    The first step runs immediately. To delay it too, first await :func:`pause`.

    :param call_later: the reactor's ``callLater``.
    """
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            await pause(call_later)
        except CancelledError:
            # A reference cycle would keep its memory until the next garbage collection.
            steps.close()
            raise


def pause(call_later: CallLater) -> Deferred[None]:
    """Return a cancellable Deferred that fires once the reactor has had a turn."""
    paused: Deferred[None] = Deferred(lambda _: call.cancel())
    call = call_later(STEP_DELAY_SECONDS, lambda: paused.callback(None))
    return paused

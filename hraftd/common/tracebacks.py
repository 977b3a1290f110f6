"""
Keeps expected errors from holding on to the data of the calls that they ended.

When a coroutine fails, or awaits a Deferred that fails, Twisted leaves a reference
cycle through the traceback. That holds the variables of every frame that the error has
passed, and of their callers, until the cycle collector finds it.
"""

from __future__ import annotations

from inspect import currentframe
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from twisted.python.failure import Failure


def clear_traceback(error: BaseException) -> None:
    """
    Drop the traceback of an error, and of the errors that led to it.

    A program may call us from an ``except`` or ``finally`` block. Its exception is then
    the context of ours, and is left alone.
    """
    error.__traceback__ = None
    context = error.__context__
    while context is not None and not _was_caught_by_caller(context):
        context.__traceback__ = None
        context = context.__context__


def _was_caught_by_caller(error: BaseException) -> bool:
    """Return whether the last frame that an error has reached is still running."""
    if error.__traceback__ is None:
        return False
    frame = currentframe()
    while frame is not None and frame is not error.__traceback__.tb_frame:
        frame = frame.f_back
    return frame is not None


def without_traceback(failure: Failure, *expected: type[BaseException]) -> Failure:
    """Pass a failure on, without its traceback if it is of an expected type."""
    if isinstance(failure.value, expected):
        clear_traceback(failure.value)
        failure.tb = None
    return failure


def start_coroutine[T](
    coroutine: Coroutine[Any, Any, T], *expected: type[BaseException]
) -> Deferred[T]:
    """Run a coroutine; a cancellation or an expected error loses its traceback."""
    running = Deferred.fromCoroutine(coroutine)
    return running.addErrback(without_traceback, CancelledError, *expected)

"""
Keeps expected errors from forming reference cycles.

An error that passes through a coroutine refers, by its traceback, to Twisted's frames,
which refer to the error. That cycle holds the frames of all callers, with their data,
until the program's garbage collector happens to run.
"""

from __future__ import annotations

from typing import TypeVar

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from hraftd.client.errors import HraftdError

_T = TypeVar("_T")


def drop_traceback(result: _T) -> _T:
    """Return a result, without its traceback if it is an expected failure."""
    if isinstance(result, Failure) and isinstance(
        error := result.value, CancelledError | HraftdError
    ):
        error.__traceback__ = None
        result.tb = None
    return result

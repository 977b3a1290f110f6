"""
Keeps the programs of a finished schedule from running again.

A real process that is killed runs no more code. A simulated one leaves suspended
coroutines, which the garbage collector closes in no particular order, and possibly
during a later schedule, since caches keep them alive. Their cleanup may fire a Deferred
that resumes a coroutine that is already closed, and the node then logs that error.

It also leaves finalizers. Python keeps each until its object is unreachable, but here a
finalizer reaches that object through the simulated world, so neither is ever freed.
"""

from __future__ import annotations

import gc
from contextlib import contextmanager
from typing import TYPE_CHECKING
from weakref import finalize

from twisted.internet.defer import Deferred

if TYPE_CHECKING:
    from collections.abc import Iterator


def _instances[T](kind: type[T]) -> set[T]:
    objects = gc.get_objects()
    # Deferred has an abstract base class, which makes issubclass slow.
    classes = {each for each in set(map(type, objects)) if kind in each.__mro__}
    return {each for each in objects if type(each) in classes}


@contextmanager
def disabling_leftovers() -> Iterator[None]:
    """When the block ends, pause its Deferreds for good, and detach its finalizers."""
    deferreds = _instances(Deferred)
    finalizers = _instances(finalize)
    try:
        yield
    finally:
        for deferred in _instances(Deferred) - deferreds:
            deferred.pause()
        for finalizer in _instances(finalize) - finalizers:
            finalizer.detach()

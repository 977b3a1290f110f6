"""
Keeps the programs of a finished schedule from running again.

A real process that is killed runs no more code. A simulated one leaves suspended
coroutines, which the garbage collector closes in no particular order, and possibly
during a later schedule, since caches keep them alive. Their cleanup may fire a Deferred
that resumes a coroutine that is already closed, and the node then logs that error.
"""

from __future__ import annotations

import gc
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

if TYPE_CHECKING:
    from collections.abc import Iterator


def _deferreds() -> set[Deferred[Any]]:
    objects = gc.get_objects()
    # Deferred has an abstract base class, which makes issubclass slow.
    classes = {each for each in set(map(type, objects)) if Deferred in each.__mro__}
    return {each for each in objects if type(each) in classes}


@contextmanager
def pausing_leftovers() -> Iterator[None]:
    """When the block ends, permanently pause the Deferreds that it has created."""
    earlier = _deferreds()
    try:
        yield
    finally:
        for deferred in _deferreds() - earlier:
            deferred.pause()

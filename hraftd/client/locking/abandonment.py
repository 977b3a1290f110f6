"""
Frees the lock of a generator that nobody can resume.

A framework may drop a generator without closing it. If a reference cycle holds it, only
the garbage collector can tell it from one that is merely slow, and an idle program may
not collect for hours. So a lock whose generator stays paused asks for a collection,
which closes the generator if it is unreachable.
"""

from __future__ import annotations

import gc
from typing import Any

from hraftd.client.locks import RENEWALS_PER_TTL


class Pause:
    """A context manager for the time in which a guarded generator has yielded."""

    def __init__(self, lock: Any) -> None:
        #: The lock's renewals during this pause; ``None`` while the generator runs.
        self._renewals: int | None = None
        #: How many full collections the process had made one TTL ago, if it was paused.
        self._collections: int | None = None
        lock._collect_garbage_if(self._is_collection_due)

    def __enter__(self) -> None:
        self._renewals, self._collections = 0, None

    def __exit__(self, *_: object) -> None:
        self._renewals = None

    def _is_collection_due(self) -> bool:
        """Count a renewal; return whether a TTL has passed without any collection."""
        if (renewals := self._renewals) is None:
            return False
        self._renewals = renewals + 1
        if renewals % RENEWALS_PER_TTL:
            return False
        before, self._collections = self._collections, gc.get_stats()[-1]["collections"]
        return before == self._collections

"""Frees the data that a large write has replaced, in steps between other work."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.kv.store import KeyValueStore

#: Seconds between the steps. No request waits for them.
GAP_SECONDS = 0.001


@define
class GarbageCollector:
    """Frees a store's garbage until none is left."""

    _store: KeyValueStore
    _clock: IReactorTime
    _is_scheduled: bool = False

    def schedule(self) -> None:
        """Take the next step soon."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(GAP_SECONDS, self._step)

    def _step(self) -> None:
        self._is_scheduled = False
        if self._store.free_garbage():
            self.schedule()

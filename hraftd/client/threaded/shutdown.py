"""
Removes the keys of the Twisted client's locks and presences when the reactor stops.

SIGTERM stops the reactor without leaving any ``async with`` block. The keys are removed
only *after* the shutdown, because until then the program's own triggers and its thread
pool may still be working under a lock. The reactor can send nothing by that time, so
the requests go through the background thread of the blocking client. If the program has
other threads that will run to their end, the removal waits for the exit.
"""

from __future__ import annotations

import atexit
import sys
import threading
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakSet

from twisted.internet.defer import Deferred, DeferredList

from hraftd.client.errors import Closed
from hraftd.client.threaded.background import background

if TYPE_CHECKING:
    from hraftd.client.locking.removal import Removal

#: Seconds for which the removals may delay the program's exit.
_TIMEOUT = 1.5


class KeptKey(Protocol):
    """A lock or a presence."""

    _client: Any

    def _abandon(self) -> Removal | None:
        """Give up the key without running any callback; return what removes it."""


def remove_at_shutdown(reactor: object, kept: KeptKey) -> None:
    """Remove a key if it is still kept when the reactor stops."""
    # The background reactor stops at exit, while daemon threads may still be working.
    if reactor is sys.modules.get("twisted.internet.reactor"):
        _kept_keys(reactor).add(kept)


@cache
def _kept_keys(reactor: Any) -> WeakSet[KeptKey]:
    kept_keys: WeakSet[KeptKey] = WeakSet()
    reactor.addSystemEventTrigger("after", "shutdown", _remove_if_idle, kept_keys)
    return kept_keys


def _remove_if_idle(kept_keys: WeakSet[KeptKey]) -> None:
    others = set(threading.enumerate()) - {threading.current_thread()}
    if any(not thread.daemon and thread.is_alive() for thread in others):
        atexit.register(_remove, kept_keys)
    else:
        _remove(kept_keys)


def _remove(kept_keys: WeakSet[KeptKey]) -> None:
    removals = [
        (kept._client, removal)
        for kept in list(kept_keys)
        if (removal := kept._abandon()) is not None
    ]
    if not removals:
        return
    thread = background()

    def send_all() -> Deferred[Any]:
        owners = {client for client, _ in removals}
        clones = {client: client._clone(thread.reactor) for client in owners}
        return DeferredList(
            Deferred.fromCoroutine(removal.send(clones[client], _TIMEOUT))
            for client, removal in removals
        )

    # The reactor may be stopping in an exit handler.
    with suppress(Closed):
        thread.wait(send_all)

"""
Empties a test store, and the clients of this process that have outlived a test.

Keys are deleted like any others, so watches see ordinary changes. A restore or a new
node would end them with ``Compacted``.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.client.blocking import Client
from hraftd.client.errors import Unavailable
from hraftd.client.mirrors import started_mirrors
from hraftd.client.presence import started_presences
from hraftd.client.threaded.background import background
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from weakref import WeakValueDictionary

    from hraftd.client.mirrors import Mirror


#: Seconds to wait for each mirror.
_MIRROR_TIMEOUT = 10.0


def clear(endpoint: str) -> None:
    """Do what :meth:`hraftd.testing.store.TemporaryStore.clear` describes."""
    for presence in _alive(started_presences):
        # Otherwise its next renewal would set the key again, during a later test.
        if endpoint in presence._client._session.endpoints.given:
            reactor: Any = presence._reactor
            reactor.callFromThread(presence._stop_renewing)

    with Client(endpoint, wait_for_nodes=False) as client:
        for prefix in client.kept_prefixes():
            client.drop_history(prefix, literal=True)
        # The empty prefix is not allowed.
        for initial in {item.key[0] for item in client.items()}:
            client.delete_prefix(initial, literal=True)
        index = client.list(limit=1).index

    thread = background()
    for mirror in _alive(started_mirrors):
        session = mirror._watch._session
        # Any other reactor may be unable to run until this function returns.
        if endpoint in session.endpoints.given and session.reactor is thread.reactor:
            thread.wait(partial(_settle, mirror, index))


def _alive[T](objects: WeakValueDictionary[int, T]) -> list[T]:
    """Return the values of a dictionary that another thread may be adding to."""
    return [value for ref in objects.valuerefs() if (value := ref()) is not None]


def _settle(mirror: Mirror, index: int) -> Deferred[None]:
    def timed_out() -> Failure:
        text = "a mirror was not emptied in time; its on_change may be blocked"
        return Failure(Unavailable(text))

    settling = Deferred.fromCoroutine(mirror._settle(index))
    return with_timeout(background().reactor, _MIRROR_TIMEOUT, settling, timed_out)

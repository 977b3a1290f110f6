"""Keys that exist only while a program runs, so that others can discover it."""

from __future__ import annotations

from logging import getLogger
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.client.errors import Closed, HraftdError
from hraftd.client.locking.keepalive import Removal, await_at_shutdown, shield
from hraftd.client.messages.validation import in_path, renewable, utf8
from hraftd.client.responses import VersionedValue
from hraftd.client.shutdown import remove_at_shutdown
from hraftd.client.transactions import Absent, HasValue, Set
from hraftd.clock import sleep_until

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.messages.validation import Duration
    from hraftd.client.transactions import Condition

_log = getLogger("hraftd.client")

#: Seconds between a failed renewal and the next.
PAUSE = 0.5

#: The process's presences that have been entered, by id, for :mod:`hraftd.testing`.
started_presences: WeakValueDictionary[int, Presence] = WeakValueDictionary()


class Presence:
    """
    A key that exists while a program runs; returned by ``Client.present``.

    Use it as an asynchronous context manager.
    """

    def __init__(
        self, client: KeyIterators, key: str, value: str, ttl: Duration
    ) -> None:
        in_path(key)
        utf8(value, "a value")
        self._client = client
        self._reactor = client._session.reactor
        self._key = key
        self._value = value
        self._ttl = renewable(ttl)
        self._renewing: Deferred[Any] = succeed(None)
        self._removal = Removal(HasValue(key, value))
        self._is_in_block = False

    async def __aenter__(self) -> Presence:
        """Set the key, overwriting any value; raise if the cluster does not respond."""
        await self._client.set(self._key, self._value, ttl=self._ttl)
        self._is_in_block = True
        remove_at_shutdown(self._reactor, self)
        self._renewing = Deferred.fromCoroutine(self._renew())
        self._renewing.addErrback(lambda failure: failure.trap(CancelledError, Closed))
        started_presences[id(self)] = self
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Remove the key. Cancelling this does not stop the removal."""
        await self._client._session.leave(kind, self._release)

    def _stop_renewing(self) -> None:
        self._renewing.cancel()

    def _release(self) -> Deferred[None]:
        self._is_in_block = False
        self._stop_renewing()
        removing = Deferred.fromCoroutine(self._remove())
        return shield(await_at_shutdown(self._reactor, removing))

    async def _remove(self) -> None:
        timeout = min(self._client._session.timeout, self._ttl)
        await self._removal.send(self._client, timeout)

    def _abandon(self) -> Removal | None:
        """See :class:`hraftd.client.shutdown.KeptKey`."""
        return self._removal if self._is_in_block else None

    async def _renew(self) -> None:
        """Renew the key periodically, unless another program has changed it."""
        seconds = self._client._session.seconds
        operation = Set(self._key, self._value, self._ttl)
        is_own = HasValue(self._key, self._value)
        condition: Condition = is_own
        has_warned = False
        delay = self._ttl / 3
        while True:
            await sleep_until(self._reactor, seconds, seconds() + delay)
            delay = self._ttl / 3
            try:
                outcome = await self._client._renew(condition, operation)
            except Closed:
                raise
            except HraftdError as error:
                if not has_warned:
                    _log.warning(
                        "could not renew the presence key %r: %s", self._key, error
                    )
                    has_warned = True
                delay = min(PAUSE, delay)
                continue
            condition, [found] = is_own, outcome.results
            if outcome.succeeded:
                has_warned = False
            elif not isinstance(found, VersionedValue):
                # It has expired, after an outage for example.
                condition, delay = Absent(self._key), 0
            elif found.value == self._value:
                # An earlier attempt has set the key, though its response was lost.
                delay = 0
            elif not has_warned:
                _log.warning(
                    "the presence key %r was changed by another client", self._key
                )
                has_warned = True

"""Keys that are there as long as a program is, and tell others of it."""

from __future__ import annotations

from logging import getLogger
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.client.errors import Closed, HraftdError, PreconditionFailed
from hraftd.client.keepalive import await_at_shutdown, release_keys, renew, shield
from hraftd.client.transactions import Delete, HasValue
from hraftd.client.validation import in_path, renewable, utf8
from hraftd.clock import sleep_until

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.validation import Duration

_log = getLogger("hraftd.client")

#: Seconds between a failed renewal and the next.
PAUSE = 0.5


class Presence:
    """
    A key that is there as long as a program is; made by ``Client.present``.

    Use it as an asynchronous context manager.
    """

    def __init__(
        self, client: KeyIterators, key: str, value: str, ttl: Duration
    ) -> None:
        in_path(key)
        utf8(value, "a value")
        self._client = client
        self._reactor = client._requests.reactor
        self._key = key
        self._value = value
        self._ttl = renewable(ttl)
        #: That of the last change of the key by this program; ``None`` if the key is
        #: gone, or is another program's.
        self._index: int | None = None
        self._renewing: Deferred[Any] = succeed(None)

    async def __aenter__(self) -> Presence:
        """Set the key, whatever it is; fails if the cluster does not answer."""
        self._index = await self._client.set(self._key, self._value, ttl=self._ttl)
        self._renewing = Deferred.fromCoroutine(self._renew())
        self._renewing.addErrback(lambda failure: failure.trap(CancelledError, Closed))
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Remove the key; cancelling this does not stop that."""
        await self._client._requests.leave(kind, self._release)

    def _release(self) -> Deferred[None]:
        self._renewing.cancel()
        removal = release_keys(
            self._client,
            [HasValue(self._key, self._value)],
            [Delete(self._key)],
            timeout=min(self._client._requests.timeout, self._ttl),
        )
        return shield(await_at_shutdown(self._reactor, Deferred.fromCoroutine(removal)))

    async def _renew(self) -> None:
        """Set the key again and again, unless another program has changed it."""
        seconds = self._client._requests.seconds
        is_told = False
        pause = self._ttl / 3
        while True:
            await sleep_until(self._reactor, seconds, seconds() + pause)
            pause = self._ttl / 3
            try:
                self._index = await renew(
                    self._client, self._key, self._value, self._ttl, self._index
                )
                is_told = False
            except PreconditionFailed as other:
                self._index = None
                if other.found is None:
                    # It has expired, after an outage for example.
                    pause = 0
                elif not is_told:
                    _log.warning("another program has changed %r", self._key)
                    is_told = True
            except Closed:
                raise
            except HraftdError as error:
                if not is_told:
                    _log.warning("%r is not renewed: %s", self._key, error)
                    is_told = True
                pause = min(PAUSE, pause)

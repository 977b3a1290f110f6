"""
Removes the keys that ``Client.lock`` and ``Client.present`` create.

Once the release of a lock has begun, it continues even if a timeout or Ctrl-C
interrupts the caller. Otherwise other programs could not acquire the lock until its TTL
ran out.

Like renewals, releases never queue behind a program's ordinary calls.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore

from hraftd.client.errors import HraftdError
from hraftd.client.failover.retry import Call
from hraftd.client.responses import VersionedValue
from hraftd.client.transactions import Delete, Get, as_body, parse_result
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.keys import KeyIterators
    from hraftd.client.transactions import HasValue, Operation

_T = TypeVar("_T")

#: Seconds for which a stopping reactor waits for keys to be removed.
_END_SECONDS = 1.5


def shield(pending: Deferred[_T]) -> Deferred[_T]:
    """
    Return a Deferred for the result of ``pending``, like ``asyncio.shield``.

    Cancelling the returned Deferred does not cancel ``pending``.
    """
    waiting: Deferred[_T] = Deferred()
    pending.addBoth(waiting.callback)
    return waiting


def await_at_shutdown(reactor: IReactorTime, pending: Deferred[Any]) -> Deferred[Any]:
    """Make reactor shutdown wait briefly for ``pending``; return ``pending``."""
    stopping: Any = reactor
    if pending.called or not IReactorCore(stopping, None):
        return pending
    trigger: Any = None

    def wait() -> Deferred[None]:
        nonlocal trigger
        trigger = None
        return with_timeout(stopping, _END_SECONDS, shield(pending), lambda: None)

    def ended(result: Any) -> Any:
        if trigger is not None:
            stopping.removeSystemEventTrigger(trigger)
        return result

    trigger = stopping.addSystemEventTrigger("before", "shutdown", wait)
    return pending.addBoth(ended)


@frozen
class Removal:
    """A transaction that removes a key if it still has this program's value."""

    condition: HasValue
    #: Operations that run whether or not it has, such as leaving a queue.
    also: Sequence[Operation] = ()

    async def send(self, client: KeyIterators, timeout: float) -> str | None:
        """
        Run the transaction. This works even after the client is closed.

        Errors are ignored, because the keys will expire anyway.

        :return: the key's value if it was not this program's; otherwise ``None``.
        """
        session, key = client._session, self.condition.key
        then, otherwise = [Delete(key), *self.also], [Get(key), *self.also]
        body = as_body([self.condition], then, otherwise)
        call = Call(
            client._write("POST", "/txn", body),
            lambda reply: parse_result(reply, then, otherwise),
            timeout,
            is_renewal=True,
        )
        found = None
        with suppress(HraftdError):
            outcome = await session.attempts(call, session.waiter)
            found = None if outcome.succeeded else outcome.results[0]
        if session.is_closed:
            await session.connections.close()
        return found.value if isinstance(found, VersionedValue) else None

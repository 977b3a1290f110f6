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

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore

from hraftd.client.errors import HraftdError
from hraftd.client.failover.retry import Call
from hraftd.client.transactions import as_body
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.keys import KeyIterators
    from hraftd.client.transactions import Condition, Operation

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


async def release_keys(
    client: KeyIterators,
    conditions: Iterable[Condition],
    then: Iterable[Operation],
    otherwise: Iterable[Operation] = (),
    *,
    timeout: float,
) -> None:
    """
    Run a transaction that removes keys. This works even after the client is closed.

    Errors are ignored, because the keys will expire anyway.
    """
    session = client._session
    request = client._write("POST", "/txn", as_body(conditions, then, otherwise))
    call = Call(request, lambda _: None, timeout, is_renewal=True)
    with suppress(HraftdError):
        await session.attempts(call, session.waiter)
    if session.is_closed:
        await session.connections.close()

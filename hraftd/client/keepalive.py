"""
What ``with`` blocks have in common: they renew keys, and remove them at their end.

A lock is released although a timeout or Ctrl-C ends the waiting for that. Otherwise it
would keep others out for its whole time to live.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore

from hraftd.client.errors import HraftdError, PreconditionFailed
from hraftd.client.retry import Call
from hraftd.client.transactions import as_body
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.keys import KeyIterators
    from hraftd.client.transactions import Condition, Operation

_T = TypeVar("_T")

#: Seconds that a reactor which stops waits for this.
_END_SECONDS = 1.5


async def renew(
    client: KeyIterators,
    key: str,
    value: str,
    ttl: float,
    index: int | None,
    timeout: float | None = None,
) -> int:
    """
    Set a key again, and return its new index.

    :param value: one that no other program sets.
    :param index: that of the last time; ``None`` if there should be no such key.
    :raises PreconditionFailed: if another program has changed the key, or it is gone.
    """
    while True:
        try:
            return await client.set(
                key,
                value,
                ttl=ttl,
                if_index=index,
                if_absent=index is None,
                timeout=timeout,
            )
        except PreconditionFailed as other:
            if other.found is None or other.found.value != value:
                raise
            # An earlier renewal was done, though its answer was lost.
            index = other.found.index


def shield(pending: Deferred[_T]) -> Deferred[_T]:
    """Return a Deferred that fires as another one, which goes on if it is cancelled."""
    waiting: Deferred[_T] = Deferred()
    pending.addBoth(waiting.callback)
    return waiting


def await_at_shutdown(reactor: IReactorTime, pending: Deferred[Any]) -> Deferred[Any]:
    """Return a Deferred for which the reactor waits a little when it stops."""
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
    Run a transaction that removes keys, also if the client is closed.

    If that fails, they expire.
    """
    requests = client._requests
    ask = client._write("POST", "/txn", as_body(conditions, then, otherwise))
    with suppress(HraftdError):
        await requests.attempts(Call(ask, lambda _: None, timeout), requests.waiter)
    if requests.is_closed:
        await requests.connections.close()

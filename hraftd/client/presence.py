"""
Keys that exist only while a program runs, so that others can discover it.

A restarted program often registers the same value as its predecessor, so a program
recognizes its own key by the index of its last write as well as by the value. The index
alone is not enough, because a new cluster at the same address reuses indexes. A restore
or a recovery may change the key's index too, so a node is asked whether there was one.
"""

from __future__ import annotations

from contextlib import suppress
from logging import getLogger
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from attrs import field, frozen
from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.client.errors import Closed, HraftdError, OutcomeUnknown
from hraftd.client.failover.retry import Call
from hraftd.client.locking.keepalive import Removal
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_path, renewable, utf8
from hraftd.client.responses import VersionedValue, read
from hraftd.client.shielding import await_at_shutdown, shield
from hraftd.client.shutdown import remove_at_shutdown
from hraftd.client.transactions import (
    Absent,
    ChangedAt,
    Delete,
    Get,
    HasValue,
    Set,
    as_body,
    parse_result,
)
from hraftd.clock import sleep_until
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.messages.validation import Duration
    from hraftd.client.transactions import Condition, TransactionResult

_log = getLogger("hraftd.client")

#: Seconds between a failed renewal and the next.
PAUSE = 0.5

#: The process's presences that have been entered, by id, for :mod:`hraftd.testing`.
started_presences: WeakValueDictionary[int, Presence] = WeakValueDictionary()


class Presence:
    """
    A key that exists while a program runs; returned by ``Client.present``.

    Use it as an asynchronous context manager.

    The key belongs to the program that registered it last, even if the values are
    equal. An earlier program neither renews nor removes it, but registers again if the
    key disappears. A program that has seen another with its own value leaves the key to
    expire when it exits, because the other program may still be running.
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
        #: Whether a renewal is in flight.
        self._is_sending = False
        self._is_in_block = False
        #: The index of this program's last write that is known to have succeeded.
        self._index = 0
        #: Whether another program has written the same value during the block.
        self._is_shared = False

    async def __aenter__(self) -> Presence:
        """Set the key, overwriting any value; raise if the cluster does not respond."""
        self._index = await self._client.set(self._key, self._value, ttl=self._ttl)
        self._is_in_block, self._is_shared = True, False
        # The previous block may have been interrupted while it waited for a renewal.
        self._stop_renewing()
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
        if not self._is_sending:
            self._stop_renewing()
        removing = Deferred.fromCoroutine(self._remove())
        return shield(await_at_shutdown(self._reactor, removing))

    async def _remove(self) -> None:
        timeout = min(self._client._session.timeout, self._ttl)
        if self._is_sending:
            # Only the renewal's response has the key's new index.
            timeout /= 2
            await with_timeout(self._reactor, timeout, self._renewing, lambda: None)
        if not self._is_in_block and (removal := self._removal()) is not None:
            await removal.send(self._client, timeout)

    def _removal(self) -> Removal | None:
        """Return what removes the key, unless another program may still need it."""
        if self._is_shared:
            return None
        return _RemovalAtIndex(HasValue(self._key, self._value), index=self._index)

    def _abandon(self) -> Removal | None:
        """See :class:`hraftd.client.shutdown.KeptKey`."""
        return self._removal() if self._is_in_block else None

    async def _renew(self) -> None:
        """Renew the key periodically, unless another program has written it."""
        seconds = self._client._session.seconds
        # The index at which the next attempt replaces the key; None if it is absent.
        expected: int | None = self._index
        # Whether an attempt since the last response may have written the key.
        may_have_written = has_warned = False
        delay = self._ttl / 3
        while self._is_in_block:
            await sleep_until(self._reactor, seconds, seconds() + delay)
            delay = self._ttl / 3
            try:
                outcome = await self._set_if_at(expected)
                [found] = outcome.results
                if isinstance(found, VersionedValue) and found.value == self._value:
                    # A transaction does not report the TTL.
                    found = await self._client.get(self._key, level="linearizable")
            except Closed:
                raise
            except HraftdError as error:
                if not has_warned:
                    _log.warning(
                        "could not renew the presence key %r: %s", self._key, error
                    )
                    has_warned = True
                may_have_written |= isinstance(error, OutcomeUnknown)
                delay = min(PAUSE, delay)
                continue
            expected = self._index
            if outcome.succeeded:
                expected = self._index = outcome.index
                has_warned = False
            elif not isinstance(found, VersionedValue):
                # It has expired, after an outage for example.
                expected, delay = None, 0
            elif not may_have_written and await self._is_own_restored(found):
                expected = self._index = found.index
                delay = 0
            elif found.value == self._value:
                self._is_shared |= not may_have_written
                # The writer is this program or another. If it is alive, it renews the
                # key before half of the remaining TTL has passed.
                if (left := found.ttl or self._ttl) <= self._ttl:
                    expected, delay = found.index, left / 2
            elif not has_warned:
                _log.warning(
                    "the presence key %r was changed by another client", self._key
                )
                has_warned = True
            may_have_written = False

    async def _is_own_restored(self, found: VersionedValue) -> bool:
        """Return whether only a restore or a recovery has changed the key's index."""
        if self._is_shared or found.value != self._value:
            return False
        return await _is_restored(self._client, found, self._index, self._ttl / 3)

    async def _set_if_at(self, index: int | None) -> TransactionResult:
        """Set the key if it has this value and index or, for ``None``, is absent."""
        key = self._key
        conditions: list[Condition] = [Absent(key)]
        if index is not None:
            conditions = [HasValue(key, self._value), ChangedAt(key, index)]
        operation = Set(key, self._value, self._ttl)
        self._is_sending = True
        try:
            call = _transaction(self._client, conditions, operation)
            return await self._client._session.send(call)
        finally:
            self._is_sending = False


@frozen
class _Status:
    #: Nodes up to 1.1.0 do not report this.
    history_start: int = 0


@frozen
class _RemovalAtIndex(Removal):
    """A removal that also requires the key to have a certain index."""

    index: int = field(kw_only=True)

    async def send(self, client: KeyIterators, timeout: float) -> None:
        session = client._session
        deadline = session.seconds() + timeout
        with suppress(HraftdError):
            found = await self._remove_at(self.index, client, timeout)
            if (
                isinstance(found, VersionedValue)
                and found.value == self.condition.value
            ):
                share = (deadline - session.seconds()) / 2
                if share > 0 and await _is_restored(client, found, self.index, share):
                    await self._remove_at(found.index, client, share)
        if session.is_closed:
            await session.connections.close()

    async def _remove_at(
        self, index: int, client: KeyIterators, timeout: float
    ) -> object:
        """Remove the key if it has this index, or else return what it holds."""
        session, key = client._session, self.condition.key
        conditions: list[Condition] = [self.condition, ChangedAt(key, index)]
        call = _transaction(client, conditions, Delete(key), timeout)
        return (await session.attempts(call, session.waiter)).results[0]


async def _is_restored(
    client: KeyIterators, found: VersionedValue, written: int, timeout: float
) -> bool:
    """Return whether a restore or a recovery, but no write, has followed a write."""
    session, request = client._session, Request(RequestKind.LOCAL, "GET", "/status")
    call = Call(request, lambda it: read(it.content, _Status), timeout, is_renewal=True)
    with suppress(HraftdError):
        status = await session.attempts(call, session.waiter)
        return written < status.history_start and found.index <= status.history_start
    return False


def _transaction(
    client: KeyIterators,
    conditions: list[Condition],
    operation: Set | Delete,
    timeout: float | None = None,
) -> Call[TransactionResult]:
    """Return a call that changes a key, or else reads it, ahead of ordinary calls."""
    then, otherwise = [operation], [Get(operation.key)]
    return Call(
        client._write("POST", "/txn", as_body(conditions, then, otherwise)),
        lambda reply: parse_result(reply, then, otherwise),
        timeout,
        is_renewal=True,
    )

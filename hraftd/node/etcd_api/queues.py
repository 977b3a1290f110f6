"""
The queue of keys behind each of etcd's locks and elections.

A client joins the queue ``NAME`` by putting ``NAME/LEASE``, with its lease's id in
hexadecimal, and the key that was created first is the holder. Go's client builds its
own locks from the same keys, so both kinds of client exclude each other.

A call that is cancelled while it waits deletes its key. That delete can be late, and by
then a retry with the same lease may hold the lock. So unlike in etcd, every call writes
the key, and deletes it only if no other call can have reported it as the holder.

Once a call may have written its key, it outlasts any outage, and so does that delete.
One key can still be left behind: if a call is cancelled while the outcome of its write
is unknown, nothing tells that write from a retry's, so the key must not be deleted.
"""

from __future__ import annotations

from base64 import b64decode
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from hraftd.common.keepalive import enable_client_keepalive
from hraftd.common.parsing import ReadLevel
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.rights import allows, require
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.etcd.layout import name_of, span_of
from hraftd.node.kv.etcd.requests import (
    Compare,
    DeleteRange,
    Keys,
    Operation,
    Put,
    Range,
    Txn,
)
from hraftd.node.web.connections.backpressure import Output
from hraftd.node.web.parsing.target import check_key
from hraftd.node.web.watching.watcher import Watcher
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.keys import KeyService
    from hraftd.node.etcd_api.wire import Answer
    from hraftd.node.kv.etcd.layout import Response, Span
    from hraftd.node.kv.history import Change
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.watching.watchers import Watchers
    from hraftd.security.users import User

#: Roughly how much memory a waiting call takes.
_WAIT_BYTES = 8192


class Place(NamedTuple):
    """A key in a queue, and the revisions of its creation and of one call's write."""

    key: bytes
    created: int
    written: int


class Queue:
    """One request's access to a queue."""

    def __init__(self, backend: Backend, request: AnyRequest, name: bytes) -> None:
        self._backend = backend
        self._request = request
        self._keys = Keys(name + b"/", name + b"0")
        check_key(name_of(self._keys.key), backend.limits)
        #: The keys that the user must stay allowed to read, or else to write.
        self._needs = [(self._keys, False)]
        request.may_continue = partial(_has_rights, self._needs)

    def _first(self, order: str = "ASCEND", **options: Any) -> Range:
        """Return a request for the first key in order of creation."""
        ends = self._keys.key, self._keys.range_end
        return Range(*ends, limit=1, sort_order=order, sort_target="CREATE", **options)

    async def head(self) -> tuple[Response, int]:
        """Return the holder's key-value pair, which may be empty, and the revision."""
        [found], revision = await self._read([self._first()], ReadLevel.LINEARIZABLE)
        return found, revision

    async def acquire(
        self, keys: KeyService, lease: int, value: bytes
    ) -> tuple[Place, int]:
        """Join the queue, and return the place and the revision once it is first."""
        key = b"%b%x" % (self._keys.key, lease)
        self._require_rights()
        self._needs.append((Keys(key), True))
        waiters = self._backend.waiters
        waiters.check_not_stopping()
        self._backend.requests.check_keeping_up()
        put = Put(key, value, lease, prev_kv=True)
        joined: Pending[Place] = Pending()

        def written(outcome: Place | Failure) -> None:
            # The write outlives a cancelled call, so that it can be undone.
            if joined.is_done and not isinstance(outcome, Failure):
                self._leave(outcome)
            joined.resolve(outcome)

        waiters.write(self._join(keys, put, joined), written)
        place = await joined
        try:
            return place, await waiters.wait(self._until_first(key, place.created))
        except (CancelledError, Refusal) as error:
            self._leave(place)
            raise _after_write(error) from None

    async def _join(self, keys: KeyService, put: Put, call: Pending[Place]) -> Place:
        """Write a key, until that is known to have succeeded or the call has ended."""
        backend = self._backend
        may_have_written = False
        while not call.is_done:
            # A late attempt must not overwrite a value that was proclaimed since.
            limit = backend.revision + 1
            is_unchanged = Compare(put.key, b"", "MOD", "LESS", mod_revision=limit)
            txn = Txn([is_unchanged], [Operation(request_put=put)])
            try:
                if place := _place_of(put.key, await keys.execute(self._request, txn)):
                    return place
                await backend.until_fresh()
            except Refusal as refusal:
                may_have_written |= refusal.is_unknown
                if not may_have_written:
                    raise
                try:
                    await backend.requests.pause_after(refusal)
                    backend.waiters.check_not_stopping()
                    self._check_rights()
                except Refusal as final:
                    raise _after_write(final) from None
        raise CancelledError

    async def _until_first(self, key: bytes, created: int) -> int:
        """Wait until all older keys have gone, and return the current revision."""
        # Each waiter watches only its predecessor, so a release wakes just one of them.
        before = self._first("DESCEND", keys_only=True, max_create_revision=created - 1)
        ranges = [Range(key, keys_only=True), before]
        level = ReadLevel.LINEARIZABLE
        while True:
            try:
                (own, ahead), revision = await self._read(ranges, level)
                if own.get("create_revision") != str(created):
                    raise wire.etcd_refusal(500, "mutex: session is expired")
                if not ahead:
                    return revision
                # This node now has the call's own write, so all its later states were
                # current during the call, and even a faulty clock cannot make a read
                # of them non-linearizable. The read only has to rule out a long lag.
                is_woken = await self.next_change(ahead, revision) is not None
                level = ReadLevel.LEASE if is_woken else ReadLevel.LINEARIZABLE
            except Refusal as refusal:
                if refusal.code is ErrorCode.OVERLOADED:
                    raise
                # A waiter that cannot learn that it is first would hold up all the
                # others.
                self._backend.requests.check_keeping_up()
                await self._backend.requests.pause_after(refusal)

    def _leave(self, place: Place) -> None:
        """Delete a key in the background, as soon as there is a leader."""
        key, created, written = place
        delete = Operation(request_delete_range=DeleteRange(key))
        if written != created:
            # An earlier call may have found the key at the head.
            ends = self._keys.key, self._keys.range_end
            is_first = Compare(*ends, "CREATE", "GREATER", create_revision=created - 1)
            delete = Operation(request_txn=Txn([is_first], [], [delete]))
        txn = Txn([Compare(key, target="MOD", mod_revision=written)], [delete])
        self._backend.waiters.write(self._write_eventually(txn))

    async def _write_eventually(self, txn: Txn) -> None:
        """Repeat a write until it has been applied, or this node stops."""
        requests = self._backend.requests
        while not self._backend.watchers.is_stopped:
            try:
                # The key must leave the queue even if its user has been removed.
                await requests.write(txn, None)
            except Refusal as refusal:
                await requests.pause_after(refusal)
            else:
                return

    def _check_rights(self) -> None:
        """Check the user's current rights, which may have changed during a wait."""
        self._backend.check_again(self._request)
        self._require_rights()

    def _require_rights(self) -> None:
        for keys, is_write in self._needs:
            require(self._request.as_user, keys.key, keys.range_end, is_write=is_write)

    async def _read(
        self, ranges: list[Range], level: ReadLevel
    ) -> tuple[list[Response], int]:
        self._check_rights()
        txn = Txn([], [*map(Operation, ranges)])
        outcome = await self._backend.requests.read(txn, None, level)
        self._check_rights()
        text, revision = wire.answer_of(self._request, outcome)
        return _found_by(text), revision

    async def next_change(self, pair: Response, after: int) -> Change | None:
        """
        Wait for the first change after a revision.

        :param pair: has the key to watch; if it is empty, any key of the queue counts.
        :return: the change, or ``None`` if it is unknown, so that the caller must read.
        :raises Refusal: if this node cannot serve a watch.
        """
        watchers = self._backend.watchers
        self._check_rights()
        watchers.check_capacity(is_shared=self._request.channel.is_multiplexed)
        watchers.check_not_cut_off()
        if after < watchers.history.revisions.complete_after:
            return None
        keys = Keys(b64decode(pair["key"])) if pair else self._keys
        span = span_of(keys.key, keys.range_end)
        return await _OneChange(watchers, self._request, span, after).found


class _OneChange(Watcher):
    """A watcher that sends nothing, and passes its first change to :attr:`found`."""

    __slots__ = ("_span", "found", "shared_bytes")

    announces_catching_up = False

    def __init__(
        self, watchers: Watchers, request: AnyRequest, span: Span, after: int
    ) -> None:
        self._span = span
        self.shared_bytes = _WAIT_BYTES if request.channel.is_multiplexed else 0
        self.found: Deferred[Change | None] = Deferred(lambda _: self.stopProducing())
        super().__init__(watchers, request, span.prefix, after)

    def connect(self) -> Output:
        channel = self.request.channel
        enable_client_keepalive(channel.transport)
        return Output(channel.site.output_budget, None)

    def write(self, data: bytes) -> None:
        """Discard the messages of an ordinary watch."""

    def size_of(self, changes: Sequence[tuple[Change, bool]], rest: int | None) -> int:
        return 0

    def encode_changes(self, changes: Sequence[tuple[Change, bool]]) -> list[bytes]:
        for change, _ in changes:
            if change[1] in self._span:
                self._finish(change)
                break
        return []

    def end(self, last_words: bytes = b"") -> None:
        self._finish(None)

    def _finish(self, change: Change | None) -> None:
        self.stopProducing()
        if not self.found.called:
            self.found.callback(change)


def _has_rights(needs: list[tuple[Keys, bool]], user: User) -> bool:
    return all(
        allows(user, keys.key, keys.range_end, is_write=is_write)
        for keys, is_write in needs
    )


def _after_write(error: CancelledError | Refusal) -> Exception:
    """Replace a 503, which would claim that nothing was written."""
    if isinstance(error, Refusal) and error.status == 503:
        return wire.etcd_refusal(504, error.message)
    return error


def _place_of(key: bytes, txn: Answer) -> Place | None:
    """Return the place that a transaction's put has taken, if it ran."""
    text, written = txn
    if not (responses := msgspec.json.decode(text).get("responses")):
        return None
    before = responses[0]["response_put"].get("prev_kv", {})
    return Place(key, int(before.get("create_revision", written)), written)


def _found_by(text: str) -> list[Response]:
    """Return the pair that each of a transaction's operations has found, or ``{}``."""
    responses = msgspec.json.decode(text).get("responses", [])
    return [each.get("response_range", {}).get("kvs", [{}])[0] for each in responses]

"""
The queue of keys behind each of etcd's locks and elections.

A client joins the queue ``NAME`` by putting ``NAME/LEASE``, with its lease's id in
hexadecimal, and the key that was created first is the holder. Go's client builds its
own locks from the same keys, so both kinds of client exclude each other.

A call that is cancelled while it waits deletes its key. That delete can be late, and by
then a retry with the same lease may hold the lock. So unlike in etcd, every call writes
the key, and it deletes the key or reports success only if its own write is the latest.
"""

from __future__ import annotations

from base64 import b64decode
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from twisted.internet.defer import CancelledError, Deferred

from hraftd.common.keepalive import enable_keepalive
from hraftd.common.parsing import ReadLevel
from hraftd.etcd.layout import name_of, span_of
from hraftd.etcd.requests import Compare, DeleteRange, Keys, Operation, Put, Range, Txn
from hraftd.gateway.pending import Pending
from hraftd.server.refusals import Refusal
from hraftd.web.etcd import wire
from hraftd.web.etcd.rights import require, writable_by
from hraftd.web.output import Output
from hraftd.web.parsing.target import check_key
from hraftd.web.watchers import Watcher

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.etcd.layout import Response, Span
    from hraftd.kv.history import Change
    from hraftd.web.any_request import AnyRequest
    from hraftd.web.etcd.backend import Backend
    from hraftd.web.etcd.keys import KeyService
    from hraftd.web.watchers import Watchers


class Holder(NamedTuple):
    """A key at the head of its queue, and the revisions on its way there."""

    key: bytes
    created: int
    written: int
    acquired: int


class Queue:
    """One request's access to a queue."""

    def __init__(self, backend: Backend, request: AnyRequest, name: bytes) -> None:
        self._backend = backend
        self._request = request
        self._keys = Keys(name + b"/", name + b"0")
        self._prefix = request.watched_prefix = name_of(self._keys.key)
        check_key(self._prefix, backend.limits)

    def _first(self, order: str = "ASCEND", **options: Any) -> Range:
        """Return a request for the first key in order of creation."""
        ends = self._keys.key, self._keys.range_end
        return Range(*ends, limit=1, sort_order=order, sort_target="CREATE", **options)

    async def head(self) -> tuple[Response, int]:
        """Return the holder's key-value pair, which may be empty, and the revision."""
        [found], revision = await self._read(self._first())
        return found, revision

    async def acquire(self, keys: KeyService, lease: int, value: bytes) -> Holder:
        """Join the queue, and wait until the key is at its head."""
        key = b"%b%x" % (self._keys.key, lease)
        operations = [
            Operation(request_put=Put(key, value, lease)),
            Operation(Range(key, keys_only=True)),
            Operation(self._first(keys_only=True)),
        ]
        text, written = await keys.execute(self._request, Txn([], operations))
        _, own, head = _found_by(text)
        created = int(own["create_revision"])
        if own == head:
            return Holder(key, created, written, written)
        try:
            latest, acquired = await self._until_first(key, created)
            if latest != written:
                again = Txn([created_at(key, created)], operations)
                text, acquired = await keys.execute(self._request, again)
                if not _found_by(text):
                    raise _expired()
        except (CancelledError, Refusal):
            self._leave(key, written)
            raise
        return Holder(key, created, written, acquired)

    async def _until_first(self, key: bytes, created: int) -> tuple[int, int]:
        """Wait for older keys to go; return the key's revision and the current one."""
        # Each waiter watches only its predecessor, so a release wakes just one of them.
        before = self._first("DESCEND", keys_only=True, max_create_revision=created - 1)
        while True:
            found, revision = await self._read(Range(key, keys_only=True), before)
            own, ahead = found
            if own.get("create_revision") != str(created):
                raise _expired()
            if not ahead:
                return int(own["mod_revision"]), revision
            await self.next_change(ahead, revision)

    def _leave(self, key: bytes, written: int) -> None:
        """Try to delete a key. If that fails, the key stays until its lease ends."""
        if not self._backend.watchers.is_stopped:
            is_ours = Compare(key, target="MOD", mod_revision=written)
            txn = Txn([is_ours], [Operation(request_delete_range=DeleteRange(key))])
            writable = writable_by(self._request.as_user)
            Pending.run(self._backend.requests.write(txn, writable))

    def _check_rights(self) -> None:
        """Check the user's current rights, which may have changed during a wait."""
        if self._backend.permissions is not None:
            self._backend.permissions.check_again(self._request)
        require(self._request.as_user, self._prefix, is_write=False)

    async def _read(self, *ranges: Range) -> tuple[list[Response], int]:
        self._check_rights()
        txn = Txn([], [*map(Operation, ranges)])
        outcome = await self._backend.requests.read(txn, None, ReadLevel.LINEARIZABLE)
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
        watchers.check_capacity()
        watchers.check_not_cut_off()
        if after < watchers.complete_after():
            return None
        keys = Keys(b64decode(pair["key"])) if pair else self._keys
        span = span_of(keys.key, keys.range_end)
        return await _OneChange(watchers, self._request, span, after).found


class _OneChange(Watcher):
    """A watcher that sends nothing, and passes its first change to :attr:`found`."""

    __slots__ = ("_span", "found")

    announces_catching_up = False

    def __init__(
        self, watchers: Watchers, request: Any, span: Span, after: int
    ) -> None:
        self._span = span
        self.found: Deferred[Change | None] = Deferred(lambda _: self.stopProducing())
        super().__init__(watchers, request, span.prefix, after)

    def connect(self) -> Output:
        channel: Any = self.request.channel
        enable_keepalive(channel.transport, idle=15, interval=15, count=3)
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


def created_at(key: bytes, revision: int) -> Compare:
    """Return the condition that a key has kept its place in the queue."""
    return Compare(key, target="CREATE", create_revision=revision)


def _found_by(text: str) -> list[Response]:
    """Return the pair that each of a transaction's operations has found, or ``{}``."""
    responses = msgspec.json.decode(text).get("responses", [])
    return [each.get("response_range", {}).get("kvs", [{}])[0] for each in responses]


def _expired() -> Refusal:
    return wire.etcd_refusal(500, "mutex: session is expired")

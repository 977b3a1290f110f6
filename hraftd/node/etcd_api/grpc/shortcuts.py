"""
Serves the most common calls without a stream, a request or a coroutine for each.

They are a ``Range`` that reads a few small, current keys or counts keys (a *lookup*),
and the writes that :meth:`~hraftd.node.etcd_api.keys.KeyService.write_at_once` accepts.
The lookups that arrive together share one wait for a fresh state. If the cluster has
etcd's users, so do the writes, and a call starts again if those users have changed by
then.

A request takes a shortcut only if it is small and arrives whole. A connection's input
is therefore cut between frames, according to the work that the frames cause rather than
their size (:mod:`.http2`).

Anything unusual, and any call that would be refused, is left untouched for
:mod:`.calls`. That also takes over a call that fails, or whose response cannot be sent
at once. ``tests/etcd_api/grpc/test_shortcuts.py`` sends the same frames to two nodes,
one of them without shortcuts, and compares their responses, metrics and audit logs.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.common.parsing import ReadLevel
from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.calls import REQUEST_OVERHEAD, Call, convert
from hraftd.node.etcd_api.grpc.deadlines import IMMINENT, TIMEOUT, timeout_of
from hraftd.node.etcd_api.grpc.status import Code, Status
from hraftd.node.etcd_api.grpc.streams import (
    PREFIX_BYTES,
    refuse_at_once,
    respond_at_once,
)
from hraftd.node.etcd_api.keys import MAX_SHORTCUT_BYTES
from hraftd.node.etcd_api.protocol import METHODS, PACKAGE
from hraftd.node.gateway.pending import Pending
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.kv.etcd.commands import Evaluated
from hraftd.node.kv.etcd.layout import name_of
from hraftd.node.kv.etcd.requests import Put, Range, Txn
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hraftd.node.etcd_api.api import EtcdAPI
    from hraftd.node.etcd_api.grpc.calls import Rest
    from hraftd.node.etcd_api.grpc.connection import GrpcConnection, Part
    from hraftd.node.etcd_api.grpc.leaders import LeaderRequirement
    from hraftd.node.etcd_api.protocol import Method
    from hraftd.node.kv.accounts import Accounts
    from hraftd.node.web.monitoring.http_metrics import HttpMetrics
    from hraftd.security.users import User

    type _Headers = dict[bytes, bytes]

_RANGE, _PUT, _TXN = (METHODS[f"KV/{name}"] for name in ("Range", "Put", "Txn"))
_METHODS = {f"{PACKAGE}KV/{it.request}".encode(): it for it in (_RANGE, _PUT, _TXN)}

#: The start of a lookup of one key: its tag (field 1), and a length of one byte.
_KEY = re.compile(rb"\x0a[\x01-\x7f]")

#: What may follow the key: nothing, or ``serializable`` (field 7).
_LEVELS = {b"": ReadLevel.LINEARIZABLE, b"\x38\x01": ReadLevel.LOCAL}

#: The longest request for a range of keys. A waiting call's memory does not include it.
_LISTING_BYTES = 512

# Looking up a member of an enumeration is slow.
_OK = int(Code.OK)

#: The memory of a call here does not include its headers. So beyond this many calls on
#: a connection, only those with small headers take the shortcut.
_FEW_CALLS = 1000
#: Headers up to this size are small.
_SMALL_HEADER_BYTES = 1024

#: Seconds between two checks of the deadlines. A timer for each call would be slow.
_EXPIRY_SECONDS = 0.05


class _Call(msgspec.Struct):
    """What is needed to answer a call, or to hand it over."""

    stream_id: int
    headers: _Headers
    method: Method
    message: bytes
    began: float
    #: The user, and the accounts of etcd's users at the time when it was identified.
    accounts: Accounts | None
    user: User | None = None
    #: The stored name that a lookup reads, or what a write awaits: first admission by
    #: the write queue, then its outcome.
    name: str = ""
    pending: Pending[Any] | None = None
    #: The request of a lookup that has a range of keys instead of a name.
    range: Range | None = None
    #: Computed at the first check, which most calls never reach.
    deadline: float | None = None
    is_admitted: bool = False


class Shortcuts:
    """The calls that take a shortcut on one connection."""

    def __init__(
        self,
        connection: GrpcConnection,
        api: EtcdAPI,
        leader: LeaderRequirement,
        traffic: HttpMetrics,
    ) -> None:
        self._connection = connection
        self._site = site = connection.channel.site
        self._api = api
        self._backend = self._api.backend
        self._queue = site.write_queue
        self._leader = leader
        self._has_lease = self._backend.requests.freshness[ReadLevel.LEASE].is_fresh
        self._tally = cache(partial(traffic.tally, b"POST"))
        #: How many calls of each method have ended, by status code.
        self._handled = {
            method.path: traffic.grpc.methods[path].handled
            for path, method in _METHODS.items()
        }
        #: The calls that await their responses.
        self.waiting: dict[int, _Call] = {}
        #: The waits for a fresh state.
        self._waits: set[Pending[None]] = set()
        self._expiry: IDelayedCall | None = None

    def take(self, parts: list[Part]) -> Iterator[Part]:
        """Begin the calls that can take a shortcut, and yield the other parts."""
        site = self._site
        needed = len(parts) * REQUEST_OVERHEAD
        has_room = site.arriving_bytes + needed <= site.max_arriving_bytes
        if not (has_room and self._leader.is_met and self._api.is_member):
            yield from parts
            return
        now = self._connection.channel.used_at = site.seconds()
        opened: dict[int, _Headers] = {}
        lookups: dict[ReadLevel, list[_Call]] = {}
        writes: list[_Call] = []
        # Any earlier change to the users must be known before a call is served.
        permissions = self._backend.access.permissions
        needs_lease = permissions is not None and permissions.users.is_replicated
        must_wait = needs_lease and not self._has_lease()
        for stream_id, part, is_last in parts:
            if isinstance(part, dict):
                if part.get(b":path") in _METHODS and not is_last:
                    opened[stream_id] = part
                    continue
            elif (headers := opened.pop(stream_id, None)) is not None:
                call = self._admit(stream_id, headers, part, now) if is_last else None
                if call is not None and call.method is not _RANGE:
                    if must_wait:
                        self._add(call)
                        writes.append(call)
                    if must_wait or self._begin_write(call):
                        continue
                elif call is not None and (level := self._begin_lookup(call)):
                    if needs_lease and level is ReadLevel.LOCAL:
                        level = ReadLevel.LEASE
                    lookups.setdefault(level, []).append(call)
                    continue
                yield stream_id, headers, False
            yield stream_id, part, is_last
        for level, calls in lookups.items():
            self._when_fresh(level, calls, self._answer_lookups)
        if writes:
            self._when_fresh(ReadLevel.LEASE, writes, self._begin_writes)
        for stream_id, headers in opened.items():
            yield stream_id, headers, False

    def _when_fresh(
        self, level: ReadLevel, calls: list[_Call], serve: Callable[[list[_Call]], None]
    ) -> None:
        """Wait for a fresh state, and then serve the calls that are still valid."""

        def proceed(failure: Failure | None) -> None:
            self._waits.discard(wait)
            accounts = self._backend.store.accounts
            is_current = self._backend.access.is_current
            valid = []
            for call in calls:
                is_valid = call.accounts is accounts and is_current(call.user)
                if failure is None and is_valid:
                    valid.append(call)
                elif self._remove(call.stream_id):
                    rest = None if failure is None else partial(_known, failure)
                    self._hand_over(call, rest)
            serve(valid)

        wait = Pending.run(self._backend.until_fresh(level))
        self._waits.add(wait)
        wait.listen(proceed)

    def _admit(
        self, stream_id: int, headers: _Headers, data: bytes, now: float
    ) -> _Call | None:
        """Return a call if it is ordinary gRPC, is complete, and has a known user."""
        if not (
            int.from_bytes(data[:PREFIX_BYTES]) == len(data) - PREFIX_BYTES
            and headers.get(b"content-type") == b"application/grpc"
            and headers.get(b":method") == b"POST"
            and not (TIMEOUT in headers and IMMINENT.match(headers[TIMEOUT]))
        ):
            return None
        if len(self.waiting) >= _FEW_CALLS and (
            sum(map(len, (*headers, *headers.values()))) > _SMALL_HEADER_BYTES
        ):
            return None
        method = _METHODS[headers[b":path"]]
        accounts = self._backend.store.accounts
        call = _Call(stream_id, headers, method, data[PREFIX_BYTES:], now, accounts)
        if (permissions := self._backend.access.permissions) is None:
            return call
        token = headers.get(b"token", headers.get(b"authorization"))
        certificate = self._connection.channel.certificate
        try:
            call.user = permissions.users.find_at_once(token, certificate)
        except LookupError:
            return None
        return None if permissions.users.insecure_too else call

    # Lookups.

    def _begin_lookup(self, call: _Call) -> ReadLevel | None:
        """If a range is a lookup that is allowed, record it and return its level."""
        message = call.message
        if (
            not _KEY.match(message)
            or (end := 2 + message[1]) > len(message)
            or (level := _LEVELS.get(message[end:])) is None
        ):
            return self._begin_listing(call)
        name = call.name = name_of(message[2:end])
        if not self._api.keys.may_read_at_once(name, call.user):
            return None
        self._add(call)
        return level

    def _begin_listing(self, call: _Call) -> ReadLevel | None:
        """Like :meth:`_begin_lookup`, for a request that has to be decoded."""
        if len(call.message) > _LISTING_BYTES:
            return None
        try:
            decoded = messages.decode_at_once(_RANGE.request, call.message, 1)
            fields = call.range = convert(decoded, Range)
        except Refusal:
            return None
        if not self._api.keys.may_list_at_once(fields, call.user):
            return None
        self._add(call)
        return ReadLevel.LOCAL if fields.serializable else ReadLevel.LINEARIZABLE

    def _answer_lookups(self, calls: list[_Call]) -> None:
        """Respond to the calls that have shared a wait, except for abandoned ones."""
        header = messages.encode_header(self._backend.header(self._backend.revision))
        for call in calls:
            if not self._remove(call.stream_id):
                continue
            fields = call.range
            found = self._read(call.name) if fields is None else self._list(fields)
            if found is None:
                # A read can simply start again.
                self._hand_over(call, None)
            else:
                self._respond(call, header + found)

    def _read(self, name: str) -> bytes | None:
        """Return a response without its header; ``None`` if it needs the long way."""
        if (record := self._backend.store.record(name)) is None:
            return b""
        is_small = len(record) <= MAX_SHORTCUT_BYTES
        return messages.encode_found(name, record) if is_small else None

    def _list(self, fields: Range) -> bytes | None:
        """Like :meth:`_read`, for a range of keys."""
        if (found := self._api.keys.list_at_once(fields)) is None:
            return None
        names, records, count = found
        has_more = len(names) < count and not fields.count_only
        keys = messages.encode_keys(names, records, keys_only=False)
        return keys + messages.encode_count(count, has_more=has_more)

    # Writes.

    def _begin_writes(self, calls: list[_Call]) -> None:
        for call in calls:
            if self._remove(call.stream_id) and not self._begin_write(call):
                self._hand_over(call, None)

    def _begin_write(self, call: _Call) -> bool:
        """Queue or submit a write; return false if it cannot take the shortcut."""
        api = self._api
        message = call.message
        if self._site.is_audited or len(message) > messages.SLICE_BYTES:
            return False
        if not (self._queue.has_room or call.is_admitted):
            self._enqueue(call)
            return True
        try:
            most = self._backend.limits.max_operations
            decoded = messages.decode_at_once(call.method.request, message, most)
            is_put = call.method is _PUT
            fields = convert(decoded, Put) if is_put else convert(decoded, Txn)
        except Refusal:
            return False
        call.pending = api.keys.write_at_once(fields, call.user)
        if call.pending is not None:
            self._add(call)
            call.pending.listen(partial(self._answer_write, call, fields))
        return call.pending is not None

    def _enqueue(self, call: _Call) -> None:
        """Let a write that has found no room wait in the write queue."""
        timeout = timeout_of(call.headers)
        channel = self._connection.channel
        wait = self._queue.admit(call, len(call.message), channel, timeout)
        assert wait is not None
        call.deadline = call.began + timeout
        call.pending = Pending.of(wait)
        self._connection.allow_reset()
        self._add(call)
        call.pending.listen(partial(self._waited, call))

    def _waited(self, call: _Call, refusal: Failure | None) -> None:
        """Submit a write that has been admitted, or else refuse it cheaply."""
        if refusal is None:
            self._begin_writes([call])
            return
        self._remove(call.stream_id)
        status = Status(Code.UNAVAILABLE, refusal.getErrorMessage())
        refuse_at_once(self._connection, call.stream_id, status)
        self._tally(call.method.path).record(503, self._site.seconds() - call.began)
        self._handled[call.method.path][status.code] += 1

    def _answer_write(
        self, call: _Call, fields: Put | Txn, outcome: Written | Failure
    ) -> None:
        self._remove(call.stream_id)
        api = self._api
        if (
            isinstance(outcome, Written)
            and isinstance(result := outcome.result, Evaluated)
            and result.status == 200
            and len(result.text) <= MAX_SHORTCUT_BYTES
        ):
            revision = result.revision or outcome.index
            header = messages.encode_header(self._backend.header(revision))
            # hraftd's own API can store metadata that is out of range.
            with suppress(ValueError):
                rest = messages.encode(call.method.response, result.text)
                self._respond(call, header + rest)
                return
        first = Pending[Written](is_done=True, outcome=outcome)
        self._hand_over(call, partial(api.keys.finish_write, fields, first))

    # Both.

    def _add(self, call: _Call) -> None:
        self.waiting[call.stream_id] = call
        self._site.arriving_bytes += REQUEST_OVERHEAD
        if self._expiry is None and TIMEOUT in call.headers:
            self._expiry = self._site.reactor.callLater(_EXPIRY_SECONDS, self._expire)

    def _expire(self) -> None:
        """Cancel the calls whose deadline has passed; :mod:`.calls` reports that."""
        self._expiry = None
        now = self._site.seconds()
        # The newest first, so that cancelling one does not start another.
        for call in reversed([*self.waiting.values()]):
            if call.deadline is None:
                call.deadline = call.began + timeout_of(call.headers)
            if call.deadline <= now and self._remove(call.stream_id):
                if call.pending is not None:
                    call.pending.cancel()
                self._hand_over(call, None)
        if self.waiting:
            self._expiry = self._site.reactor.callLater(_EXPIRY_SECONDS, self._expire)

    def _remove(self, stream_id: int) -> _Call | None:
        if (call := self.waiting.pop(stream_id, None)) is not None:
            self._site.arriving_bytes -= REQUEST_OVERHEAD
        return call

    def _respond(self, call: _Call, message: bytes) -> None:
        if respond_at_once(self._connection, call.stream_id, message):
            seconds = self._site.seconds() - call.began
            self._tally(call.method.path).record(200, seconds)
            self._handled[call.method.path][_OK] += 1
        else:
            self._hand_over(call, partial(_known, message))

    def _hand_over(self, call: _Call, rest: Rest | None) -> None:
        stream = self._connection.add_stream(call.stream_id, call.headers)
        assert isinstance(stream, Call)
        stream.take_over(
            call.message, call.began, call.user, rest, is_admitted=call.is_admitted
        )

    def abandon(self, stream_ids: Iterable[int]) -> None:
        """Drop those of the given calls that are here, since their client has left."""
        for call in filter(None, map(self._remove, stream_ids)):
            self._tally(call.method.path).record(None, 0.0)
            self._handled[call.method.path][Code.CANCELLED] += 1
            if call.pending is not None:
                call.pending.cancel()
        while self._waits and not self.waiting:
            self._waits.pop().cancel()
        if self._expiry is not None and not self.waiting:
            self._expiry.cancel()
            self._expiry = None


def _known(outcome: bytes | Failure, _: object) -> Pending[bytes]:
    """Return the rest of a call whose response or failure is already known."""
    return Pending(is_done=True, outcome=outcome)

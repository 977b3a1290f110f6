"""etcd's key-value service, and the checks of its limits and rights."""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, NamedTuple, cast

import msgspec

from hraftd.common.steps import run_in_steps
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.execution import TRY_SECONDS, level_of
from hraftd.node.etcd_api.reading import Reader
from hraftd.node.etcd_api.response_sizes import etcd_size
from hraftd.node.etcd_api.rights import (
    allows,
    require,
    require_maintenance,
)
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import Set, Transaction
from hraftd.node.kv.conditions import Absent, ChangedAt
from hraftd.node.kv.etcd.checks import (
    check_no_duplicates,
    check_part,
    longest_list,
    parts_of,
    payload_bytes,
)
from hraftd.node.kv.etcd.errors import future_revision, revision_compacted
from hraftd.node.kv.etcd.layout import COMPACTED, KEYS, name_of, span_of
from hraftd.node.kv.etcd.requests import DeleteRange, Put, Range, Txn
from hraftd.node.kv.etcd.shortcuts import MAX_PARTS, only_put
from hraftd.node.kv.etcd.view import names_in
from hraftd.node.kv.results import TransactionResult
from hraftd.node.web.parsing.target import check_key
from hraftd.node.web.responses import KeysAndRanges

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.gateway.pending import Pending
    from hraftd.node.gateway.writes.outcomes import Written
    from hraftd.node.kv.etcd import requests
    from hraftd.node.kv.etcd.requests import Compare
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext
    from hraftd.security.users import User

#: The most bytes that a shortcut reads. Its response needs no room in the budget.
MAX_SHORTCUT_BYTES = 48_000

#: The most keys that a shortcut reads, as many as another call does in its first step.
_FEW_KEYS = 300

#: How many parts of a request are checked before yielding to the reactor.
_AT_ONCE = 200

_TOO_LARGE = "etcdserver: request is too large"


class _Named(NamedTuple):
    """What a request names, for the audit log."""

    reads: KeysAndRanges
    writes: KeysAndRanges


class _Effect(msgspec.Struct):
    """The fields of a response, or of a part of one, that show what has changed."""

    deleted: str = ""
    succeeded: bool = False
    responses: tuple[dict[str, _Effect], ...] = ()


def _add_name(names: KeysAndRanges, name: str, range_end: bytes) -> None:
    if range_end:
        names.ranges.append((name, None if range_end == b"\0" else name_of(range_end)))
    else:
        names.keys.append(name)


def _add_changes(
    names: KeysAndRanges, request: requests.KeyRequest, effect: _Effect
) -> None:
    """Add the keys and ranges that a request has changed."""
    if isinstance(request, Put):
        _add_name(names, name_of(request.key), b"")
    elif isinstance(request, DeleteRange) and effect.deleted:
        _add_name(names, name_of(request.key), request.range_end)
    elif isinstance(request, Txn):
        branch = request.success if effect.succeeded else request.failure
        for operation, response in zip(branch, effect.responses, strict=True):
            _add_changes(names, operation.request, *response.values())


class KeyService:
    """Serves ``/v3/kv/...`` on one node."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend = backend
        self._small_bytes = context.gateway.tuning.small_response_bytes
        self._clock = context.clock
        self._gateway = context.gateway
        serve = partial(self._execute, Reader(backend, context.clock).answer)
        self.methods: Methods = {
            "kv/range": (Range, serve),
            "kv/put": (Put, serve),
            "kv/deleterange": (DeleteRange, serve),
            "kv/txn": (Txn, serve),
            "kv/compaction": (wire.Compaction, self._compact),
        }

    async def execute(self, request: AnyRequest, fields: requests.KeyRequest) -> Answer:
        """Execute a request for another service, and send nothing to the client."""
        return await self._execute(self._read, request, fields)

    async def _execute[T](
        self,
        read: Callable[[AnyRequest, requests.KeyRequest], Awaitable[T]],
        request: AnyRequest,
        fields: requests.KeyRequest,
    ) -> Answer | T:
        """Check a request, and then write, or pass it to ``read``."""
        named = _Named(KeysAndRanges([], []), KeysAndRanges([], []))
        try:
            if isinstance(fields, Txn):
                checking = self._check_txn(request, fields, named)
                may_write = await run_in_steps(checking, self._clock.callLater)
            else:
                may_write = self._check(request, fields, named)
            if may_write and self._is_too_large(fields):
                raise wire.etcd_refusal(400, _TOO_LARGE)
        finally:
            writes = named.writes
            request.record_target(
                writes if writes.keys or writes.ranges else named.reads
            )
        execute: Callable[..., Awaitable[Answer | T]] = self._backend.write
        if request.channel.site.is_audited:
            execute = self._write_audited
        if not may_write:
            execute = read
            request.only_reads = True
        size = etcd_size(self._backend.store, fields)
        # A large request would hold too much memory while it waited.
        if size <= self._small_bytes or len(request.body) > self._small_bytes:
            return await execute(request, fields)
        return await request.output.build(size, partial(execute, request, fields))

    async def _write_audited(
        self, request: AnyRequest, fields: requests.Put | requests.DeleteRange | Txn
    ) -> Answer:
        text, revision = await self._backend.write(request, fields)
        changed = KeysAndRanges([], [])
        _add_changes(changed, fields, msgspec.json.decode(text, type=_Effect))
        request.record_target(changed)
        return text, revision

    async def _read(self, request: AnyRequest, fields: requests.KeyRequest) -> Answer:
        return wire.answer_of(
            request, await self._backend.requests.read(fields, None, level_of(fields))
        )

    def _is_too_large(self, write: requests.KeyRequest) -> bool:
        most = self._backend.limits.max_etcd_write_bytes
        return most < inf and payload_bytes(write) > most

    def _check_txn(self, request: AnyRequest, txn: Txn, named: _Named) -> Steps[bool]:
        """Like :meth:`_check`, for all parts of a transaction."""
        may_write = False
        max_operations = self._backend.limits.max_operations
        for number, part in enumerate(parts_of(txn), 1):
            if number > max_operations:
                raise wire.etcd_refusal(400, wire.TOO_MANY_OPERATIONS)
            may_write |= self._check(request, part, named)
            if number % _AT_ONCE == 0:
                yield
        longest = self._backend.limits.max_etcd_list
        if longest < inf and longest_list(txn) > longest:
            raise wire.etcd_refusal(400, wire.TOO_MANY_OPERATIONS)
        yield from check_no_duplicates(txn, self._backend.store.tuning.etcd_step_keys)
        return may_write

    def _check(
        self,
        request: AnyRequest,
        part: Compare | Range | Put | DeleteRange,
        named: _Named,
    ) -> bool:
        """
        Check a comparison or an operation against the limits and the user's rights.

        :param named: collects the keys and ranges for the audit log.
        :return: whether it is a put or a delete.
        """
        limits = self._backend.limits
        check_part(part)
        name = name_of(part.key)
        check_key(name, limits)
        if isinstance(part, Put):
            if len(part.value) > limits.max_value_bytes:
                raise wire.etcd_refusal(400, _TOO_LARGE)
            range_end = b""
            is_write = True
            reads = part.prev_kv
        elif isinstance(part, DeleteRange):
            range_end = part.range_end
            is_write = True
            reads = part.prev_kv
        else:
            range_end = part.range_end
            is_write = False
            reads = True
        if range_end:
            check_key(name_of(range_end)[:-1], limits)
        _add_name(named.writes if is_write else named.reads, name, range_end)
        if (user := request.as_user) is not None:
            if is_write:
                require(user, part.key, range_end, is_write=True)
            if reads:
                require(user, part.key, range_end, is_write=False)
            if isinstance(part, Range) and part.revision:
                self._backend.check_revision(user, part.key, range_end, part.revision)
        return is_write

    async def _compact(self, request: AnyRequest, fields: wire.Compaction) -> Answer:
        """
        Make earlier revisions unreadable. Nodes free their memory by themselves.

        This affects every client, so it has no effect unless the user may write all
        keys. A secure cluster still reports success to any of its users.
        """
        backend = self._backend
        user = request.as_user
        require_maintenance(user)
        while True:
            await backend.until_fresh()
            stored = backend.store.stored(COMPACTED)
            if fields.revision > backend.revision:
                raise future_revision()
            if fields.revision < 0 or (stored and fields.revision <= backend.compacted):
                raise revision_compacted()
            if user is not None and not user.may_write_all(KEYS):
                break
            request.only_reads = False
            request.record_target(KeysAndRanges([COMPACTED], []))
            unchanged = (
                ChangedAt(COMPACTED, (stored[0],)) if stored else Absent(COMPACTED)
            )
            write = Transaction(
                (unchanged,), (Set(((COMPACTED, str(fields.revision)),)),)
            )
            written = await self._gateway.write(write, OnFollower.FORWARD, user=user)
            result = written.result
            if isinstance(result, TransactionResult) and result.succeeded:
                # The client's next watch on this node must see it.
                await backend.until_fresh()
                break
        return backend.respond({})

    # For shortcuts. These accept only what :meth:`execute` would serve without a wait.

    def may_read_at_once(self, name: str, user: User | None) -> bool:
        """Return whether a stored name is valid, readable, and has no large value."""
        return (
            # A character of a name takes at most two bytes.
            2 * len(name) <= self._backend.limits.max_key_bytes
            and (user is None or user.rights.covers_name(name, is_write=False))
            and len(self._backend.store.record(name) or b"") <= MAX_SHORTCUT_BYTES
        )

    def may_list_at_once(self, fields: Range, user: User | None) -> bool:
        """Return whether a range is valid, readable, and probably few small keys."""
        key = fields.key
        end = fields.range_end
        plain = Range(
            key=key,
            range_end=end,
            limit=fields.limit,
            sort_order=fields.sort_order,
            serializable=fields.serializable,
            count_only=fields.count_only,
        )
        longest = len(KEYS) + max(len(key), len(end))
        return (
            bool(key and end and fields == plain)
            and 2 * longest <= self._backend.limits.max_key_bytes
            and (user is None or allows(user, key, end, is_write=False))
            and self.list_at_once(fields, sample=1) is not None
        )

    def list_at_once(
        self, fields: Range, sample: int | None = None
    ) -> tuple[list[str], list[bytes], int] | None:
        """
        Return the names and records that a range shows, and its count.

        :param sample: fetch only this many keys, and let them stand for the others.
        :return: ``None`` unless those keys are few and small.
        """
        state = self._backend.store.etcd_state.for_reads()
        span = span_of(fields.key, fields.range_end)
        count = state.count(span)
        if fields.count_only or not count:
            return [], [], count
        shown = min(count, fields.limit) if fields.limit > 0 else count
        if shown > _FEW_KEYS:
            return None
        fetched = min(sample or shown, shown)
        names = [*names_in(state, span, fetched, fields.sort_order == "DESCEND")]
        records = cast("list[bytes]", state.get_all(names))
        size = (sum(map(len, names)) + sum(map(len, records))) * shown / fetched
        return (names, records, count) if size <= MAX_SHORTCUT_BYTES else None

    def write_at_once(
        self, fields: Put | Txn, user: User | None
    ) -> Pending[Written] | None:
        """
        Submit a write of one key, if it is certainly valid and allowed.

        :return: the first attempt. If that fails, call :meth:`finish_write`.
        """
        if (put := only_put(fields)) is None:
            return None
        name = name_of(put.key)
        limits = self._backend.limits
        is_allowed = (
            put.key
            and len(put.value) <= limits.max_value_bytes
            and not self._is_too_large(fields)
            and min(limits.max_operations, limits.max_etcd_list) >= MAX_PARTS
            and (user is None or user.rights.covers_name(name, is_write=True))
            and self.may_read_at_once(name, user)
        )
        return self._backend.requests.submit(fields, user) if is_allowed else None

    async def finish_write(
        self, fields: Put | Txn, first: Pending[Written], request: AnyRequest
    ) -> Answer:
        """Return the response to a write whose first attempt has been made."""
        assert request.complete_at is not None
        user = request.as_user
        end = request.complete_at + TRY_SECONDS
        return wire.answer_of(
            request, await self._backend.requests.complete(fields, user, end, first)
        )

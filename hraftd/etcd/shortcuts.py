"""
Evaluates the most common requests several times as fast as :func:`.commands.evaluate`.

They concern one key: a read, a put, or a put that depends on a comparison, with or
without a read if the comparison fails. Kubernetes makes nearly all its writes that way.

Each function returns exactly what the general evaluation would, or ``None`` to leave a
request to it, as it does for every error. So nodes need not agree on when they take a
shortcut. ``tests/kv/test_etcd_shortcuts.py`` compares the two.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

import msgspec

from hraftd.etcd.commands import Evaluated
from hraftd.etcd.keys import MISSING, has_filters, satisfies
from hraftd.etcd.layout import (
    CREATED,
    LEASES,
    TRACKS_ALL,
    KeyValue,
    marker_of,
    name_of,
)
from hraftd.etcd.requests import Range

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.etcd.commands import EtcdCommand
    from hraftd.etcd.layout import Response, Stored
    from hraftd.etcd.requests import Operation, Request

    _Get: TypeAlias = Callable[[str], Stored | None]
    #: A command's result, and the new value of each name that it changes, beginning
    #: with the etcd key.
    _Plan: TypeAlias = tuple[Evaluated, dict[str, str]]

#: Larger values and commands take no shortcut. This is far below every limit.
MAX_BYTES = 64 << 10

#: The result of a put, and the response to a transaction that has run one put.
_PUT = Evaluated(200, 0, "{}", ran_else=False)
_SWAPPED = (
    '{"succeeded":true,"responses":[{"response_put":{"header":{"revision":"%d"}}}]}'
)

_encode = msgspec.json.Encoder().encode


def look_up(get: _Get, request: Request) -> Evaluated | None:
    """Evaluate a range that reads one current key."""
    if type(request) is not Range or (response := _range(get, request)) is None:
        return None
    return Evaluated(200, 0, _encode(response).decode(), ran_else=False)


def plan_put(get: _Get, index: int, command: EtcdCommand) -> _Plan | None:
    """Evaluate a put, which may depend on a comparison of its key."""
    put, txn = command.put, command.txn
    if txn is not None and len(txn.compare) == len(txn.success) == 1:
        put = txn.success[0].request_put
    if put is None or put.prev_kv or put.ignore_value or put.ignore_lease:
        return None
    name = name_of(put.key)
    stored = get(name)
    before = None if stored is None else KeyValue.read(name, stored)
    result = _PUT
    if txn is not None:
        [compare] = txn.compare
        if compare.key != put.key or compare.range_end:
            return None
        if not satisfies(before, compare):
            return _plan_else(get, index, txn.failure)
        result = Evaluated(200, 0, _SWAPPED % index, ran_else=False)
    old, lease = before or MISSING, put.lease
    if old.lease and old.lease != lease:
        return None
    created = old.create_revision or index
    after = KeyValue(put.key, put.value, created, index, old.version + 1, lease)
    changes = {name: after.written()}
    if lease:
        if command.writable is not None or get(f"{LEASES}{lease}") is None:
            return None
        changes[marker_of(lease, name)] = ""
    changes[CREATED] = TRACKS_ALL
    return result, changes


def _plan_else(get: _Get, index: int, operations: list[Operation]) -> _Plan | None:
    """Evaluate the other branch of a transaction, if it is empty or reads one key."""
    response: Response = {}
    if operations:
        read = operations[0].request_range
        if read is None or len(operations) > 1 or (found := _range(get, read)) is None:
            return None
        found["header"] = {"revision": str(index - 1)}
        response["responses"] = [{"response_range": found}]
    return Evaluated(200, 0, _encode(response).decode(), ran_else=True), {}


def _range(get: _Get, fields: Range) -> Response | None:
    if fields.range_end or fields.revision or fields.count_only or has_filters(fields):
        return None
    name = name_of(fields.key)
    if (stored := get(name)) is None:
        return {}
    if len(stored[1]) > MAX_BYTES:
        return None
    found = KeyValue.read(name, stored).shown(keys_only=fields.keys_only)
    return {"kvs": [found], "count": "1"}

"""
Evaluates the most common writes several times as fast as :func:`.commands.evaluate`.

Most concern one key: a put, or a put that depends on a comparison, with or without a
read if the comparison fails. Kubernetes makes nearly all its writes that way. The
others are transactions of plain puts, as in a bulk load. A node that starts may
have to replay many of those.

The result is exactly that of the general evaluation, to which every other request and
every error is left. So nodes need not agree on when they take the shortcut. Both get
the rules of a put from :func:`.keys.after_put` and
:func:`.layout.attachments_to_store`, and ``tests/kv/test_etcd_shortcuts.py`` compares
the two.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.etcd.commands import Evaluated
from hraftd.node.kv.etcd.keys import after_put, satisfies
from hraftd.node.kv.etcd.layout import (
    KEYS,
    LEASES,
    KeyValue,
    attachments_to_store,
    metadata_in,
    name_of,
)
from hraftd.node.kv.etcd.requests import Put, Range
from hraftd.node.kv.records import INDEX_BYTES, record_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.kv.etcd.commands import EtcdCommand
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.requests import Txn
    from hraftd.node.kv.records import OrderedRecords

    type _Get = Callable[[str], bytes | None]
    #: A command's result, the new record of each name that it changes besides
    #: ``CREATED``, and the name of its etcd key.
    type _Plan = tuple[Evaluated, dict[str, bytes | None], str]

#: The most comparisons and operations in a request that :func:`only_put` accepts.
MAX_PARTS = 3

#: The response to a transaction that has succeeded, and to each of its puts.
_SUCCEEDED = '{"succeeded":true,"responses":[%s]}'
_PUT = '{"response_put":{"header":{"revision":"%d"}}}'
_SWAPPED = _SUCCEEDED % _PUT


def only_put(request: Put | Txn) -> Put | None:
    """Return a request's put, if the request has the usual form and only one key."""
    put: Put | None
    if isinstance(request, Put):
        put = request
    elif len(request.compare) == len(request.success) == 1:
        put = request.success[0].request_put
        [compare] = request.compare
        if put is None or compare.key != put.key or compare.range_end:
            return None
        reads = request.failure
        if reads and (len(reads) > 1 or reads[0].request_range != Range(put.key)):
            return None
    else:
        return None
    has_options = put.prev_kv or put.ignore_value or put.ignore_lease
    return None if has_options or put.lease < 0 else put


def plan_put(
    get: _Get, index: int, revision: int, command: EtcdCommand, max_bytes: int
) -> _Plan | None:
    """
    Evaluate a command for which :func:`only_put` finds a put.

    :param revision: the revision to report if no key changes.
    :param max_bytes: the size of the largest value that it may have to return.
    """
    txn = command.txn
    if (request := txn or command.put) is None or (put := only_put(request)) is None:
        return None
    name = name_of(put.key)
    before = None
    if (old := get(name)) is not None:
        needs_value = txn is not None and txn.compare[0].target == "VALUE"
        before = KeyValue.of(name, old) if needs_value else metadata_in(old)
    if before is not None and before.lease < 0:
        # The meaning of a negative id depends on the wire version.
        return None
    if txn is not None and not satisfies(before, txn.compare[0]):
        if txn.failure:
            is_large = old is not None and len(old) - INDEX_BYTES > max_bytes
            return None if is_large else _plan_else(old, name, revision)
        return Evaluated(200, revision, "{}", ran_else=True), {}, name
    text = "{}" if txn is None else _SWAPPED % index
    result = Evaluated(200, index, text, ran_else=False)
    if put.lease and (
        command.writable is not None or get(f"{LEASES}{put.lease}") is None
    ):
        return None
    after = after_put(put, before, index)
    changes: dict[str, bytes | None] = {name: after.record()}
    if put.lease or (before is not None and before.lease):
        for attachment, value in attachments_to_store(name, before, after).items():
            changes[attachment] = None if value is None else record_of(index, value)
    return result, changes, name


def plan_load(
    records: OrderedRecords, index: int, txn: Txn | None, max_keys: int, max_bytes: int
) -> tuple[Evaluated, list[str], list[bytes], dict[str, bytes]] | None:
    """
    Evaluate a transaction that only puts keys, without conditions or leases.

    :param max_bytes: the size of the largest value that it may replace.
    :return: its result, the names and new records of its keys, and the records that
        those replace.
    """
    if txn is None or txn.compare or not 0 < len(txn.success) <= max_keys:
        return None
    puts = [
        put
        for operation in txn.success
        if (put := operation.request_put)
        and not (put.lease or put.ignore_value or put.ignore_lease)
    ]
    names = [KEYS + put.key.decode("latin-1") for put in puts]
    if len(set(names)) < len(txn.success):
        return None
    # New keys with text differ only in that text, which ends their records.
    head = after_put(Put(), None, index).record()
    new = []
    replaced = {}
    for put, name, old in zip(puts, names, records.get_all(names), strict=True):
        before = None
        if old is not None:
            if put.prev_kv or len(old) > max_bytes:
                return None
            before = metadata_in(old)
            if before.lease:
                return None
            replaced[name] = old
        elif put.value.isascii():
            new.append(head + put.value)
            continue
        new.append(after_put(put, before, index).record())
    text = _SUCCEEDED % ",".join([_PUT % index] * len(puts))
    return Evaluated(200, index, text, ran_else=False), names, new, replaced


def _plan_else(record: bytes | None, name: str, revision: int) -> _Plan:
    """Evaluate a transaction whose comparison has failed, so that it reads its key."""
    found: Response = {}
    if record is not None:
        found = {"kvs": [KeyValue.of(name, record).shown()], "count": "1"}
    found["header"] = {"revision": str(revision)}
    text = msgspec.json.encode({"responses": [{"response_range": found}]}).decode()
    return Evaluated(200, revision, text, ran_else=True), {}, name

"""
Recognises the requests that need wire version 5.

They are those with a negative lease id, and deletes of very many keys. While 1.4.0
leads, the cluster may not require that version yet, so such a request raises it first.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.checks import parts_of
from hraftd.node.kv.etcd.requests import DeleteRange, Grant, KeepAlive, Put, Revoke, Txn
from hraftd.node.kv.etcd.view import MAX_EXAMINED_BY_WRITE, too_many_keys

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.commands import Evaluated
    from hraftd.node.kv.etcd.requests import WriteRequest

_TOO_MANY_KEYS = str(too_many_keys(MAX_EXAMINED_BY_WRITE))


def has_negative_lease(request: WriteRequest) -> bool:
    if isinstance(request, Put | Txn):
        return any(isinstance(it, Put) and it.lease < 0 for it in parts_of(request))
    return isinstance(request, Grant | KeepAlive | Revoke) and request.ID < 0


def deletes_too_many(request: WriteRequest, result: Evaluated) -> bool:
    """Return whether a request that deletes a range has exceeded the older limit."""
    return (
        result.text == _TOO_MANY_KEYS
        and isinstance(request, DeleteRange | Txn)
        and any(
            isinstance(it, DeleteRange) and it.range_end for it in parts_of(request)
        )
    )

"""
The responses of the key routes (:mod:`hraftd.node.web.routes.keys`).

Each function sets the status and the headers of a reply, and returns the body.

The ``ETag`` in the response to a ``PUT`` is just the key's index. Do not cache the
request body under that tag, because ``GET`` returns the value wrapped in JSON rather
than the raw body.
"""

from __future__ import annotations

from json.encoder import encode_basestring
from operator import itemgetter
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.records import (
    INDEX_BYTES,
    has_marks,
    index_and_value,
    index_in,
    mark_of,
    versioned,
)
from hraftd.node.kv.results import Removed, TransactionResult
from hraftd.node.web.parsing.headers import EPHEMERAL, NO_PRECONDITIONS, are_satisfied
from hraftd.node.web.parsing.operations import value_and_index
from hraftd.node.web.responses import (
    answer,
    json_answer,
    not_modified,
    raw_answer,
    refuse,
    tag,
)
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from hraftd.node.gateway.writes.outcomes import Written
    from hraftd.node.kv.records import Listing, Versioned
    from hraftd.node.web.parsing.headers import Preconditions
    from hraftd.node.web.responses import Reply

_JSON = b"application/json"
_NO_KEY = "there is no such key"


class _Item(msgspec.Struct, omit_defaults=True, gc=False):
    """A key in a listing."""

    key: str
    value: str
    index: int
    ttl: float | None = None
    ephemeral: str | None = None


def value_of(
    reply: Reply,
    key: str,
    record: bytes | None,
    ttl: float | None,
    conditions: Preconditions,
    is_raw: bool,
) -> bytes:
    """
    Respond with a key's value, if the preconditions hold.

    :param ttl: the key's remaining TTL in seconds, if it has one.
    :param is_raw: whether to send the bare value instead of JSON.
    """
    if ttl is not None:
        reply.setHeader(b"Hraftd-TTL", b"%.3f" % ttl)
    if conditions is not NO_PRECONDITIONS:
        found = None if record is None else versioned(record)
        if not are_satisfied(conditions.if_match, found):
            return precondition_failed(reply, found)
        if found is not None and not are_satisfied(conditions.if_none_match, found):
            tag(reply, found.index)
            return not_modified(reply)
    if record is None:
        return refuse(reply, ErrorCode.KEY_NOT_FOUND, _NO_KEY)
    index, value = index_and_value(record)
    tag(reply, index)
    if mark := mark_of(record):
        reply.setHeader(EPHEMERAL, mark.label.encode())
    if is_raw:
        # Otherwise a browser might run a value that looks like HTML or a script.
        reply.setHeader(b"X-Content-Type-Options", b"nosniff")
        return raw_answer(reply, 200, b"text/plain; charset=utf-8", value.encode())
    # Equivalent to json.dumps, but avoids building a dictionary and an encoder.
    body = f"{{{encode_basestring(key)}: {encode_basestring(value)}}}\n".encode()
    reply.describe(200, _JSON, len(body))
    return body


def keys_listed(
    reply: Reply,
    index: int,
    listing: Listing,
    ttls: list[float | None] | None,
    cluster: str | None,
    left_out: str | None = None,
) -> bytes:
    """
    Respond with a page of keys and the index at which it was read.

    :param ttls: each key's remaining TTL in seconds; ``None`` if no key has a TTL.
    :param cluster: the cluster's id, which the request for the next page needs.
    :param left_out: describes the keys that a partial listing does not show.
    """
    keys = [
        _Item(key, record[INDEX_BYTES:].decode(), int.from_bytes(record[:INDEX_BYTES]))
        for key, record in listing.records
    ]
    if has_marks(map(itemgetter(1), listing.records)):
        for item, (_, record) in zip(keys, listing.records, strict=True):
            if mark := mark_of(record):
                item.index = index_in(record)
                item.ephemeral = mark.label
    if ttls is not None:
        for item, ttl in zip(keys, ttls, strict=True):
            item.ttl = ttl
    page = {"index": index, "keys": keys, "more": listing.more}
    if left_out:
        page["left_out"] = left_out
    return answer(reply, 200, page | {"cluster": cluster} if listing.more else page)


def keys_written(reply: Reply, outcome: Written) -> bytes:
    """Respond to a write that set keys."""
    body = b'{"index": %d}\n' % outcome.index
    reply.describe(200, _JSON, len(body))
    return body


def key_written(reply: Reply, outcome: Written) -> bytes:
    """Respond to a write that set one key, with its new index as the ETag."""
    tag(reply, outcome.index)
    return keys_written(reply, outcome)


def key_deleted(reply: Reply, outcome: Written) -> bytes:
    """Respond to a delete, reporting whether the key existed."""
    existed = outcome.result
    if isinstance(existed, TransactionResult):
        [existed] = existed.results
    word = b"true" if existed else b"false"
    body = b'{"index": %d, "deleted": %b}\n' % (outcome.index, word)
    return json_answer(reply, 200, body)


def prefix_deleted(reply: Reply, outcome: Written) -> bytes:
    """Respond to a prefix delete, reporting how many keys were removed."""
    assert isinstance(outcome.result, Removed)
    return answer(reply, 200, {"index": outcome.index, "deleted": outcome.result.keys})


def ttl_changed(reply: Reply, outcome: Written) -> bytes:
    """Respond to a TTL change, with a 404 if the key does not exist."""
    assert isinstance(outcome.result, TransactionResult)
    [exists] = outcome.result.results
    return (
        keys_written(reply, outcome)
        if exists
        else refuse(reply, ErrorCode.KEY_NOT_FOUND, _NO_KEY)
    )


def precondition_failed(reply: Reply, found: Versioned | None) -> bytes:
    """Respond to a failed precondition with the key's current value."""
    if found is not None:
        # A backup negates the index of a value that it withholds.
        tag(reply, abs(found.index))
    return refuse(
        reply,
        ErrorCode.PRECONDITION_FAILED,
        "precondition failed",
        **value_and_index(found),
    )

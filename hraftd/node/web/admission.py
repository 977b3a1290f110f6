"""
Classifies HTTP requests for admission control (:mod:`hraftd.common.overload`).

*Bulk* requests wait behind others of their kind, and a flood of them is refused.
*Renewals* go ahead of everything else. A renewal carries its key's value, so size alone
does not tell them apart, and parsing a body is the very cost that has to be put off.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.commands import Expire, Set, Transaction
from hraftd.node.kv.conditions import HasValue
from hraftd.node.web.connections.channel import BUFFER_BYTES, Flow

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Write
    from hraftd.node.web.fast_path.request import LightRequest

#: A body of up to this many bytes names too few keys to be slow.
MAX_CHEAP_BYTES = 2048

#: A renewal has fewer strings than this, counting the names of its fields.
_MAX_RENEWAL_STRINGS = 32


def is_bulk_body(body: bytes) -> bool:
    """Return whether a body is large, and cannot be a renewal."""
    return len(body) > MAX_CHEAP_BYTES and not _may_be_renewal(body)


def _may_be_renewal(body: bytes) -> bool:
    """Return whether a body has a condition, a TTL and few keys, without parsing it."""
    return (
        b'"if"' in body
        and b'"ttl"' in body
        and body.count(b'"') - body.count(b'\\"') < 2 * _MAX_RENEWAL_STRINGS
    )


def is_renewal(write: Write) -> bool:
    """Return whether a write only restarts one key's TTL, as a lock's holder does."""
    if not isinstance(write, Transaction):
        return False
    match write.then:
        case [Expire()]:
            return True
        case [Set([(key, value)], ttl)]:
            return ttl is not None and HasValue(key, value) in write.conditions
    return False


def names_many_keys(request: LightRequest) -> bool:
    """
    Return whether a complete request may take milliseconds, as a listing does.

    It then counts as slow work, so that a flood of such requests cannot keep a leader
    from sending heartbeats.
    """
    body = request.body
    return not request.route.has_parameter and (not body or is_bulk_body(body))


def is_shed(request: LightRequest) -> bool:
    """Decide whether to refuse a request in a flood. Its body may be incomplete."""
    site = request.channel.site
    length = request.head.length
    backlog = 0
    if length > site.max_body_bytes:
        # It gets a more useful error.
        return False
    if length > BUFFER_BYTES or (length > MAX_CHEAP_BYTES and request.method == b"PUT"):
        backlog = site.write_queue.count_similar(length)
    elif len(request.body) == length and names_many_keys(request):
        backlog = site.time_slicer.count(Flow.MANY_KEYS)
        if length:
            backlog += site.write_queue.count_similar(length)
    return site.load_shedder.refuses(backlog)

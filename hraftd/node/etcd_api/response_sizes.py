"""Estimates the size of etcd's responses, to reserve room in the output budget."""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice
from typing import TYPE_CHECKING, Any

from hraftd.node.kv.etcd.checks import parts_of
from hraftd.node.kv.etcd.layout import name_of, span_of
from hraftd.node.kv.etcd.requests import Compare, Put, Range
from hraftd.node.kv.etcd.view import MAX_RESPONSE_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.kv.etcd.requests import KeyRequest
    from hraftd.node.kv.store import KeyValueStore


def etcd_size(store: KeyValueStore, request: KeyRequest) -> int:
    """Estimate the size of the values that an etcd request returns, in base64."""
    # The most common requests need at most one lookup.
    if isinstance(request, Put) and not request.prev_kv:
        return 0
    if isinstance(request, Range) and not request.range_end and request.revision <= 0:
        return len(store.record(name_of(request.key)) or b"") * 4 // 3
    step = store.tuning.etcd_step_keys
    sizes = list(islice(_etcd_sizes(store, request), step))
    # Looking at more keys would delay other requests, so assume the worst.
    size = sum(sizes) if len(sizes) < step else MAX_RESPONSE_BYTES
    return min(size, MAX_RESPONSE_BYTES) * 4 // 3


def _etcd_sizes(store: KeyValueStore, request: KeyRequest) -> Iterator[int]:
    part: Any
    for part in parts_of(request):
        is_range = isinstance(part, Range)
        if isinstance(part, Compare) or not (is_range or part.prev_kv):
            continue
        if is_range and part.count_only:
            # The response has no keys.
            continue
        if is_range and part.revision > 0:
            # The current values say nothing about the earlier ones.
            yield MAX_RESPONSE_BYTES
            continue
        span = span_of(part.key, b"" if isinstance(part, Put) else part.range_end)
        yield len(store.record(span.first) or b"")
        if isinstance(part, Put) or not part.range_end:
            continue
        step = store.tuning.etcd_step_keys
        limit = part.limit if is_range and part.limit > 0 else step
        has_values = not (is_range and part.keys_only)
        state = store.etcd_state
        names = [*islice(state.names(span.prefix, span.first), min(limit, step))]
        del names[bisect_left(names, span.stop) :]
        yield from map(len, filter(None, state.get_all(names)) if has_values else names)

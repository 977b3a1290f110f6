"""
etcd leases, stored as keys with a TTL.

When a lease expires, the etcd keys attached to it are deleted.

*Time without a leader does not count against a lease*, because clients cannot renew
leases then. While any leases exist, the leader writes the time to the log four times a
second. A larger jump of the cluster's clock therefore means an outage, and only half a
second of the jump counts. The rest is added to a running total in ``etcd/paused``. Each
lease records the value of that total when its deadline is set. When the deadline
arrives, the lease is first extended by the amount that the total has grown since.
Handling an outage thus costs the same for any number of leases, and a change of leader
does not renew any of them.

*Restoring a backup does not affect leases.* A lease means that its client is alive now,
and a backup says nothing about that. So the backup's leases and their keys are dropped,
and the cluster's current leases are kept.
"""

from __future__ import annotations

import re
from itertools import islice
from math import inf
from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.errors import EtcdError, lease_not_found, permission_denied
from hraftd.node.kv.etcd.layout import (
    KEYS,
    LAST_CHARACTER,
    LEASED,
    LEASES,
    PAUSED,
    Span,
    attached_names,
    is_lease_name,
    key_of,
    omit_defaults,
    parse_numbers,
    split_attachment,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.requests import Grant, KeepAlive, Revoke, Sweep, TimeToLive
    from hraftd.node.kv.etcd.view import BulkState, Changes, State, Steps, View

#: The name prefixes that a user may read or write; ``None`` for all names. Since wire
#: version 6, an item may also be a range, as :func:`encode_range` writes it.
type Prefixes = tuple[str, ...] | None

#: Seconds between clock entries while leases exist, and the maximum number of
#: milliseconds that one step of the clock counts against leases.
TIMESTAMP_SECONDS = 0.25
MAX_STEP = 500

#: The cost of seeking to an attachment, in units of examined keys.
_SEEK_WORK = 10

#: Roughly how many bytes a watch's event has besides its key and value.
_EVENT_BYTES = 50

_ID = re.compile(r"-?[1-9][0-9]{0,18}")


# Time.


def has_leases(state: State) -> bool:
    return next(state.names(LEASES, LEASES), None) is not None


def pause_until(state: State, now: int) -> Changes:
    """
    Return the changes that record an outage, if there was one before ``now``.

    The length of the outage is added to the total in ``etcd/paused``.
    """
    outage = now - state.clock - MAX_STEP
    if outage <= 0 or not has_leases(state):
        return {}
    paused, _ = parse_numbers(state.get(PAUSED))
    return {PAUSED: (str(paused + outage), None)}


def _deadline(view: View, name: str) -> int:
    """Return when a lease expires in cluster time, barring another outage."""
    paused, _ = parse_numbers(view.get(PAUSED))
    _, paused_before = parse_numbers(view.get(name))
    return (view.state.deadline(name) or 0) + max(paused - paused_before, 0)


def lease_value(seconds: int, paused: int) -> str:
    """Return what is stored for a lease, given its TTL and the total of all outages."""
    return f"{seconds} {paused}" if paused else str(seconds)


def _set_lease(view: View, name: str, seconds: int, milliseconds: int) -> None:
    """Store a lease that was granted for ``seconds`` and has ``milliseconds`` left."""
    paused, _ = parse_numbers(view.get(PAUSED))
    view.changes[name] = lease_value(seconds, paused), max(milliseconds, 1)


def expire(view: View, due: Sequence[str], now: int) -> Steps[None]:
    """Remove the expired keys, and the keys attached to any expired leases."""
    for name in due:
        view.count(1)
        if not name.startswith(LEASES):
            view.changes[name] = None
        elif (left := _deadline(view, name) - now) > 0:
            _set_lease(view, name, parse_numbers(view.get(name))[0], left)
        else:
            view.changes[name] = None
            yield from _delete_keys(view, name.removeprefix(LEASES))
        if view.should_yield():
            yield


def expired_ids(state: State, due: Sequence[str], now: int) -> Iterator[int]:
    """
    Yield the ids of the leases that a clock entry would end.

    :param due: the names of leases whose deadline has passed, barring an outage.
    """
    paused, _ = parse_numbers(state.get(PAUSED))
    paused += max(now - state.clock - MAX_STEP, 0)
    for name in due:
        _, paused_before = parse_numbers(state.get(name))
        deadline = (state.deadline(name) or 0) + max(paused - paused_before, 0)
        lease = name.removeprefix(LEASES)
        # hraftd's own API can store a lease under any name.
        if deadline <= now and _ID.fullmatch(lease) and abs(int(lease)) < 2**63:
            yield int(lease)


def events_exceed(state: State, leases: Iterable[int], max_bytes: int) -> bool:
    """Return whether the deletions of these leases' keys exceed a size together."""
    for lease in leases:
        prefix = _attachments(str(lease)).prefix
        for attachment in state.names(prefix, prefix):
            _, key = split_attachment(attachment)
            _, value = state.get(key) or (0, b"")
            # An event has the key twice, if it includes the previous value.
            max_bytes -= 2 * len(key) + len(value) + _EVENT_BYTES
            if max_bytes < 0:
                return True
    return False


def first_leases(
    state: BulkState, leases: Iterable[int], max_keys: int
) -> Iterator[int]:
    """Yield leases until they have at least ``max_keys`` keys together."""
    for lease in leases:
        yield lease
        max_keys -= state.count(_attachments(str(lease)))
        if max_keys <= 0:
            return


# The keys of a lease.


def _attachments(lease: str) -> Span:
    return Span(f"{LEASED}{lease}/", f"{LEASED}{lease}/")


def _delete_keys(view: View, lease: str) -> Steps[None]:
    # A lease must be able to expire however many keys it has.
    view.limit = inf
    attachments = yield from view.names(_attachments(lease))
    for start in range(0, len(attachments), view.step):
        run = attachments[start : start + view.step]
        names = attached_names(run)
        found = view.leases_of(names)
        attached = {each for each in set(found) - {None} if str(each) == lease}
        for attachment, name, its_lease in zip(run, names, found, strict=True):
            if its_lease in attached:
                view.changes[name] = None
            view.changes[attachment] = None
        if attached:
            view.has_changed_keys = True
        if view.should_yield():
            yield


def all_keys_permitted(view: View, lease: str, prefixes: Prefixes) -> bool:
    """Return whether every key attached to a lease starts with one of ``prefixes``."""
    if prefixes is None:
        return True
    start = first = _attachments(lease).prefix
    while (attachment := next(view.state.names(start, first), None)) is not None:
        view.count(_SEEK_WORK)
        _, name = split_attachment(attachment)
        end = next(filter(None, (_end_of(each, name) for each in prefixes)), None)
        if end is None:
            return False
        # Skip all other keys with that prefix.
        first = max(start + end[len(KEYS) :], attachment + "\0")
    return True


def encode_range(first: str, end: str) -> str:
    """Return the item of :data:`Prefixes` for a range of names."""
    return f"{first}{LAST_CHARACTER}{end}"


def _end_of(item: str, name: str) -> str | None:
    """Return the end of a prefix or range, or ``None`` if ``name`` is outside it."""
    if name.startswith(item):
        return item + LAST_CHARACTER
    first, _, end = item.partition(LAST_CHARACTER)
    return end if first <= name < end else None


def check_attached(view: View, lease: str, prefixes: Prefixes) -> None:
    """Raise ``EtcdError`` if any of a lease's keys matches none of ``prefixes``."""
    if not all_keys_permitted(view, lease, prefixes):
        raise permission_denied()


def leases_with_keys(state: State, after: str) -> Iterator[str]:
    """Yield the id of each lease that has attached keys, starting after ``after``."""
    first = f"{LEASED}{after}0" if after else LEASED
    while (attachment := next(state.names(LEASED, first), None)) is not None:
        lease, _ = split_attachment(attachment)
        yield lease
        # "0" sorts directly after "/".
        first = f"{LEASED}{lease}0"


def leased_names(state: State, count: int) -> Iterator[list[str]]:
    """
    Yield the stored names of everything that belongs to leases, ``count`` at a time.

    This covers ``etcd/paused``, the leases, their attachment keys and the attached
    keys.
    """
    yield [PAUSED]
    for prefix in LEASES, LEASED:
        names = state.names(prefix, prefix)
        while run := [*islice(names, count)]:
            if prefix == LEASED:
                # Stale attachments may name a key twice.
                yield [*dict.fromkeys(attached_names(run))]
            yield run


# Requests.


def grant(view: View, request: Grant) -> Steps[Response]:
    """Create a lease; raise ``EtcdError`` if its id is already in use."""
    name = f"{LEASES}{request.ID}"
    if view.get(name) is not None:
        raise EtcdError(412, "lease already exists")
    # An earlier lease with this id may have left keys behind.
    yield from _delete_keys(view, str(request.ID))
    _set_lease(view, name, request.TTL, request.TTL * 1000)
    return omit_defaults(ID=request.ID, TTL=request.TTL)


def keep_alive(view: View, request: KeepAlive, writable: Prefixes) -> Response:
    """Renew a lease. If it no longer exists, the response has no TTL."""
    name = f"{LEASES}{request.ID}"
    seconds, _ = parse_numbers(view.get(name))
    if seconds:
        check_attached(view, str(request.ID), writable)
        _set_lease(view, name, seconds, seconds * 1000)
    return omit_defaults(ID=request.ID, TTL=seconds)


def revoke(view: View, request: Revoke, writable: Prefixes) -> Steps[Response]:
    """
    Delete a lease and its keys.

    :raises EtcdError: if the lease does not exist, or the user may not write its keys.
    """
    name = f"{LEASES}{request.ID}"
    if view.get(name) is None:
        raise lease_not_found()
    check_attached(view, str(request.ID), writable)
    view.changes[name] = None
    yield from _delete_keys(view, str(request.ID))
    return {}


def sweep(view: View, request: Sweep) -> Steps[Response]:
    """Delete the keys left behind by a lease, if it no longer exists."""
    if view.get(LEASES + request.lease) is None:
        yield from _delete_keys(view, request.lease)
    return {}


def time_to_live(
    view: View, request: TimeToLive, readable: Prefixes
) -> Steps[Response]:
    """Report a lease's remaining TTL, which is -1 if it does not exist."""
    name = f"{LEASES}{request.ID}"
    seconds, _ = parse_numbers(view.get(name))
    if not seconds:
        return omit_defaults(ID=request.ID, TTL=-1)
    keys = []
    if request.keys:
        check_attached(view, str(request.ID), readable)
        for attachment in (yield from view.names(_attachments(str(request.ID)))):
            keys.append(key_of(split_attachment(attachment)[1]))
            view.count_bytes(len(keys[-1]))
            view.count(1)
            if view.should_yield():
                yield
    left = max(_deadline(view, name) - view.state.clock, 0) // 1000
    return omit_defaults(ID=request.ID, TTL=left, grantedTTL=seconds, keys=keys)


def list_leases(view: View, readable: Prefixes) -> Steps[Response]:
    """List the leases whose keys a user may read."""
    found = []
    for name in (yield from view.names(Span(LEASES, LEASES))):
        lease = name.removeprefix(LEASES)
        if is_lease_name(name) and all_keys_permitted(view, lease, readable):
            found.append({"ID": lease})
            view.count_bytes(len(lease))
        view.count(1)
        if view.should_yield():
            yield
    return omit_defaults(leases=found)

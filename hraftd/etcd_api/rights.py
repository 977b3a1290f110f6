"""
Applies a user's rights to etcd's requests.

A user of a secure cluster has prefixes of stored names, one of which must cover all of
a request's range. One of etcd's users has ranges instead, and may always have leases.
A user of ``None`` may do everything.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

from hraftd.etcd_api import wire
from hraftd.kv.etcd.layout import (
    KEYS,
    LAST_CHARACTER,
    LEASES,
    bounds_of,
    shared_prefix,
)
from hraftd.kv.etcd.leases import encode_range

if TYPE_CHECKING:
    from hraftd.kv.etcd.leases import Prefixes
    from hraftd.security.key_ranges import KeyRanges
    from hraftd.security.users import User
    from hraftd.server.requests.refusals import Refusal


def readable_by(user: User | None) -> Prefixes:
    """Return which of etcd's keys a user may read, as the state machine needs it."""
    if user is None:
        return None
    rights = user.role_rights
    return _narrowed(user.read) if rights is None else _encoded(rights.readable)


def writable_by(user: User | None) -> Prefixes:
    """Like :func:`readable_by`, for the keys that a user may write."""
    if user is None:
        return None
    rights = user.role_rights
    return _narrowed(user.write) if rights is None else _encoded(rights.writable)


def _narrowed(prefixes: tuple[str, ...]) -> Prefixes:
    if KEYS.startswith(prefixes):
        return None
    return tuple(prefix for prefix in prefixes if prefix.startswith(KEYS))


@lru_cache(64)
def _encoded(keys: KeyRanges) -> Prefixes:
    if keys.covers(KEYS, KEYS + LAST_CHARACTER):
        return None
    return tuple(encode_range(*each) for each in keys.ranges)


def allows_name(user: User, name: str, *, is_write: bool) -> bool:
    """Return whether a user may read (or write) the etcd key with a stored name."""
    if (rights := user.role_rights) is None:
        return user.may_write(name) if is_write else user.may_read(name)
    return (rights.writable if is_write else rights.readable).covers(name, name + "\0")


def allows(user: User, key: bytes, range_end: bytes, *, is_write: bool) -> bool:
    """Return whether a user may read (or write) every key that a request names."""
    if (rights := user.role_rights) is None:
        return allows_name(user, shared_prefix(key, range_end), is_write=is_write)
    keys = rights.writable if is_write else rights.readable
    return keys.covers(*bounds_of(key, range_end))


def require(user: User | None, key: bytes, range_end: bytes, *, is_write: bool) -> None:
    """Raise ``Refusal`` unless :func:`allows` is true."""
    if user is not None and not allows(user, key, range_end, is_write=is_write):
        raise _denied(user)


def require_leases(user: User | None, *, is_write: bool) -> None:
    """Check that a user may inspect (or manage) leases, whatever their keys."""
    if user is None or user.role_rights is not None:
        return
    if not allows_name(user, LEASES, is_write=is_write):
        raise _denied(user)


def require_everything(user: User | None) -> None:
    """Check that a user may read all that the cluster stores, as for a backup."""
    if user is not None and not user.may_read(""):
        raise _denied(user)


def require_admin(user: User | None) -> None:
    """Check that a user may change the members, the leader and the users."""
    if user is not None and not user.is_admin:
        raise _denied(user)


def require_root(user: User | None) -> None:
    """Like :func:`require_admin`, but a secure cluster's users all pass."""
    if user is not None and user.role_rights is not None:
        require_admin(user)


def _denied(user: User) -> Refusal:
    status = 403 if user.is_known else 401
    return wire.etcd_refusal(status, "etcdserver: permission denied")

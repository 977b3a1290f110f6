"""Applies a user's rights to etcd's requests. A user of ``None`` may do everything."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.etcd_api import wire
from hraftd.node.kv.etcd.layout import bounds_of, name_of, shared_prefix
from hraftd.security.key_ranges import KeyRange

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.leases import Prefixes
    from hraftd.security.users import User
    from hraftd.server.requests.refusals import Refusal


def readable_by(user: User | None) -> Prefixes:
    """Return which of etcd's keys a user may read, as the state machine needs it."""
    return None if user is None else user.rights.scope(is_write=False)


def writable_by(user: User | None) -> Prefixes:
    """Like :func:`readable_by`, for the keys that a user may write."""
    return None if user is None else user.rights.scope(is_write=True)


def allows(user: User, key: bytes, range_end: bytes, *, is_write: bool) -> bool:
    """Return whether a user may read (or write) every key that a request names."""
    if not range_end:
        return user.rights.covers_name(name_of(key), is_write=is_write)
    keys = KeyRange(*bounds_of(key, range_end))
    prefix = shared_prefix(key, range_end)
    return user.rights.covers_range(keys, prefix, is_write=is_write)


def require(user: User | None, key: bytes, range_end: bytes, *, is_write: bool) -> None:
    """Raise ``Refusal`` unless :func:`allows` is true."""
    if user is not None and not allows(user, key, range_end, is_write=is_write):
        raise _denied(user)


def require_leases(user: User | None, *, is_write: bool) -> None:
    """Check that a user may inspect (or manage) leases, whatever their keys."""
    if user is not None and not user.rights.covers_leases(is_write=is_write):
        raise _denied(user)


def require_everything(user: User | None) -> None:
    """Check that a user may read all that the cluster stores, as for a backup."""
    if user is not None and not user.may_read_all(""):
        raise _denied(user)


def require_admin(user: User | None) -> None:
    """Check that a user may change the members, the leader and the users."""
    if user is not None and not user.is_admin:
        raise _denied(user)


def require_maintenance(user: User | None) -> None:
    """Check that a user may make the maintenance calls that etcd reserves for root."""
    if user is not None and not user.rights.may_maintain:
        raise _denied(user)


def _denied(user: User) -> Refusal:
    status = 403 if user.is_known else 401
    return wire.etcd_refusal(status, "etcdserver: permission denied")

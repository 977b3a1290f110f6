"""Applies a user's rights, which name stored keys, to etcd's requests."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.etcd_api import wire
from hraftd.kv.etcd.layout import KEYS

if TYPE_CHECKING:
    from hraftd.kv.etcd.leases import Prefixes
    from hraftd.security.users import User
    from hraftd.server.requests.refusals import Refusal


def narrowed(prefixes: Prefixes) -> Prefixes:
    """
    Narrow a user's allowed prefixes to those that apply to etcd's keys.

    :return: ``None`` if the user may access all of etcd's keys.
    """
    if prefixes is None or KEYS.startswith(prefixes):
        return None
    return tuple(prefix for prefix in prefixes if prefix.startswith(KEYS))


def writable_by(user: User | None) -> Prefixes:
    """Return the prefixes of etcd's keys that a user may write."""
    return narrowed(user.write) if user else None


def require(user: User | None, prefix: str, *, is_write: bool) -> None:
    """Check that a user may read (or write) every hraftd key under ``prefix``."""
    if user is None or (user.may_write if is_write else user.may_read)(prefix):
        return
    raise _denied(user)


def require_admin(user: User | None) -> None:
    """Check that a user may change the members and the leader."""
    if user is not None and not user.is_admin:
        raise _denied(user)


def _denied(user: User) -> Refusal:
    status = 403 if user.is_known else 401
    return wire.etcd_refusal(status, "etcdserver: permission denied")

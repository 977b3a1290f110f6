"""Converts the users and roles to and from the buckets of etcd's database."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.etcd_api.protobuf import CLASSES, PARSE_ERRORS
from hraftd.node.etcd_api.snapshots.schema import Damaged
from hraftd.node.kv.accounts import ACCESS_TYPES, Account, Accounts, RangeGrant

if TYPE_CHECKING:
    from hraftd.node.etcd_api.snapshots.bbolt import Item, Reader

#: The keys in etcd's bucket for the state of authentication.
_ENABLED = b"authEnabled"
_REVISION = b"authRevision"
_ACCESS_TYPES = dict(enumerate(ACCESS_TYPES))

#: No cluster has changed its users this often.
_MAX_REVISION = 2**53


def buckets_of(accounts: Accounts | None) -> dict[bytes, list[Item]]:
    """Return the three buckets. They lack the key of the tokens."""
    if accounts is None:
        return {b"auth": [], b"authRoles": [], b"authUsers": []}
    users = []
    roles = []
    for name, account in accounts.users.items():
        user = CLASSES["StoredUser"](name=name, roles=account.roles)
        user.password = (account.password_hash or "").encode()
        user.options.no_password = account.password_hash is None
        users.append((name.encode(), user.SerializeToString()))
    for name, permissions in accounts.roles.items():
        role = CLASSES["StoredRole"](name=name)
        for it in permissions:
            role.perm.add(permType=it.access, key=it.key, range_end=it.range_end)
        roles.append((name.encode(), role.SerializeToString()))
    state = [
        (_ENABLED, bytes([accounts.is_enabled])),
        (_REVISION, accounts.revision.to_bytes(8)),
    ]
    return {b"auth": state, b"authRoles": sorted(roles), b"authUsers": sorted(users)}


def accounts_in(database: Reader) -> Accounts | None:
    """Return a database's accounts, if it has any; may raise :exc:`Damaged`."""
    state = dict(database.descending(b"auth"))
    revision = int.from_bytes(state.get(_REVISION, b""))
    # Every member starts from this state, so none can be unaware of it.
    accounts = Accounts(
        revision=min(max(revision, 1), _MAX_REVISION),
        is_enabled=state.get(_ENABLED) == b"\1",
        is_announced=True,
    )
    try:
        for _, value in database.descending(b"authUsers"):
            user = CLASSES["StoredUser"].FromString(value)
            password_hash = None if user.options.no_password else user.password.decode()
            accounts.users[user.name] = Account(password_hash, sorted(user.roles))
        for _, value in database.descending(b"authRoles"):
            role = CLASSES["StoredRole"].FromString(value)
            accounts.roles[role.name] = [
                RangeGrant(it.key, it.range_end, _ACCESS_TYPES[it.permType])
                for it in role.perm
            ]
    except (*PARSE_ERRORS, KeyError):
        raise Damaged("a user or a role is invalid") from None
    return accounts if accounts.is_enabled or accounts.users or accounts.roles else None

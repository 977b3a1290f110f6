"""
etcd's users and roles, which the store keeps beside its keys.

They are not a key, so no write, prefix delete, listing or watch can touch them. Only
:class:`~hraftd.node.kv.commands.SetAccounts` replaces them, and nothing removes them. A
restore never enables or disables authentication (:func:`after_restore`).

The classes are stored as MessagePack, in the log and in snapshots. That is format 1 of
the accounts, so no field may ever change its name or meaning. Treat the store's
instance as immutable, and edit a :meth:`~Accounts.successor`.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from hraftd.common.encoding.entries import CodecError

#: The user that must exist, and the role that may do everything.
ROOT = "root"

#: The limits on the number of users, of roles, and on the encoding of them all. Every
#: change puts that whole encoding into the log.
MAX_USERS = MAX_ROLES = 1000
MAX_BYTES = 512 << 10

AccessType = Literal["READ", "WRITE", "READWRITE"]
ACCESS_TYPES: tuple[AccessType, ...] = "READ", "WRITE", "READWRITE"


class RangeGrant(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A role's access to one key, or to a range as in etcd's requests."""

    key: bytes
    range_end: bytes
    access: AccessType


class Account(msgspec.Struct):
    """A user."""

    #: A bcrypt hash; ``None`` if only a certificate can identify the user.
    password_hash: str | None
    roles: list[str] = []

    def __repr__(self) -> str:
        return f"<account with the roles {self.roles}>"


class Accounts(msgspec.Struct, forbid_unknown_fields=True):
    """All users and roles of a cluster."""

    #: Rises by one with each change. As in etcd, a cluster without users is at 1.
    revision: Annotated[int, msgspec.Meta(ge=1, le=2**62)] = 1
    is_enabled: bool = False
    #: Whether every member is known to have stored that there are accounts; see
    #: :mod:`hraftd.node.gateway.etcd.accounts_monitor`.
    is_announced: bool = False
    #: The key of the tokens' HMAC; empty in a backup, and until a login needs it.
    token_key: bytes = b""
    users: dict[str, Account] = {}
    roles: dict[str, list[RangeGrant]] = {}

    def __repr__(self) -> str:
        return f"<accounts at revision {self.revision}>"

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> Accounts:
        """Return the accounts in a snapshot's item, or raise ``CodecError``."""
        try:
            return msgspec.msgpack.decode(data, type=cls)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CodecError("the users and roles are malformed") from error

    def successor(self) -> Accounts:
        """Return a copy that has the next revision, and may be edited."""
        copy = Accounts.decode(self.encode())
        copy.revision += 1
        return copy

    @property
    def root_passwords(self) -> dict[str, str | None]:
        """The hash of each user who has the root role."""
        users = self.users.items()
        return {name: it.password_hash for name, it in users if ROOT in it.roles}

    @property
    def exceeded_limit(self) -> str | None:
        """A sentence that names a limit which these accounts exceed, if any."""
        if len(self.users) > MAX_USERS or len(self.roles) > MAX_ROLES:
            return f"there may be at most {MAX_USERS} users and {MAX_ROLES} roles"
        if len(msgspec.msgpack.encode([self.users, self.roles])) > MAX_BYTES:
            return f"the users and roles may take at most {MAX_BYTES >> 10} KiB"
        return None


def after_restore(current: Accounts | None, backup: Accounts | None) -> Accounts | None:
    """Return the backup's accounts if both are enabled, and else the current ones."""
    if not (current and backup and current.is_enabled and backup.is_enabled):
        return current
    # Any key for tokens in the backup is not restored, since it may have leaked.
    restored = current.successor()
    restored.users = backup.users
    restored.roles = backup.roles
    # This is part of applying an entry, so every version must do the same.
    if not current.root_passwords.items() <= restored.root_passwords.items():
        restored.token_key = b""
    return restored

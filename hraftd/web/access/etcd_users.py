"""
etcd's users and roles, as a :class:`.permissions.UserSource`.

A token is of the same kind as a secure cluster's (:mod:`hraftd.security.tokens`). It
stands for a user's name and password hash, and its key is in the accounts. So every
node accepts it, until the password is set again, the user is deleted, authentication is
disabled, or the key is replaced (:meth:`.Accounts.end_tokens_if_root_changed`).

A password is slow to verify. :meth:`EtcdUsers.verify` does that in a thread and
remembers the result, after which :meth:`EtcdUsers.find` knows the password.
"""

from __future__ import annotations

import hmac
from base64 import b64decode, b64encode
from collections import OrderedDict
from contextlib import suppress
from functools import cached_property, lru_cache
from secrets import token_bytes
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve

from hraftd.kv.accounts import ROOT, Accounts
from hraftd.kv.etcd.layout import KEYS, LAST_CHARACTER, bounds_of
from hraftd.security import passwords
from hraftd.security.key_ranges import KeyRange, KeyRanges, RoleRights
from hraftd.security.tokens import token_for
from hraftd.security.users import ANYONE, User

if TYPE_CHECKING:
    from hraftd.kv.accounts import Permission
    from hraftd.kv.store import KeyValueStore
    from hraftd.web.access.hashing_queue import HashingQueue

#: The scheme of :attr:`Login.header`, which a node uses only internally.
_SCHEME = b"Login"

#: How many wrong passwords are remembered. An older one counts as a new guess.
_MAX_REJECTED = 4096

_ANYONE = User(ANYONE)
_NO_ACCOUNTS = Accounts()
_ALL_KEYS = KeyRanges((KeyRange(KEYS, KEYS + LAST_CHARACTER),))


class Login(NamedTuple):
    """A name and a password."""

    name: str
    password: bytes

    def __repr__(self) -> str:
        return "<login>"

    @classmethod
    def of(cls, authorization: bytes | None) -> Login | None:
        """Parse an ``Authorization`` header; ``None`` unless it has a password."""
        scheme, _, value = (authorization or b"").strip().partition(b" ")
        with suppress(ValueError):
            if scheme.lower() == b"basic":
                name, _, password = b64decode(value).partition(b":")
                return cls(name.decode(), password)
            if scheme == _SCHEME:
                name, _, password = value.partition(b":")
                return cls(b64decode(name).decode(), b64decode(password))
        return None

    @property
    def header(self) -> bytes:
        """An equivalent header. Unlike Basic, it can hold a name that has a colon."""
        name, password = b64encode(self.name.encode()), b64encode(self.password)
        return b"%b %b:%b" % (_SCHEME, name, password)


class UserDirectory:
    """The users and tokens of one revision of the accounts."""

    def __init__(self, accounts: Accounts) -> None:
        self.accounts = accounts
        self._users: dict[str, User] = {}

    def token_of(self, name: str) -> bytes:
        """Return a user's token, without checking anything."""
        password_hash = self.accounts.users[name].password_hash or ""
        return token_for(self.accounts.token_key, f"{len(name)} {name} {password_hash}")

    @property
    def root_token(self) -> bytes | None:
        """The token of the user root; ``None`` if there are no tokens."""
        has_token = self.accounts.token_key and ROOT in self.accounts.users
        return self.token_of(ROOT) if has_token else None

    @cached_property
    def names_by_token(self) -> dict[bytes, str]:
        names = self.accounts.users if self.accounts.token_key else ()
        return {self.token_of(name): name for name in names}

    def user(self, name: str) -> User:
        """Return a user. As in etcd, a certificate may name one that has no account."""
        if name not in self.accounts.users:
            return self._with_roles(name, [])
        if name not in self._users:
            self._users[name] = self._with_roles(name, self.accounts.users[name].roles)
        return self._users[name]

    def _with_roles(self, name: str, roles: list[str]) -> User:
        if ROOT in roles:
            everything = RoleRights(_ALL_KEYS, _ALL_KEYS)
            return User(name, ("",), ("",), is_admin=True, role_rights=everything)
        granted = [it for role in roles for it in self.accounts.roles.get(role, ())]
        readable = (_range_of(it) for it in granted if it.access != "WRITE")
        writable = (_range_of(it) for it in granted if it.access != "READ")
        rights = RoleRights(KeyRanges.union(readable), KeyRanges.union(writable))
        return User(name, role_rights=rights)


class EtcdUsers:
    """Looks users up in the accounts that this node has applied."""

    def __init__(
        self, store: KeyValueStore, hashing: HashingQueue, *, uses_common_names: bool
    ) -> None:
        """:param uses_common_names: whether a client's certificate names a user."""
        self._store = store
        self._hashing = hashing
        self._uses_common_names = uses_common_names
        self._directory = UserDirectory(_NO_ACCOUNTS)
        #: For each user, a quick digest of the last correct password and its hash.
        self._verified: dict[str, bytes] = {}
        #: The digests of wrong passwords, which outdated clients keep sending, oldest
        #: first. Each is kept with its address, so that no other can test for it.
        self._rejected: OrderedDict[tuple[str, bytes], None] = OrderedDict()
        self._digest_key = token_bytes()

    @property
    def directory(self) -> UserDirectory:
        accounts = self._store.accounts or _NO_ACCOUNTS
        if accounts is not self._directory.accounts:
            self._directory = UserDirectory(accounts)
            for name in self._verified.keys() - accounts.users.keys():
                del self._verified[name]
        return self._directory

    @property
    def is_enforced(self) -> bool:
        return self.directory.accounts.is_enabled

    def find(self, authorization: bytes | None) -> User | None:
        if authorization is None:
            return _ANYONE
        directory, token = self.directory, authorization.removeprefix(b"Bearer ")
        if (name := directory.names_by_token.get(token)) is not None:
            return directory.user(name)
        login = Login.of(authorization)
        return None if login is None else self.find_verified(login)

    def find_by_certificate(self, certificate: bytes) -> User | None:
        name = _common_name(certificate) if self._uses_common_names else None
        return self.directory.user(name) if name else None

    def describe(self, authorization: bytes) -> str:
        # An unknown name might be a password in the wrong field.
        login = Login.of(authorization)
        if login is None or login.name not in self.directory.accounts.users:
            return "unknown user"
        return f"wrong password for {self.directory.user(login.name).label}"

    def find_verified(self, login: Login) -> User | None:
        """Return the user of a password that :meth:`verify` has found to be correct."""
        digest = self._digest(login, self._hash_of(login.name))
        if not hmac.compare_digest(digest, self._verified.get(login.name, b"")):
            return None
        return evolve(self.directory.user(login.name), is_guessable=True)

    def has_judged(self, login: Login, address: str) -> bool:
        """Return whether a password from an address needs no hashing."""
        password_hash = self._hash_of(login.name)
        return (
            not password_hash
            or self.find_verified(login) is not None
            or (address, self._digest(login, password_hash)) in self._rejected
        )

    async def verify(self, login: Login, address: str) -> bool:
        """
        Return whether a password is correct, and remember the result.

        :raises Refusal: if too many passwords are waiting.
        """
        # The password may be set again meanwhile, possibly to the same text.
        while not self.has_judged(login, address):
            password_hash = self._hash_of(login.name)
            digest = self._digest(login, password_hash)
            if await self._hashing.run(
                passwords.matches, login.password, password_hash
            ):
                self._verified[login.name] = digest
            else:
                self._rejected[address, digest] = None
                if len(self._rejected) > _MAX_REJECTED:
                    self._rejected.popitem(last=False)
        return self.find_verified(login) is not None

    def _hash_of(self, name: str) -> str:
        account = self.directory.accounts.users.get(name)
        return (account and account.password_hash) or ""

    def _digest(self, login: Login, password_hash: str) -> bytes:
        text = b"%b %b" % (password_hash.encode(), login.password)
        return hmac.digest(self._digest_key, text, "sha256")


def _range_of(permission: Permission) -> KeyRange:
    first, end = bounds_of(permission.key, permission.range_end)
    # No key is empty, so a range from the smallest key begins with the prefix of all.
    return KeyRange(KEYS if first == KEYS + "\0" else first, end)


@lru_cache(256)
def _common_name(certificate: bytes) -> str | None:
    # Slow to import, and few clusters need it.
    from hraftd.security.certificates import common_name

    return common_name(certificate)

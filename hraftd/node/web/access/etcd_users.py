"""
etcd's users and roles, as a :class:`.authentication.UserSource`.

A token is of the same kind as a secure cluster's (:mod:`hraftd.security.tokens`). It
stands for a user's name and password hash, and its key is in the accounts. So every
node accepts it, until the password is set again, the user is deleted, authentication is
disabled, or the key is replaced. A backup omits the key.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING

from hraftd.common.parsing import ReadLevel
from hraftd.node.kv.accounts import ROOT, Accounts
from hraftd.node.web.access.authentication import (
    LOGIN_PATH,
    authorization_in,
    certificate_in,
    is_public,
    unauthorized,
)
from hraftd.node.web.access.password_checks import Login, PasswordChecks
from hraftd.node.web.access.role_rights import RoleRights
from hraftd.security.rights import ALL_RIGHTS
from hraftd.security.tokens import token_for, token_in
from hraftd.security.users import ANONYMOUS, User, basic_credentials
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.web.access.hashing_queue import HashingQueue
    from hraftd.node.web.any_request import AnyRequest

#: The requests that reveal no key. They are checked against the etcd users that the
#: node has, so that a node without a leader can still be inspected.
_STATUS_REQUESTS = frozenset(
    {
        *(b"GET /status", b"GET /nodes", b"GET /leader", b"GET /events"),
        b"POST /v3/maintenance/status",
        b"POST /v3/maintenance/alarm",
        b"POST /v3/cluster/member/list",
    }
)

_NO_ACCOUNTS = Accounts()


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
            return User(name, ALL_RIGHTS, is_admin=True)
        grants = [it for role in roles for it in self.accounts.roles.get(role, ())]
        return User(name, RoleRights(grants))


class EtcdUsers:
    """Looks users up in the accounts that this node has applied."""

    is_replicated = True
    insecure_too = False

    def __init__(
        self,
        store: KeyValueStore,
        hashing: HashingQueue,
        clock: IReactorTime,
        *,
        uses_common_names: bool,
    ) -> None:
        """:param uses_common_names: whether a client's certificate names a user."""
        self._store = store
        self._passwords = PasswordChecks(self._hash_of, hashing, clock)
        self._uses_common_names = uses_common_names
        self._directory = UserDirectory(_NO_ACCOUNTS)

    @property
    def directory(self) -> UserDirectory:
        accounts = self._store.accounts or _NO_ACCOUNTS
        if accounts is not self._directory.accounts:
            self._directory = UserDirectory(accounts)
            self._passwords.keep_only(accounts.users)
        return self._directory

    @property
    def is_enforced(self) -> bool:
        return self.directory.accounts.is_enabled

    async def prepare(
        self, request: AnyRequest, until_fresh: Callable[[ReadLevel], Awaitable[None]]
    ) -> None:
        """Apply every acknowledged change to the users, and verify any password."""
        is_exempt = _is_exempt(request)
        method = b"GET" if request.method == b"HEAD" else request.method
        is_status = b"%b %b" % (method, request.path) in _STATUS_REQUESTS
        if request.path == LOGIN_PATH or not (is_exempt or is_status):
            await until_fresh(ReadLevel.LEASE)
        login = _login_in(authorization_in(request))
        if is_exempt or login is None or not self.is_enforced:
            return
        if request.as_user is None or not self._passwords.is_verified(login):
            await self._passwords.verify(login, request.address)

    def must_prepare(self, request: AnyRequest) -> bool:
        # If the right password were recognised earlier, guesses would be unlimited.
        return _login_in(authorization_in(request)) is not None

    def authenticate(self, request: AnyRequest) -> User | None:
        try:
            user = self.find_again(request)
        except LookupError:
            # Counting a token that has ended would keep its client from logging in.
            raise unauthorized(request) from None
        if (
            user is ANONYMOUS
            and request.method == b"POST"
            and request.path.startswith(b"/v3/")
        ):
            # The audit log would skip this status for a read.
            request.as_user = user
            request.only_reads = False
            # etcd's clients log in after this error.
            message = "etcdserver: user name is empty"
            raise Refusal(ErrorCode.NOT_AUTHENTICATED, message, status=400)
        return user

    def find_again(self, request: AnyRequest) -> User | None:
        if not self.is_enforced or _is_exempt(request):
            return None
        authorization = authorization_in(request)
        certificate = certificate_in(request)
        login = _login_in(authorization)
        if login is not None and self._passwords.is_verified(login):
            return self.directory.user(login.name)
        user = self.find_at_once(authorization, certificate)
        is_nameless = user is ANONYMOUS and certificate and self._uses_common_names
        if is_nameless and request.channel.is_multiplexed:
            # As in etcd, it has no roles over gRPC, but JSON clients must log in.
            return User("", RoleRights(()))
        return user

    def find_at_once(
        self, authorization: bytes | None, certificate: bytes | None = None
    ) -> User | None:
        directory = self.directory
        if not directory.accounts.is_enabled:
            return None
        if authorization is not None:
            return directory.user(
                directory.names_by_token[token_in(authorization) or b""]
            )
        name = certificate and self._uses_common_names and _common_name(certificate)
        return directory.user(name) if name else ANONYMOUS

    async def log_in(self, request: AnyRequest, name: str, password: str) -> bytes:
        """Return a token, which is valid only if the accounts have a key by then."""
        login = Login(name, password.encode())
        await self._passwords.verify(login, request.address)
        if not self._passwords.is_verified(login):
            raise LookupError(self._describe(login))
        request.as_user = self.directory.user(name)
        return self.directory.token_of(name)

    def describe(self, authorization: bytes) -> str:
        return self._describe(_login_in(authorization))

    def _describe(self, login: Login | None) -> str:
        # An unknown name might be a password in the wrong field.
        if login is None or login.name not in self.directory.accounts.users:
            return "unknown user"
        return f"wrong password for {self.directory.user(login.name).label}"

    def _hash_of(self, name: str) -> str:
        account = self.directory.accounts.users.get(name)
        return (account and account.password_hash) or ""


def _login_in(authorization: bytes | None) -> Login | None:
    """Parse an ``Authorization`` header; ``None`` unless it has a password."""
    if authorization and (pair := basic_credentials(authorization)) is not None:
        name, _, password = pair.partition(b":")
        with suppress(UnicodeDecodeError):
            return Login(name.decode(), password)
    return None


def _is_exempt(request: AnyRequest) -> bool:
    """Return whether a request needs no user."""
    # As in etcd, these rely on the network or on certificates: the metrics, and the few
    # routes of the ports for peers and for probes.
    channel = getattr(request, "channel", None)
    is_restricted = channel is not None and channel.restriction is not None
    is_metrics = request.path == b"/metrics" and request.method in (b"GET", b"HEAD")
    return is_restricted or is_metrics or is_public(request)


@lru_cache(256)
def _common_name(certificate: bytes) -> str | None:
    # Slow to import, and few clusters need it.
    from hraftd.security.certificates import common_name

    return common_name(certificate)

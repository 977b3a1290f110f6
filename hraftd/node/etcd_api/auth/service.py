"""Serves the calls under ``/v3/auth/`` that manage users and roles."""

from __future__ import annotations

from base64 import b64decode
from functools import partial
from typing import TYPE_CHECKING

from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.auth.edits import EDITS, QUERIES, AuthFields
from hraftd.node.etcd_api.rights import require_admin
from hraftd.node.kv.accounts import Accounts
from hraftd.node.web.responses import UserAndRole
from hraftd.security import passwords

if TYPE_CHECKING:
    from hraftd.node.etcd_api.auth.changes import AccountChanges
    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext


class AuthService:
    """Serves these calls on one node."""

    def __init__(
        self, backend: Backend, context: SiteContext, changes: AccountChanges
    ) -> None:
        self._backend = backend
        self._context = context
        self._changes = changes
        self.methods: Methods = {
            f"auth/{call}": (AuthFields, partial(serve, call))
            for calls, serve in ((QUERIES, self._query), (EDITS, self._edit))
            for call in calls
        }

    @property
    def is_offered(self) -> bool:
        """
        Whether this node serves these calls.

        Only a node with etcd's flags adds the first user, because other nodes join and
        poll each other through the port that clients use.
        """
        context = self._context
        if context.access.permissions is None:
            return context.options.urls is not None
        return context.file_users is None

    async def _query(
        self, call: str, request: AnyRequest, fields: AuthFields
    ) -> Answer:
        await self._backend.until_fresh()
        self._backend.check_again(request)
        accounts = self._backend.store.accounts or Accounts()
        user = request.as_user
        if user is not None and not _concerns_self(call, fields, user.name, accounts):
            require_admin(user)
        return self._backend.respond(QUERIES[call](accounts, fields))

    async def _edit(self, call: str, request: AnyRequest, fields: AuthFields) -> Answer:
        request.record_target(_target_of(call, fields))
        require_admin(request.as_user)
        if call == "user/changepw" and not fields.password:
            fields.hashedPassword = _given_hash(fields.hashedPassword)
        elif call == "user/changepw" or (call == "user/add" and fields.has_password):
            fields.hashedPassword = await self._hash(fields.password.encode())

        def edit(accounts: Accounts) -> None:
            self._backend.check_again(request)
            require_admin(request.as_user)
            EDITS[call](accounts, fields)

        if (index := await self._changes.apply(edit)) is not None:
            request.record_outcome(index, ran_else=False)
        return self._backend.respond({})

    async def _hash(self, password: bytes) -> str:
        if len(password) > passwords.MAX_PASSWORD_BYTES:
            # etcd passes this on from Go's library.
            raise wire.etcd_refusal(500, "bcrypt: password length exceeds 72 bytes")
        gateway = self._context.gateway
        hashing = self._context.access.hashing
        salt = gateway.rng.randbytes(passwords.SALT_BYTES)
        cost = max(gateway.tuning.bcrypt_cost, self._backend.limits.min_bcrypt_cost)
        return await hashing.run(passwords.hash_password, password, salt, cost)


def _concerns_self(
    call: str, fields: AuthFields, name: str, accounts: Accounts
) -> bool:
    """Return whether a query asks about a user, or about one of that user's roles."""
    if call == "user/get":
        return fields.name == name
    roles = accounts.users[name].roles if name in accounts.users else []
    return call == "role/get" and fields.role in roles


def _target_of(call: str, fields: AuthFields) -> UserAndRole:
    if call.startswith("role/"):
        is_in_name = call in ("role/add", "role/grant")
        return UserAndRole(None, fields.name if is_in_name else fields.role)
    if call == "user/grant":
        return UserAndRole(fields.user, fields.role)
    role = fields.role if call == "user/revoke" else None
    return UserAndRole(fields.name if call.startswith("user/") else None, role)


def _given_hash(encoded: str) -> str:
    """Decode a hash from a client. As in etcd, an empty one matches no password."""
    try:
        password_hash = b64decode(encoded, validate=True).decode("ascii")
    except ValueError:
        password_hash = "?"
    if password_hash and not passwords.is_usable(password_hash):
        raise wire.etcd_refusal(
            400,
            "hashedPassword must be a bcrypt hash in Base64, with a cost of at most "
            f"{passwords.MAX_COST}",
        )
    return password_hash

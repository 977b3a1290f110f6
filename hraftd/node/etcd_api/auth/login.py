"""etcd's ``auth/authenticate``, which exchanges a password for a token."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.etcd_api import wire

if TYPE_CHECKING:
    from hraftd.node.etcd_api.auth.changes import AccountChanges
    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.kv.accounts import Accounts
    from hraftd.node.web.access.permissions import Permissions
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext


_TOKEN_KEY_BYTES = 32


class LoginService:
    """Serves that call on one node."""

    def __init__(
        self, backend: Backend, context: SiteContext, changes: AccountChanges
    ) -> None:
        self._backend = backend
        self._context = context
        self._changes = changes
        self.methods: wire.Methods = {
            "auth/authenticate": (wire.Authenticate, self._authenticate)
        }

    async def _authenticate(
        self, request: AnyRequest, fields: wire.Authenticate
    ) -> wire.Answer:
        permissions = self._context.access.permissions
        while permissions is not None and self._backend.has_users:
            # Even a wrong password creates the key, as "hraftd root-token" needs.
            if self._lacks_token_key():
                await self._changes.apply(self._add_token_key)
            token = await _log_in(permissions, request, fields)
            # The key may have been discarded again while the password was checked.
            if self._lacks_token_key():
                continue
            return self._backend.respond({"token": token.decode("ascii")})
        raise wire.etcd_refusal(412, "etcdserver: authentication is not enabled")

    def _lacks_token_key(self) -> bool:
        accounts = self._backend.store.accounts
        has_etcd_users = self._context.file_users is None
        return has_etcd_users and not (accounts and accounts.token_key)

    def _add_token_key(self, accounts: Accounts) -> None:
        if accounts.is_enabled and not accounts.token_key:
            accounts.token_key = self._context.gateway.rng.randbytes(_TOKEN_KEY_BYTES)


async def _log_in(
    permissions: Permissions, request: AnyRequest, fields: wire.Authenticate
) -> bytes:
    """Return a token, or raise etcd's error for a wrong password."""
    try:
        return await permissions.users.log_in(request, fields.name, fields.password)
    except LookupError as error:
        permissions.record_refusal(request, str(error))
    # Clients expect a 400, which the audit log would skip for a read.
    request.only_reads = False
    why = "invalid user ID or password"
    raise wire.etcd_refusal(400, f"etcdserver: authentication failed, {why}")

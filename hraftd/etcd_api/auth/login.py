"""
etcd's ``auth/authenticate``, which exchanges a password for a token.

On a secure cluster, releases before 1.0.0 do not know :mod:`hraftd.security.tokens`.
Their token is an ordinary ``Authorization`` header with the password, which every
release accepts. So a node issues that kind while such a member is running. A member
that is down does not count, or any outage would put passwords into tokens. If it
returns without an upgrade, it rejects the newer tokens, and their clients log in again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.task import deferLater

from hraftd.common.releases import UNKNOWN, Feature
from hraftd.etcd_api import wire
from hraftd.security.users import basic_authorization

if TYPE_CHECKING:
    from hraftd.etcd_api.auth.changes import AccountChanges
    from hraftd.etcd_api.backend import Backend
    from hraftd.kv.accounts import Accounts
    from hraftd.web.access.permissions import Permissions
    from hraftd.web.any_request import AnyRequest
    from hraftd.web.context import SiteContext

#: How long after its first request a node waits to hear which releases the others run.
_CONNECT_SECONDS = 1.0
_POLL_SECONDS = 0.05

_TOKEN_KEY_BYTES = 32


class LoginService:
    """Serves that call on one node."""

    def __init__(
        self, backend: Backend, context: SiteContext, changes: AccountChanges
    ) -> None:
        self._backend = backend
        self._context = context
        self._changes = changes
        self._connected_by = context.clock.seconds() + _CONNECT_SECONDS
        self.methods: wire.Methods = {
            "auth/authenticate": (wire.Authenticate, self._authenticate)
        }

    async def _authenticate(
        self, request: AnyRequest, fields: wire.Authenticate
    ) -> wire.Answer:
        permissions = self._context.permissions
        store = self._backend.store
        while permissions is not None and self._backend.has_users:
            # Even a wrong password creates the key, as "hraftd root-token" needs.
            if self._lacks_token_key():
                await self._changes.apply(self._add_token_key)
            token = await _log_in(permissions, request, fields)
            # The key may have been discarded again while the password was checked.
            if self._lacks_token_key():
                continue
            # No release has etcd's users but lacks their tokens.
            if store.accounts is None and await self._has_older_member():
                token = basic_authorization(f"{fields.name}:{fields.password}")
            return self._backend.respond({"token": token.decode("ascii")})
        raise wire.etcd_refusal(412, "etcdserver: authentication is not enabled")

    def _lacks_token_key(self) -> bool:
        accounts = self._backend.store.accounts
        has_etcd_users = self._context.file_users is None
        return has_etcd_users and not (accounts and accounts.token_key)

    def _add_token_key(self, accounts: Accounts) -> None:
        if accounts.is_enabled and not accounts.token_key:
            accounts.token_key = self._context.gateway.rng.randbytes(_TOKEN_KEY_BYTES)

    def _has_unreached_member(self) -> bool:
        members = self._context.server.configuration.servers
        gate = self._context.gateway.gate
        return any(gate.member_version(it.id) is UNKNOWN for it in members)

    async def _has_older_member(self) -> bool:
        """Return whether a running member lacks these tokens."""
        clock = self._context.clock
        while self._has_unreached_member() and clock.seconds() < self._connected_by:
            await deferLater(clock, _POLL_SECONDS)
        members = self._context.server.configuration.servers
        versions = {self._context.connected_version(it.id) for it in members}
        return not all(
            version.supports(Feature.OPAQUE_TOKENS) for version in versions - {UNKNOWN}
        )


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

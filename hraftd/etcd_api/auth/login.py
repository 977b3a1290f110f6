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
from hraftd.security.users import basic_authorization, digest_in
from hraftd.server.requests.refusals import Refusal
from hraftd.web.access.etcd_users import Login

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
        self._backend, self._context, self._changes = backend, context, changes
        self._connected_by = context.clock.seconds() + _CONNECT_SECONDS
        self.methods: wire.Methods = {
            "auth/authenticate": (wire.Authenticate, self._authenticate)
        }

    async def _authenticate(
        self, request: AnyRequest, fields: wire.Authenticate
    ) -> wire.Answer:
        permissions = self._context.permissions
        if permissions is None or not self._backend.has_users:
            raise _not_enabled()
        if permissions.etcd_users is not None:
            token = await self._issue_for_etcd_user(request, fields, permissions)
        else:
            token = await self._issue_for_file_user(request, fields, permissions)
        return self._backend.respond({"token": token.decode("ascii")})

    async def _issue_for_etcd_user(
        self, request: AnyRequest, fields: wire.Authenticate, permissions: Permissions
    ) -> bytes:
        users = permissions.etcd_users
        assert users is not None
        header = Login(fields.name, fields.password.encode()).header
        # The key may be discarded again while the password is checked.
        while users.is_enforced:
            # Even a wrong password creates it, which "hraftd root-token" relies on.
            if not users.directory.accounts.token_key:
                await self._changes.apply(self._add_token_key)
            await self._check_password(request, header, permissions)
            if users.is_enforced and users.directory.accounts.token_key:
                return users.directory.token_of(fields.name)
        raise _not_enabled()

    def _add_token_key(self, accounts: Accounts) -> None:
        if accounts.is_enabled and not accounts.token_key:
            accounts.token_key = self._context.gateway.rng.randbytes(_TOKEN_KEY_BYTES)

    async def _issue_for_file_user(
        self, request: AnyRequest, fields: wire.Authenticate, permissions: Permissions
    ) -> bytes:
        assert permissions.file_users is not None
        # Clients send the token as the whole header.
        header = basic_authorization(f"{fields.name}:{fields.password}")
        await self._check_password(request, header, permissions)
        clock = self._context.clock
        while self._has_unreached_member() and clock.seconds() < self._connected_by:
            await deferLater(clock, _POLL_SECONDS)
        if self._has_older_member():
            return header
        return permissions.file_users.tokens.issue(digest_in(header))

    async def _check_password(
        self, request: AnyRequest, header: bytes, permissions: Permissions
    ) -> None:
        """Check the request as if it had come with an ``Authorization`` header."""
        request.requestHeaders.setRawHeaders(b"Authorization", [header])
        # The throttle skips a request that already has a user, even an anonymous one.
        request.as_user = None
        try:
            await permissions.prepare(request, self._backend.until_fresh)
            permissions.check(request)
        except Refusal as refusal:
            if refusal.status != 401:
                raise
            # Clients expect a 400, which the audit log would skip for a read.
            request.only_reads = False
            permissions.record_refusal(request)
            why = "invalid user ID or password"
            raise wire.etcd_refusal(
                400, f"etcdserver: authentication failed, {why}"
            ) from None

    def _has_unreached_member(self) -> bool:
        members = self._context.server.configuration.servers
        gate = self._context.gateway.gate
        return any(gate.member_version(it.id) is UNKNOWN for it in members)

    def _has_older_member(self) -> bool:
        """Return whether a running member lacks these tokens."""
        members = self._context.server.configuration.servers
        versions = {self._context.connected_version(it.id) for it in members}
        return not all(
            version.supports(Feature.OPAQUE_TOKENS) for version in versions - {UNKNOWN}
        )


def _not_enabled() -> Refusal:
    return wire.etcd_refusal(412, "etcdserver: authentication is not enabled")

"""
etcd's ``auth/authenticate``, which exchanges a password for a token.

Releases before 1.0.0 do not know :mod:`hraftd.security.tokens`. Their token is an
ordinary ``Authorization`` header with the password, which every release accepts. So a
node issues that kind while such a member is running. A member that is down does not
count, or any outage would put passwords into tokens. If it returns without an upgrade,
it rejects the newer tokens, and their clients log in again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.task import deferLater

from hraftd.common.releases import UNKNOWN, Feature
from hraftd.etcd_api import wire
from hraftd.security.users import basic_authorization, digest_in
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from hraftd.etcd_api.backend import Backend
    from hraftd.web.any_request import AnyRequest
    from hraftd.web.context import SiteContext

#: How long after its first request a node waits to hear which releases the others run.
_CONNECT_SECONDS = 1.0
_POLL_SECONDS = 0.05


class LoginService:
    """Serves that call on one node."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend, self._context = backend, context
        self._connected_by = context.clock.seconds() + _CONNECT_SECONDS
        self.methods: wire.Methods = {
            "auth/authenticate": (wire.Authenticate, self._authenticate)
        }

    async def _authenticate(
        self, request: AnyRequest, fields: wire.Authenticate
    ) -> wire.Answer:
        permissions, clock = self._backend.permissions, self._context.clock
        if permissions is None:
            raise wire.etcd_refusal(412, "etcdserver: authentication is not enabled")
        # Clients send the token as the whole header.
        token = basic_authorization(f"{fields.name}:{fields.password}")
        request.requestHeaders.setRawHeaders(b"Authorization", [token])
        # The throttle skips a request that already has a user, even an anonymous one.
        request.as_user = None
        try:
            permissions.check(request)
        except Refusal as refusal:
            if refusal.status != 401:
                raise
            # Clients expect a 400, which the audit log would skip for a read.
            request.only_reads = False
            why = "invalid user ID or password"
            raise wire.etcd_refusal(
                400, f"etcdserver: authentication failed, {why}"
            ) from None
        while self._has_unreached_member() and clock.seconds() < self._connected_by:
            await deferLater(clock, _POLL_SECONDS)
        if not self._has_older_member():
            token = permissions.tokens.issue(digest_in(token))
        return self._backend.respond({"token": token.decode("ascii")})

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

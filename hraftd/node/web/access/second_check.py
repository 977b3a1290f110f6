"""
Decides when a secure node has to catch up before it judges a user.

A node normally relies on the users that it has applied, even without a leader. Users
and keys are one state, so a node that lags shows a removed user only older data, and
the leader checks writes (:mod:`hraftd.node.gateway.writes.user_check`). There are two
exceptions:

- A denial may be due to a change that this node lacks. Clients take a denial for final,
  and delete their caches, so a node that cannot catch up responds with a 503 instead.
  A new user's requests look like guesses, so the throttle's refusal is a denial too.
- An operator's change of the members or the leader is no write, so the leader does not
  check its user.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.node.gateway.reads import PLAIN
from hraftd.node.web.access.authentication import authorization_in, certificate_in
from hraftd.security.users import ADMIN, basic_credentials
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.credentials import NodeSecurity

_CLUSTER_CHANGE = re.compile(
    rb"DELETE /nodes/|POST /(join|leader|restore)"
    rb"|POST /v3/(cluster/member/(?!list)|maintenance/transfer-leadership)"
)

#: Why a node whose file is the marker refuses all users.
_NO_USERS = (
    "the users file says that the cluster keeps its users, but it has none; restore a "
    "backup, or add users with hraftd user --cluster"
)


class SecondCheck:
    """One node's second checks."""

    def __init__(self, gateway: Gateway, security: NodeSecurity) -> None:
        self._store = gateway.store
        self._security = security
        # Unlike a lease read, a plain read fails at once if no leader is in sight.
        self._freshness = gateway.freshness(PLAIN)

    @property
    def _lacks_users(self) -> bool:
        """Whether the file refers to users that this node's state does not have."""
        return self._store.users is None and self._security.current.file.is_marker

    def warnings(self) -> list[str]:
        """Return what the status reports once the node has caught up."""
        return [_NO_USERS] if self._lacks_users else []

    def is_due(self, request: AnyRequest, refusal: Refusal | None) -> bool:
        """Return whether a verdict needs :meth:`repeat`; ``None`` if it has allowed."""
        if refusal is None:
            user = request.as_user
            is_operator = user is not None and user.is_admin and user.name != ADMIN
            line = b"%b %b" % (request.method, request.path) if is_operator else b""
            return bool(_CLUSTER_CHANGE.match(line)) and not self._freshness.is_fresh()
        login = basic_credentials(authorization_in(request) or b"") or b""
        return (
            refusal.status in (401, 403, 429)
            and not login.startswith(f"{ADMIN}:".encode())
            and (self._lacks_users or not self._freshness.is_fresh())
        )

    async def repeat(
        self, request: AnyRequest, refusal: Refusal | None, check: Callable[[], object]
    ) -> None:
        """Catch up, and repeat a check if the users have changed; or raise."""
        # Without a 401, a browser would never offer the administrator to log in.
        has_credentials = bool(authorization_in(request) or certificate_in(request))
        if await self.catch_up(is_required=has_credentials or refusal is None):
            check()
        elif refusal is not None:
            raise refusal

    async def catch_up(self, *, is_required: bool = True) -> bool:
        """
        Apply all acknowledged changes, and return whether the users have changed.

        :raises Refusal: a 503, if that is required but impossible.
        """
        before = self._security.current
        try:
            if not self._freshness.is_fresh():
                await self._freshness.wait()
        except Refusal as refusal:
            if is_required:
                raise unavailable(
                    refusal.code,
                    f"this node cannot check the user now: {refusal.message}",
                ) from None
        if is_required and self._lacks_users:
            raise unavailable(ErrorCode.NOT_READY, _NO_USERS)
        return self._security.current is not before

"""``GET /users`` and ``PUT /users``, which ``hraftd user`` and ``hraftd role`` call."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.web.access.authentication import unauthorized
from hraftd.node.web.access.user_changes import UsersText
from hraftd.node.web.app import new_app
from hraftd.node.web.fresh_reads import wait_until_fresh
from hraftd.node.web.parsing.bodies import users_change
from hraftd.node.web.parsing.headers import no_preconditions
from hraftd.node.web.parsing.target import FRESH, consistency, on_follower, query
from hraftd.node.web.responses import UserAndRole, answer
from hraftd.security.adoption import changed_names, digest_of

if TYPE_CHECKING:
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.access.user_changes import UserChanges
    from hraftd.node.web.connections.request import Request
    from hraftd.security.users import User


class UsersAPI:
    """The routes for a secure cluster's users and roles."""

    app = new_app()

    def __init__(self, users: UserChanges, gateway: Gateway) -> None:
        self._users = users
        self._gateway = gateway

    @app.route("/users", methods=["GET"])
    async def read(self, request: Request) -> bytes:
        """Respond with the text of the users, at the requested read consistency."""
        requested = consistency(query(request, FRESH), self._gateway.read_level)
        self._operator(request)
        freshness = self._gateway.freshness(requested)
        if not freshness.is_fresh():
            await wait_until_fresh(request, freshness).as_deferred()
        users = self._users.current
        content = {
            "version": users.version,
            "revision": users.revision,
            "text": users.text,
            "file": digest_of(users.file_text),
        }
        return answer(request, 200, content)

    @app.route("/users", methods=["PUT"])
    async def replace(self, request: Request) -> bytes:
        """Replace the text of the users, if they still have the given version."""
        no_preconditions(request)
        # Every node forwards the change, but clients may add this to any write.
        on_follower(query(request, ("forward",)))
        author = self._operator(request)
        version, text = users_change(request.body)
        before = await self._users.prepare(version, text)
        users, roles = changed_names(before.text, text)
        request.record_target(
            [UserAndRole(name, None) for name in users]
            + [UserAndRole(None, name) for name in roles]
        )
        await self._users.replace(before, text, author)
        after = UsersText(before.revision + 1, text, before.file_text)
        content = {"version": after.version, "revision": after.revision}
        return answer(request, 200, content)

    def _operator(self, request: Request) -> User:
        """Return the request's user, which even ``--insecure-too`` requires here."""
        self._users.check_secure()
        if request.as_user is None:
            raise unauthorized(request, "authentication over TLS is required")
        return request.as_user

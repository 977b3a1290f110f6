"""Chooses the source of a site's users: the ``users`` file, etcd's API, or none."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from hraftd.common.markers import MarkerFile
from hraftd.node.web.access.hashing_queue import HashingQueue
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Sequence
    from pathlib import Path
    from typing import Any

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.parsing import ReadLevel
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.access.authentication import UserSource
    from hraftd.node.web.access.file_users import FileUsers
    from hraftd.node.web.access.permissions import Permissions
    from hraftd.node.web.access.rights_history import RightsHistory
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer


class AccessControl:
    """
    Holds the permissions that currently apply to a site's requests.

    The modules that check users are imported on demand, because most nodes have no
    users.

    :ivar permissions: decides the rights of each user; ``None`` while everything is
        allowed. Do not keep the value, because a running node may learn of etcd's
        users.
    :ivar file_users: the users of a secure cluster; ``None`` on any other cluster.
    :ivar is_current: returns whether a user still exists, and has the same rights.
    :ivar rights_history: since when the ``file_users`` have had their rights.
    :ivar hashing: hashes the passwords of etcd's users.
    """

    def __init__(
        self,
        gateway: Gateway,
        server: RaftServer,
        clock: IReactorTime,
        security: NodeSecurity | None,
        has_route: Callable[[bytes, Sequence[bytes | str]], bool],
        on_throttling: Callable[[], object],
        data_dir: Path | None,
    ) -> None:
        """
        Start with the users of ``security``, or without any users.

        :param has_route: see :class:`.Permissions`.
        :param on_throttling: see :class:`.FileUsers`.
        """
        self._gateway = gateway
        self._clock = clock
        self._has_route = has_route
        self.is_current = gateway.user_check.is_current
        self.hashing = HashingQueue(clock)
        self.permissions: Permissions | None = None
        self.file_users: FileUsers | None = None
        self.rights_history: RightsHistory | None = None
        if security is not None:
            from hraftd.node.web.access.file_users import FileUsers
            from hraftd.node.web.access.rights_history import RightsHistory

            self.file_users = FileUsers(security, gateway, server, clock, on_throttling)
            self._enforce(self.file_users)
            marker = MarkerFile(data_dir, "rights")
            self.rights_history = RightsHistory(
                security, gateway, server, clock, marker
            )

    def check(
        self, request: AnyRequest
    ) -> Callable[[], Coroutine[Any, Any, None]] | None:
        """
        Like :meth:`.Permissions.check`, but allow for a node that may be behind.

        :return: a second check to await, if there is no verdict yet.
        """
        if (permissions := self.permissions) is None:
            return None
        refusal = None
        try:
            permissions.check(request)
        except Refusal as denial:
            if not self.is_doubtful(request, denial):
                raise
            refusal = denial.with_traceback(None)
        else:
            if not self.is_doubtful(request, None):
                return None
        assert self.file_users is not None
        check = partial(permissions.check, request)
        return partial(self.file_users.second_check.repeat, request, refusal, check)

    def is_doubtful(self, request: AnyRequest, refusal: Refusal | None) -> bool:
        """See :meth:`.SecondCheck.is_due`."""
        users = self.file_users
        return users is not None and users.second_check.is_due(request, refusal)

    async def reconsider(self, request: AnyRequest, refusal: Refusal) -> None:
        """
        Raise a refusal that a request's body has caused, unless it is out of date.

        That is so if the user turns out to have other rights once the node has caught
        up. The request then has its current user, and should be served again.
        """
        if refusal.status != 403 or not self.is_doubtful(request, refusal):
            raise refusal
        assert self.file_users is not None
        assert self.permissions is not None
        await self.file_users.second_check.catch_up()
        if self.is_current(request.as_user):
            raise refusal
        self.permissions.check(request)

    async def admit(
        self, request: AnyRequest, until_fresh: Callable[[ReadLevel], Awaitable[None]]
    ) -> None:
        """Wait for the final verdict on a request, and raise it if it is a refusal."""
        if self.permissions is not None:
            await self.permissions.users.prepare(request, until_fresh)
            if (second_check := self.check(request)) is not None:
                await second_check()

    def must_interrupt(self, request: AnyRequest) -> bool:
        """
        Return whether a request in progress could now reveal too much to its user.

        A read may wait in many places after its check, and then see a newer state.
        """
        if self.is_current(request.as_user):
            return False
        path = request.path or b""
        # Watches and waits are checked again by themselves, and so are writes. A
        # request to etcd's API may turn out to be a read only once it has been parsed.
        is_watch = request.may_continue is not None or path == b"/watch"
        may_read = request.method in (b"GET", b"HEAD") or path.startswith(
            (b"/v3/", b"/query/")
        )
        return may_read and not is_watch

    def adopt_etcd_users(self, *, uses_common_names: bool) -> Permissions:
        """
        Check every request against etcd's users from now on.

        :param uses_common_names: whether the common name in a client's certificate
            names a user.
        """
        from hraftd.node.web.access.etcd_users import EtcdUsers

        users = EtcdUsers(
            self._gateway.store,
            self.hashing,
            self._clock,
            uses_common_names=uses_common_names,
        )
        return self._enforce(users)

    def _enforce(self, users: UserSource) -> Permissions:
        from hraftd.node.web.access.permissions import Permissions

        limits = self._gateway.limits
        self.permissions = Permissions(users, limits, self._clock, self._has_route)
        return self.permissions

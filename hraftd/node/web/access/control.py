"""Chooses the source of a site's users: the ``users`` file, etcd's API, or none."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.web.access.hashing_queue import HashingQueue

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.access.authentication import UserSource
    from hraftd.node.web.access.file_users import FileUsers
    from hraftd.node.web.access.permissions import Permissions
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
    ) -> None:
        """
        Start with the users of ``security``, or without any users.

        :param has_route: see :class:`.Permissions`.
        :param on_throttling: see :class:`.FileUsers`.
        """
        self._gateway = gateway
        self._clock = clock
        self._has_route = has_route
        self.hashing = HashingQueue(clock)
        self.permissions: Permissions | None = None
        self.file_users: FileUsers | None = None
        if security is not None:
            from hraftd.node.web.access.file_users import FileUsers

            self.file_users = FileUsers(security, server, clock, on_throttling)
            self._enforce(self.file_users)
            gateway.user_check.look_up_with(
                lambda credential: security.current.users.with_credential(credential)
            )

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

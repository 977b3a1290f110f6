"""The users of a secure cluster, as a :class:`.permissions.UserSource`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.security.tokens import Tokens, is_token

if TYPE_CHECKING:
    from hraftd.security.credentials import NodeSecurity
    from hraftd.security.users import User
    from hraftd.server.raft_server import RaftServer


class FileUsers:
    """
    Looks users up in the ``users`` file.

    :ivar tokens: issues and verifies the tokens of etcd's clients.
    """

    is_enforced = True

    def __init__(self, security: NodeSecurity, server: RaftServer) -> None:
        self.security = security
        # A recovery keeps the original part of the cluster's id.
        self.tokens = Tokens(
            lambda: security.current.users,
            lambda: (server.cluster_id or "").partition(".")[0],
        )

    def find(self, authorization: bytes | None) -> User | None:
        if authorization is not None and is_token(authorization):
            return self.tokens.find(authorization)
        return self.security.current.users.find(authorization)

    def find_by_certificate(self, certificate: bytes) -> User | None:
        return self.security.current.users.by_certificate.get(certificate)

    def describe(self, authorization: bytes) -> str:
        return self.security.current.users.describe(authorization)

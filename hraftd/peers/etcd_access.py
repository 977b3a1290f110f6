"""
Which peers are served once etcd's users exist. None of this is in the paper.

1. While etcd's authentication is enabled, only members are served. A server that has
   fallen behind cannot tell who they are, so it must still hear any leader or candidate
   (dissertation 4.1).
2. A peer checks its own clients, so it may forward their requests only if it knows that
   there are users.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.raft.errors import NotLeader, ProtocolViolation

if TYPE_CHECKING:
    from hraftd.peers.hello import AccountsKnowledge
    from hraftd.server.raft_server import RaftServer

#: For how many seconds after it was last up to date a server relies on its members.
_CURRENT_SECONDS = 0.5


@define(eq=False)
class EtcdAccess:
    """Applies etcd's access rules to the requests on one inbound connection."""

    _raft_server: RaftServer
    #: What this node knows of etcd's users; ``None`` if no rule applies.
    _accounts: AccountsKnowledge | None
    #: Whether the handshake has told the peer of etcd's users.
    _peer_knows_accounts: bool = field(default=False, init=False)

    def record_peer_report(self) -> None:
        """Record that the peer's Hello says that users exist."""
        if self._accounts is not None:
            self._accounts.record_peer_report()

    def announce_accounts(self) -> bool:
        """Return whether users exist, for the Welcome, and record what it tells."""
        self._peer_knows_accounts = self._accounts is not None and self._accounts.exist
        return self._peer_knows_accounts

    def check_own_request(self, sender: str) -> None:
        """
        Check a request that a peer makes for itself, such as one of Raft's RPCs.

        :raises ProtocolViolation: if the peer has to be a member, and surely is not.
        """
        if self._is_stranger(sender):
            staleness = self._raft_server.health.staleness
            if staleness is not None and staleness < _CURRENT_SECONDS:
                raise ProtocolViolation(f"{sender} is not a member")

    def check_forwarded_request(self, sender: str, *, is_superseded: bool) -> None:
        """
        Check a request that a peer forwards for a client.

        :param is_superseded: whether another instance has since connected as that peer.
        :raises ProtocolViolation: if the peer may not have checked the client.
        :raises NotLeader: if the peer has to be a member, and is not known as one.
        """
        if self._may_be_unaware_of_users(sender, is_superseded=is_superseded):
            # Its next handshake tells it.
            raise ProtocolViolation(
                f"{sender} forwards requests, but may not know of etcd's users"
            )
        if self._is_stranger(sender):
            raise NotLeader(None)

    def _is_stranger(self, sender: str) -> bool:
        """Return whether the peer has to be a member, and is not known as one."""
        accounts = self._accounts
        server = self._raft_server
        return (
            accounts is not None
            and accounts.is_enabled
            and server.configuration.get(sender) is None
            # A leader that removes itself leads until that is committed.
            and sender != server.consensus.leader_id
        )

    def _may_be_unaware_of_users(self, sender: str, *, is_superseded: bool) -> bool:
        """
        Return whether the peer may have served a client without checking it.

        A current member must know of etcd's users before they are enforced. But a
        connection from before then may belong to a node that was removed or replaced.
        """
        accounts = self._accounts
        if accounts is None or not accounts.exist or self._peer_knows_accounts:
            return False
        is_member = self._raft_server.configuration.get(sender) is not None
        return is_superseded or not is_member

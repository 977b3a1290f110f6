"""
How a node with etcd's flags finds out that it was removed through etcd's API.

Such a node exits, as etcd does. A node that was removed in any other way keeps running:
it joins again when it restarts, so a service manager would undo the removal.

The node's own log is proof only while it is up to date. Otherwise the removal may never
be committed, or the member may have been added again. The node then asks to join, and
the leader either admits it or confirms the removal.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

from hraftd.node.joining.leaderless import QUERY_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.etcd.roster_keeper import RosterKeeper
    from hraftd.node.joining.joiner import Joiner
    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer

#: The most seconds for which a log counts as up to date. A node that has missed its
#: removal is without a leader for longer than this before it asks to join again.
_FRESH_SECONDS = QUERY_SECONDS / 2


@define(eq=False)
class RemovalCheck:
    """Calls a function once, when this node's removal is certain."""

    _server: RaftServer
    _roster: RosterKeeper
    _me: Server
    _on_removed: Callable[[], object]
    _is_confirmed: bool = False

    def poll(self, joiner: Joiner) -> None:
        """Look for the removal in this node's own log."""
        server = self._server
        if self._is_confirmed or server.health.is_member:
            return
        if not self._roster.read().was_removed(self._me):
            return
        staleness = server.health.staleness
        if staleness is None or staleness > _FRESH_SECONDS:
            joiner.join_again()
        elif server.last_applied >= server.consensus.log.configuration_index:
            self.confirm()

    def confirm(self) -> None:
        """Report the removal, unless this is a new node that is waiting to be added."""
        if self._server.configuration.servers and not self._is_confirmed:
            self._is_confirmed = True
            self._on_removed()

"""
Which cluster a server belongs to, and therefore which peers it accepts.

A server with a log belongs to that log's cluster permanently. A server without a log
can be told which cluster to expect. It joins that cluster as soon as one of its members
connects, and saves the cluster id before it responds.

The one exception is a server that ``hraftd recover`` has left with a pending id; see
:mod:`hraftd.server.identity.pending_recovery`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.server.identity.cluster_ids import ClusterId, missed_recovery
from hraftd.server.identity.pending_recovery import PendingRecovery
from hraftd.server.problems import ForeignPeer

if TYPE_CHECKING:
    from hraftd.raft.log import Log

#: Stored in place of a cluster id while a server has been told to join a cluster but
#: has not joined it yet.
TO_JOIN = ""

#: Stored in place of a cluster id, followed by the founder that this node has promised
#: to follow.
_FOUNDED_BY = "one founded by "


class ClusterIdentity:
    """
    Tracks which cluster a server belongs to.

    :ivar cluster_id: the cluster it belongs to; ``None`` before it has joined one.
    :ivar unsaved: the value to store as the cluster id, if it has changed and has not
        been written to disk yet. The next write to disk stores it and resets this
        attribute to ``None``.
    :ivar is_joining: whether the server was told to join a cluster and has not done so
        yet.
    :ivar expected: the id of the cluster that the server is allowed to join.
    :ivar pending: set while this server waits to learn the id of its recovered cluster.
    :ivar promised: the founder that this server has promised to follow, as saved on
        disk, or an empty string. See :mod:`hraftd.server.identity.bootstrap`.
    """

    def __init__(self, server_id: str, cluster_id: str | None, log: Log) -> None:
        self._server_id = server_id
        parts = ClusterId.parse(cluster_id or "")
        self.pending = (
            PendingRecovery(server_id, parts, log) if parts.is_pending else None
        )
        self.promised = ""
        if cluster_id is not None and cluster_id.startswith(_FOUNDED_BY):
            self.promised = cluster_id.removeprefix(_FOUNDED_BY)
            cluster_id = TO_JOIN
        self.cluster_id = cluster_id or None
        self.is_joining = cluster_id == TO_JOIN
        self.unsaved: str | None = None
        self.expected: str | None = None

    def mark_joining(self) -> None:
        """Mark this server as joining, unless it already belongs to a cluster."""
        if self.cluster_id is None and not self.is_joining:
            self.is_joining = True
            self.unsaved = TO_JOIN

    def promise(self, founder: str) -> None:
        """
        Promise to join the new cluster that the given node will start.

        The promise is written to disk by the next save. Once that save has finished,
        the caller must set :attr:`promised`.
        """
        self.unsaved = _FOUNDED_BY + founder

    def belong_to(self, cluster_id: str) -> None:
        """Join a cluster. Its id is stored with the next write to disk."""
        self.is_joining = False
        self.pending = None
        self.cluster_id = self.unsaved = cluster_id

    def is_known(self, cluster_id: str) -> bool:
        """Whether this server has saved, or is saving, the given cluster id."""
        return cluster_id == self.cluster_id and self.unsaved is None

    def join(
        self, cluster_id: str, sender: str, *, has_log: bool
    ) -> ForeignPeer | None:
        """
        Join the cluster of a peer that is connecting, if that is allowed.

        :param sender: the id of that peer.
        :return: ``None`` if this server has joined, and otherwise why it must not.
        """
        ours = self.cluster_id
        if self.pending is not None:
            may_join = self.pending.accepts(cluster_id, sender)
        else:
            is_expected = cluster_id == self.expected and not has_log
            may_join = cluster_id == ours or is_expected
        if may_join:
            self.belong_to(cluster_id)
            return None
        left_out = None
        if missed_recovery(cluster_id, ours or ""):
            left_out = sender
        elif missed_recovery(ours or "", cluster_id):
            left_out = self._server_id
        return ForeignPeer(
            me=self._server_id,
            ours=ours,
            theirs=cluster_id,
            pending=self.pending.problem if self.pending else None,
            left_out=left_out,
        )

"""
Which cluster a server belongs to, and therefore which peers it accepts.

A server with a log belongs to that log's cluster permanently. A server without a log
can be told which cluster to expect. It joins that cluster as soon as one of its members
connects, and saves the cluster id before it responds.
"""

from __future__ import annotations

from hraftd.errors import (
    WrongCluster,
)

#: Stored in place of a cluster id while a server has been told to join a cluster but
#: has not joined it yet.
TO_JOIN = ""

#: Stored in place of a cluster id, followed by the founder that this node has promised
#: to follow. Version 0.1.0 treats the value as a cluster id, so it refuses to start
#: without ``--join``, and with ``--join`` refuses to join another cluster.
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
    :ivar promised: the founder that this server has promised to follow, as saved on
        disk, or an empty string. See :mod:`hraftd.server.bootstrap`.
    """

    def __init__(self, server_id: str, cluster_id: str | None) -> None:
        self._server_id = server_id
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
        self.cluster_id = self.unsaved = cluster_id

    def is_known(self, cluster_id: str) -> bool:
        """Whether this server has saved, or is saving, the given cluster id."""
        return cluster_id == self.cluster_id and self.unsaved is None

    def join(self, cluster_id: str, *, has_log: bool) -> None:
        """
        Join the cluster of a peer that is connecting.

        :raises WrongCluster: if this server already has a log, or if the cluster is
            neither its own nor the expected one.
        """
        if has_log or cluster_id not in (self.expected, self.cluster_id):
            raise WrongCluster(
                f"{self._server_id} belongs to cluster {self.cluster_id}, not to "
                f"{cluster_id}"
                if self.cluster_id
                else f"{self._server_id} does not belong to a cluster, and is not "
                f"trying to join cluster {cluster_id}"
            )
        self.belong_to(cluster_id)

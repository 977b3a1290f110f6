"""
Which cluster a server belongs to, and therefore which peers it accepts.

A server with a log belongs to that log's cluster for ever. A server without a log joins
the cluster that it expects when a peer from that cluster connects, and saves that
before it answers.
"""

from __future__ import annotations

from hraftd.errors import (
    WrongCluster,
)

#: On disk in place of a cluster id, while a server has not yet joined the cluster that
#: it was told to join.
TO_JOIN = ""

#: On disk in place of a cluster id, before the node that this one has promised to
#: follow into a new cluster. Version 0.1.0 takes it for the id of a cluster: it refuses
#: to start without ``--join``, and to join another cluster with it.
_FOUNDED_BY = "one founded by "


class ClusterIdentity:
    """
    The cluster of one server.

    :ivar cluster_id: the cluster it belongs to; ``None`` before it has joined one.
    :ivar unsaved: what the next save has to store, and sets to ``None``.
    :ivar is_joining: whether it was told to join a cluster and has not done so yet.
    :ivar expected: the cluster that it may join.
    :ivar promised: whom this server has promised on its disk to follow into a new
        cluster, see :mod:`hraftd.server.bootstrap`; empty if nobody.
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
        """Remember that this server is to join a cluster, unless it belongs to one."""
        if self.cluster_id is None and not self.is_joining:
            self.is_joining = True
            self.unsaved = TO_JOIN

    def promise(self, founder: str) -> None:
        """
        Promise to follow a node into a new cluster.

        The next save has to store that. :attr:`promised` is for the caller to set then.
        """
        self.unsaved = _FOUNDED_BY + founder

    def belong_to(self, cluster_id: str) -> None:
        """Join a cluster. The next save has to store that."""
        self.is_joining = False
        self.cluster_id = self.unsaved = cluster_id

    def is_known(self, cluster_id: str) -> bool:
        """Whether this server belongs to that cluster, and a save of it has begun."""
        return cluster_id == self.cluster_id and self.unsaved is None

    def join(self, cluster_id: str, *, has_log: bool) -> None:
        """Join the cluster of a peer that connects, or raise :exc:`WrongCluster`."""
        if has_log or cluster_id not in (self.expected, self.cluster_id):
            raise WrongCluster(
                f"{self._server_id} belongs to cluster {self.cluster_id}, not to "
                f"{cluster_id}"
                if self.cluster_id
                else f"{self._server_id} belongs to no cluster and does not expect "
                f"to join {cluster_id}"
            )
        self.belong_to(cluster_id)

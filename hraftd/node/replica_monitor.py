"""
Tells the operator when replicas differ, and remembers that this node was outvoted.

:mod:`hraftd.server.comparisons` compares the replicas. A restart usually loads the same
wrong data again, so a file in the data directory keeps the node outvoted until a
comparison clears it. The file holds the cluster's id, because a recovery makes one
node's data the truth for a cluster with a new id.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.markers import Marker

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

_log = Logger()

_DISPUTED = (
    "the replicas differ, and no majority of the voters agrees on the data, so nodes "
    "may give different answers. Start or upgrade any voter that is down or older than "
    "0.8.0; if this warning stays, back up each node, and restore the backup that you "
    "trust"
)


def was_outvoted(data_dir: Path, cluster_id: str) -> bool:
    """Return whether a data directory is marked as outvoted in this cluster."""
    # On a full disk, the file stays empty.
    return Marker(data_dir, "outvoted").read() in (b"", cluster_id.encode())


class ReplicaMonitor:
    """Makes a node take part in comparisons, and reports their outcome."""

    def __init__(
        self, server: RaftServer, store: KeyValueStore, data_dir: Path | None
    ) -> None:
        self._server, self._data_dir = server, data_dir
        self._comparisons = server.comparisons
        self._was_outvoted = self._was_disputed = False
        self._comparisons.start(store.checksums, is_outvoted=self._is_marked())
        server.on_change(self._poll)

    def warnings(self) -> list[str]:
        """Return the warning for the status, if there is one."""
        if self._comparisons.is_outvoted:
            return [self._advice()]
        return [_DISPUTED] if self._comparisons.is_disputed else []

    def _advice(self) -> str:
        me, members = self._server.server_id, self._server.configuration.servers
        others = ",".join(one.http for one in members if one.http and one.id != me)
        move = f"move {self._data_dir} aside, " if self._data_dir else ""
        return (
            f"the data of {me} differs from the majority's, so it refuses requests. To "
            f"replace it, stop it, run `hraftd remove {me} --endpoint {others}`, {move}"
            f"and start it with --join {others}"
        )

    def _poll(self) -> None:
        comparisons = self._comparisons
        if comparisons.is_outvoted != self._was_outvoted:
            self._was_outvoted = comparisons.is_outvoted
            self._set_mark(self._was_outvoted)
            if self._was_outvoted:
                _log.error("{advice}", advice=self._advice())
            else:
                _log.info("this node's data agrees with the majority's again")
        if comparisons.is_disputed != self._was_disputed:
            self._was_disputed = comparisons.is_disputed
            if self._was_disputed:
                _log.warn(_DISPUTED)

    def _is_marked(self) -> bool:
        data_dir, cluster_id = self._data_dir, self._server.cluster_id
        if data_dir and cluster_id and was_outvoted(data_dir, cluster_id):
            return True
        self._set_mark(False)
        return False

    def _set_mark(self, is_outvoted: bool) -> None:
        marker = Marker(self._data_dir, "outvoted")
        # Even without the file, a node is compared soon after it starts.
        with suppress(OSError):
            if is_outvoted:
                marker.write((self._server.cluster_id or "").encode())
            else:
                marker.remove()

"""
Tells the operator when replicas differ, and remembers this node's standing.

:mod:`hraftd.server.monitoring.replica_checks` compares the replicas. A restart usually
loads the same wrong data again, so a file in the data directory keeps the node outvoted
or halted until a comparison clears it. The file holds the cluster's id, because a
recovery makes one node's data the truth for a cluster with a new id.

Another file, the ``witness`` marker, names the snapshot with which the node is still an
independent replica after a restart. That file needs no sync: if it is lost or out of
date, or an earlier release has replaced the snapshot, the node only has to be confirmed
again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.markers import MarkerFile
from hraftd.common.releases import CURRENT
from hraftd.server.problems import (
    Disputed,
    Halted,
    Outvoted,
    Problem,
    Uncounted,
    Withholding,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hraftd.common.markers import MarkerName
    from hraftd.common.releases import PeerVersion
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.raft.messages import Snapshot
    from hraftd.server.raft_server import RaftServer

_log = Logger()


def was_outvoted(data_dir: Path, cluster_id: str) -> bool:
    """Return whether a data directory is marked as outvoted in this cluster."""
    return MarkerFile(data_dir, "outvoted").holds(cluster_id)


def _name_of(snapshot: Snapshot) -> bytes:
    return f"{snapshot.last_index} {snapshot.digest.hex()}".encode()


class ReplicaMonitor:
    """Makes a node take part in comparisons, and reports their outcome."""

    def __init__(
        self,
        server: RaftServer,
        store: KeyValueStore,
        data_dir: Path | None,
        version_of: Callable[[str], PeerVersion],
    ) -> None:
        self._server = server
        self._data_dir = data_dir
        self._replica_checks = server.replica_checks
        self._was_outvoted = self._was_halted = self._was_disputed = False
        self._independent_snapshot = MarkerFile(data_dir, "witness")
        #: The snapshot that the marker names, if this process has had that snapshot.
        self._named = server.consensus.log.snapshot
        if self._named is not None and self._independent_snapshot.read() != _name_of(
            self._named
        ):
            self._named = None
        self._replica_checks.start(
            store.checksums,
            is_outvoted=self._is_marked("outvoted"),
            is_halted=self._is_marked("halted"),
            has_own_release=lambda peer: version_of(peer).release == CURRENT.release,
            is_independent=self._named is server.consensus.log.snapshot,
        )
        server.on_change(self._poll)

    def warnings(self) -> list[str]:
        """Return the warnings for the status, in the order in which to act on them."""
        checks = self._replica_checks
        found: list[Problem] = []
        if waiting := checks.withholds_snapshot_from:
            found.append(Withholding(tuple(waiting)))
        if checks.is_outvoted:
            found.append(self._outvoted())
        elif checks.is_halted:
            found.append(Halted())
        elif checks.is_disputed:
            found.append(Disputed())
        if checks.is_uncounted and not checks.is_outvoted:
            found.append(Uncounted())
        return [self._server.advise(problem) for problem in found]

    def _outvoted(self) -> Outvoted:
        server = self._server
        return Outvoted(server.server_id, server.configuration.servers, self._data_dir)

    def _poll(self) -> None:
        checks = self._replica_checks
        if checks.is_outvoted != self._was_outvoted:
            self._was_outvoted = checks.is_outvoted
            self._set_mark("outvoted", self._was_outvoted)
            if self._was_outvoted:
                _log.error("{advice}", advice=self._server.advise(self._outvoted()))
            else:
                _log.info("this node's data agrees with the majority's again")
        if checks.is_halted != self._was_halted:
            self._was_halted = checks.is_halted
            self._set_mark("halted", self._was_halted)
            if self._was_halted:
                _log.error("{advice}", advice=self._server.advise(Halted()))
            else:
                _log.info("a majority agrees on the data again")
        if checks.is_disputed != self._was_disputed:
            self._was_disputed = checks.is_disputed
            if self._was_disputed and not checks.is_halted:
                _log.warn("{advice}", advice=self._server.advise(Disputed()))
        if checks.is_independent:
            self._name_snapshot()

    def _name_snapshot(self) -> None:
        snapshot = self._server.consensus.log.snapshot
        if snapshot is None or snapshot is self._named:
            return
        # A later snapshot comes from the leader, and has yet to replace the state.
        if snapshot.last_index <= self._server.last_applied:
            self._named = snapshot
            with suppress(OSError):
                self._independent_snapshot.write(_name_of(snapshot))

    def _is_marked(self, name: MarkerName) -> bool:
        cluster_id = self._server.cluster_id
        if cluster_id and MarkerFile(self._data_dir, name).holds(cluster_id):
            return True
        self._set_mark(name, False)
        return False

    def _set_mark(self, name: MarkerName, is_set: bool) -> None:
        # Even without the file, a node is compared soon after it starts.
        content = self._server.cluster_id if is_set else None
        MarkerFile(self._data_dir, name).try_to_set(content)

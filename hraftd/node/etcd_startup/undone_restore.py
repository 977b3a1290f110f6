"""
Warns if the cluster replaces the data that a node has just imported from etcd.

Two restores of one snapshot have the same cluster id, unless their tokens differ. If a
majority is left over from the first, it undoes the second. The others cannot refuse:
they would see the same if they had merely been the last to start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.server.identity.cluster_ids import IMPORT_TERM

if TYPE_CHECKING:
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

_log = Logger()


def watch_for_undone_restore(server: RaftServer, store: KeyValueStore) -> None:
    """If the log holds only an import, check the data once the node has caught up."""
    core = server.consensus
    revision = core.log.snapshot_index
    first_term = core.current_term
    is_pending = core.log.last_term == core.log.snapshot_term == IMPORT_TERM
    has_run_before = False

    def poll() -> None:
        nonlocal is_pending, has_run_before
        if is_pending and core.leader_id and not core.has_reached_floor:
            has_run_before = True
        if not (is_pending and server.health.has_caught_up):
            return
        is_pending = False
        # Terms continue from the time of the import, so a lower one began before it.
        term = core.log.term_at(max(revision + 1, core.log.snapshot_index)) or 0
        is_older = has_run_before or term < first_term
        # A bump has raised the revision without any write.
        imported = max(revision, store.history_start or 0)
        if is_older and store.history.revisions.last > imported:
            _log.warn(
                "the cluster has been running since an earlier restore of this "
                "snapshot, so {id} now has its newer keys. If you meant to go back to "
                "the snapshot, back up {id}, stop all members, and restore it with a "
                "new --initial-cluster-token",
                id=server.server_id,
            )

    if is_pending:
        server.on_change(poll)

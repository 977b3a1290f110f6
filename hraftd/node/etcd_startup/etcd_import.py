"""
Creates a node's database from a directory that ``etcdutl snapshot restore`` has made.

Each member stores the same Raft snapshot, whose index is etcd's revision, so keys keep
their revisions. :mod:`hraftd.node.etcd_startup.data_directory` puts the database in its
place.

``--bump-revision`` asks for revisions above all that the old cluster has issued. That
cluster may have jumped to the time of day (:mod:`hraftd.node.kv.indexes`) after the
snapshot was saved. Clocks differ, so the members leave the jump to the first committed
entry, whose term is a time of day
(:meth:`hraftd.node.kv.store.KeyValueStore.apply_no_op`).
"""

from __future__ import annotations

import shutil
import uuid
from contextlib import closing
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.addresses import dialled_address, is_loopback
from hraftd.common.markers import MarkerFile
from hraftd.common.parsing import format_size
from hraftd.common.paths import is_dir
from hraftd.node.etcd_api.snapshots.restoring import RestoredState, Unsuitable
from hraftd.node.etcd_api.snapshots.schema import Damaged
from hraftd.node.etcd_api.snapshots.wal import restored_members
from hraftd.node.kv.indexes import MAX_BUMPED_INDEX, index_warnings, timed_bump
from hraftd.node.recovery import continue_term, write_chunks
from hraftd.node.resources.quota_limit import default_quota
from hraftd.raft.configuration import Configuration, Server, check_server_id
from hraftd.raft.messages import HardState, Snapshot
from hraftd.server.identity.cluster_ids import IMPORT_TERM
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.node.etcd_api.snapshots.wal import RestoredMember
    from hraftd.node.settings import Settings
    from hraftd.node.system import System

_log = Logger()

#: Besides the data and a second copy for its next snapshot, a node needs this much.
_SPARE_DISK_BYTES = 16 << 20

_RESTORE_AGAIN = (
    "correct this node's flags, or restore the snapshot again with the --name, "
    "--initial-cluster and --initial-advertise-peer-urls that the node is given"
)


def members_in(member_dir: Path) -> list[RestoredMember] | None:
    """Return the members in etcd's files; ``None`` unless they were just restored."""
    files = (member_dir / "wal").iterdir() if is_dir(member_dir / "wal") else ()
    logs = [path for path in files if path.suffix == ".wal"]
    if len(logs) != 1:
        return None
    with logs[0].open("rb") as log:
        return restored_members(log)


class EtcdImport:
    """The data and members in a restored directory, once they have been checked."""

    def __init__(
        self,
        member_dir: Path,
        members: list[RestoredMember],
        settings: Settings,
        system: System,
    ) -> None:
        """Read etcd's files; raise ``Unsuitable`` if this node cannot import them."""
        self._id = settings.me.id
        self._system = system
        self._member_ids = sorted(member.id for member in members)
        self._configuration = _configuration_of(members, settings)
        quota = settings.quota or default_quota(system.memory_limit().size)
        path = member_dir / "snap" / "db"
        try:
            with path.open("rb") as file:
                self._state = RestoredState(file, settings.limits, quota)
        except Damaged as error:
            raise Unsuitable(
                f"{path} is damaged ({error}); restore the snapshot again, or another"
            ) from error
        if self._state.bump and self._state.revision >= MAX_BUMPED_INDEX:
            raise Unsuitable(
                f"its revision is not below {MAX_BUMPED_INDEX}; restore the snapshot "
                "again with a smaller --bump-revision"
            )
        needed = 2 * self._state.size + _SPARE_DISK_BYTES
        if (free := shutil.disk_usage(member_dir).free) < needed:
            raise Unsuitable(
                f"it needs {format_size(needed)} of disk space, but "
                f"{format_size(free)} is free; free some space, or enlarge the disk"
            )

    def write(self, directory: Path) -> None:
        """Create the node's files in a directory that has none."""
        state = self._state
        configuration = self._configuration
        # Restoring the same snapshot again gives the same cluster id. With new terms, a
        # member at least cannot vote twice, or take an old entry for a new one.
        term = continue_term(IMPORT_TERM, self._system.time_of_day())
        with closing(Database(directory, self._id, self._system.tuning)) as database:
            database.open()
            content = write_chunks(database, state.chunks())
            snapshot = Snapshot(
                state.revision, IMPORT_TERM, configuration, content.size, content.digest
            )
            # Members that were restored differently must refuse each other.
            servers = [(server.id, server.raft) for server in configuration.servers]
            origin = ascii([self._member_ids, servers, content.digest.hex()])
            cluster_id = str(uuid.uuid5(uuid.NAMESPACE_OID, origin))
            database.write(HardState(term), [], cluster_id, snapshot=snapshot)
        if state.bump:
            known = state.revision - state.bump
            now = term / 1000
            bump = timed_bump(known, now, state.bump)
            for warning in index_warnings(known, now, bump, "--bump-revision"):
                _log.warn("importing a snapshot: {warning}", warning=warning)
        # No older release has reported a revision, so the revision need not rise.
        MarkerFile(directory, "revisions").write(b"%d\n" % term)
        _log.info(
            "converted etcd's snapshot, with {keys} keys at revision {revision}",
            keys=state.key_count,
            revision=state.revision,
        )


def _configuration_of(
    members: list[RestoredMember], settings: Settings
) -> Configuration:
    """Return the restored members, if they agree with this node's flags."""
    me = settings.me
    if len(members) == 1:
        if settings.join:
            raise Unsuitable(
                "it was restored for a cluster of one, but --initial-cluster lists "
                f"other members; {_RESTORE_AGAIN}"
            )
        # A single member is often restored without any flags, under the name "default".
        return Configuration((Server(me.id, me.raft),))
    addresses = {member.name: _addresses_of(member) for member in members}
    has_peer_url = settings.etcd is not None and settings.etcd.has_peer_url
    if me.id not in addresses or (has_peer_url and me.raft not in addresses[me.id]):
        listed = ", ".join(f"{name} at {its[0]}" for name, its in addresses.items())
        raise Unsuitable(
            f"it was restored for {listed}, but this node is {me.id} at {me.raft}; "
            + _RESTORE_AGAIN
        )
    return Configuration(tuple(Server(name, its[0]) for name, its in addresses.items()))


def _addresses_of(member: RestoredMember) -> list[str]:
    """Return a member's peer addresses, the most reachable first."""
    try:
        check_server_id(member.name)
        urls = member.peer_urls or [""]
        addresses = [dialled_address(url.partition("://")[2]) for url in urls]
    except ValueError as error:
        raise Unsuitable(
            f"{error}; restore the snapshot again with another --initial-cluster"
        ) from error
    return sorted(addresses, key=is_loopback)

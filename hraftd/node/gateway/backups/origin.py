"""
Keeps a backup of an unrelated cluster from replacing a cluster's data by mistake.

A cluster's *origins* are the clusters that its data comes from: itself, and those whose
backups led to its last restore. Each is a checksum of the part of a cluster id that no
recovery changes. A backup lists them in its header, and a restore records them in its
name (:mod:`hraftd.node.kv.staged_backup`). Descent counts in one direction only: a
staging cluster that was filled from production accepts production's backups, but not
the other way round.

A new cluster accepts any backup. It still counts as new if it holds only ephemeral keys
and etcd's leased keys, which a restore keeps, and if no command of a replicated class
has run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from zlib import crc32

from hraftd.node.kv.etcd import layout
from hraftd.node.kv.records import INDEX_BYTES, mark_of
from hraftd.server.identity.cluster_ids import ClusterId

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.common.backup_format import BackupHeader
    from hraftd.node.kv.store import KeyValueStore

#: How many origins fit into the name of a restore. The oldest are forgotten first.
_MAX_ORIGINS = 8

_ETCD_BOOKKEEPING = layout.PAUSED, layout.CREATED, layout.COMPACTED, layout.MEMBERS


def _origin_of(cluster_id: str) -> str:
    original = ClusterId.parse(cluster_id).original
    return f"{crc32(original.encode(errors='replace')):08x}"


def is_related(header: BackupHeader, cluster_id: str, store: KeyValueStore) -> bool:
    """Return whether a backup is from this cluster, or from one of its origins."""
    return _origin_of(header.cluster) in (_origin_of(cluster_id), *store.origins)


def was_restored_from(other_id: str, cluster_id: str, store: KeyValueStore) -> bool:
    """Return whether this cluster's data comes from a backup of a separate cluster."""
    origin = _origin_of(other_id)
    return origin != _origin_of(cluster_id) and origin in store.origins


def origins_after(
    header: BackupHeader, cluster_id: str, store: KeyValueStore
) -> tuple[str, ...]:
    """Return the other origins that a cluster has once it has restored a backup."""
    origin = _origin_of(header.cluster)
    if origin in store.origins:
        return store.origins
    if origin == _origin_of(cluster_id):
        return header.origins[:_MAX_ORIGINS]
    return (origin, *header.origins)[:_MAX_ORIGINS]


def has_lasting_keys(store: KeyValueStore) -> Generator[None, None, bool]:
    """Return whether there is more than what running programs put in a new cluster."""
    after = None
    while records := store.page("", after, store.tuning.step_keys).records:
        if any(_is_lasting(key, record) for key, record in records):
            return True
        after = records[-1][0]
        yield
    return False


def _is_lasting(key: str, record: bytes) -> bool:
    if key in _ETCD_BOOKKEEPING or key.startswith((layout.LEASES, layout.LEASED)):
        return False
    if key.startswith(layout.KEYS):
        line = layout.LINE.match(record, INDEX_BYTES)
        if line is not None and line[3] != b"0":
            # It has a lease, so a restore keeps it.
            return False
    return mark_of(record) is None

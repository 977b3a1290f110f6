"""
Chooses a node's quota, and decides when it comes into force.

:mod:`hraftd.node.gateway.writes.quota` enforces the quota. A default quota must not
stop a cluster that grew beyond it with a release that had none. So a node enforces its
default only once it has caught up and found the data within it, or if it has joined a
cluster in which another member enforces a quota. An empty file in the data directory
records that moment for later starts.

Releases before 1.0.0 counted one byte for each character of a key, which is too little
unless the key is ASCII. In the same way, an upgraded node keeps counting like that, and
warns, until it has found the data's real size well within the quota.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from hraftd.common.markers import MarkerFile

if TYPE_CHECKING:
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.resources.memory import MemoryLimit
    from hraftd.node.settings import Settings
    from hraftd.server.raft_server import RaftServer

#: The memory that the default quota sets aside. Raising it would lower the quota of
#: running clusters, and the spare copies below cover the rest of a node's needs.
_BASE_BYTES = 200 << 20
#: While it restores a backup, a node holds its old data and the new data. The rest is
#: for the budgets that grow with the quota, and for a snapshot's view of changed keys.
_COPIES = 4
#: While it installs a snapshot, a node holds its old data and the new data.
_SNAPSHOT_COPIES = 2
_LEAST_DEFAULT_BYTES = 16 << 20

#: The fraction of the quota at which a node starts to warn.
WARN_AT = 0.8


def default_quota(memory_bytes: int) -> int:
    """Return the quota at which a node with this much memory can restore a backup."""
    return max((memory_bytes - _BASE_BYTES) // _COPIES, _LEAST_DEFAULT_BYTES)


def largest_quota(memory_bytes: int) -> int:
    """Return the quota at which a node can still receive a snapshot beside its data."""
    return default_quota(memory_bytes) * _COPIES // _SNAPSHOT_COPIES


class QuotaLimit:
    """
    Says which quota is in force on a node.

    :ivar quota: the quota in bytes, whether or not it is enforced yet.
    :ivar is_default: whether that size was derived from the node's memory.
    """

    def __init__(
        self,
        settings: Settings,
        memory: MemoryLimit,
        server: RaftServer,
        store: KeyValueStore,
    ) -> None:
        self._server = server
        self._store = store
        self.quota = settings.quota or default_quota(memory.size)
        self.is_default = settings.quota is None
        self._marker = MarkerFile(settings.data_dir, "quota")
        self._is_enforced = settings.quota is not None
        with suppress(OSError):
            self._is_enforced = self._is_enforced or self._marker.is_present()
        self._needs_marker = not self._is_enforced
        self._sizes_marker = MarkerFile(settings.data_dir, "key-sizes")
        self._has_sizes_marker = self._sizes_marker.read() is not None
        self._counts_in_full = self._has_sizes_marker or server.cluster_id is None

    def limit(self) -> float:
        """Return the quota in bytes, or infinity if none is enforced."""
        if not self._is_enforced and self._server.health.has_caught_up:
            self._is_enforced = self._store.data_bytes <= self.quota
        return self.quota if self._is_enforced else inf

    def exempt_bytes(self) -> int:
        """Return how much of the data does not count, as before the upgrade."""
        return 0 if self._counts_in_full else self._store.extra_bytes

    def enforce(self) -> None:
        """Enforce the quota from now on, even if the data already exceeds it."""
        self._is_enforced = True

    def save_if_enforced(self) -> None:
        """Record for later starts that the default quota is in force."""
        if self._needs_marker and self._is_enforced:
            # On a full disk, a later attempt may succeed.
            with suppress(OSError):
                self._marker.write()
                self._needs_marker = False

    def end_exemption(self) -> None:
        """Count keys in full from now on, unless writes would soon be refused."""
        if self._server.health.has_caught_up:
            fits = self._store.data_bytes < self.quota * WARN_AT
            self._counts_in_full |= fits or not self._store.extra_bytes
        if self._counts_in_full and not self._has_sizes_marker:
            with suppress(OSError):
                self._sizes_marker.write()
                self._has_sizes_marker = True

"""An alias for :class:`hraftd.server.snapshots.lifecycle.SnapshotPolicy`."""

from hraftd.server.snapshots.lifecycle import SnapshotPolicy

__all__ = ["SnapshotPolicy"]

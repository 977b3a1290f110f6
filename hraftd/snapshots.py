"""An alias for :class:`hraftd.server.snapshots.SnapshotPolicy`."""

from hraftd.server.snapshots import SnapshotPolicy

__all__ = ["SnapshotPolicy"]

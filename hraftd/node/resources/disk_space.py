"""
Monitors free disk space, and restricts writes while the disk is full.

If a node's own data has filled the disk, the node may be unable to recreate its reserve
until you enlarge the disk. In the meantime, it accepts writes only as long as it has
room for another snapshot.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.parsing import format_size
from hraftd.common.periodic import Periodic
from hraftd.interfaces import StorageError
from hraftd.storage.memory_storage import MemoryStorage

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.server.raft_server import RaftServer
    from hraftd.storage.sqlite_storage import SqliteStorage

_log = Logger()

#: Seconds between checks.
_POLL_SECONDS = 1.0

#: Seconds before a node without a disk reserve creates one. A node that runs only
#: briefly does not need a reserve, but checks its free space all the same.
_RESERVE_DELAY = 60.0

#: The warning shown in the log and in the status.
DISK_FULL = (
    "the disk is full; {advice}. While this node is the leader, writes that add data "
    "are refused. Never delete the node's own files to make room, since they may hold "
    "the only copy of a write"
)

_NO_RESERVE = (
    "the node could not reserve disk space, because {reason}; if the disk fills up, "
    "the node cannot start until you free some space"
)


def _advice(data_bytes: float) -> str:
    """Return what to do about a full disk, given how much data may stay on it."""
    if data_bytes in (0, inf):
        return "enlarge the disk, since deleting keys would not free enough space"
    return (
        "enlarge the disk, or delete keys until the data takes less than "
        f"{format_size(data_bytes)}"
    )


def disk_space_monitor(
    server: RaftServer, storage: MemoryStorage | SqliteStorage, clock: IReactorTime
) -> Periodic | None:
    """Return a service that restricts writes on a full disk; ``None`` in memory."""
    if isinstance(storage, MemoryStorage):
        return None
    started_at = clock.seconds()
    was_full: bool | None = False
    problem: str | None = None
    if storage.reserve == 0:
        # The disk was full when the node stopped. Do not let anything fill it again
        # before the first check has finished.
        server.health.record_disk_space(0)
        was_full = None

    def checked(free_bytes: int | None) -> None:
        nonlocal was_full, problem
        server.health.record_disk_space(free_bytes)
        room = storage.room
        advice = _advice(storage.room.data)
        server.health.record_disk_room(
            room.snapshot, room.log, advice, kept=room.kept, can_shrink=room.data > 0
        )
        if storage.reserve_problem not in (None, problem):
            _log.warn(_NO_RESERVE, reason=storage.reserve_problem)
        problem = storage.reserve_problem
        if was_full != (free_bytes is not None):
            was_full = free_bytes is not None
            if was_full:
                _log.warn(DISK_FULL, advice=advice)
            else:
                _log.info("the disk has enough free space again")

    def failed(failure: Failure) -> None:
        # A closed or failed storage is reported elsewhere.
        failure.trap(StorageError, OSError)

    def poll() -> Deferred[None]:
        may_reserve = clock.seconds() >= started_at + _RESERVE_DELAY
        checking = storage.check_free_space(may_reserve=may_reserve)
        return checking.addCallbacks(checked, failed)

    # Large writes, such as a restore, can use up the last free space within a second.
    storage.on_growth = poll
    return Periodic(clock, _POLL_SECONDS, poll)

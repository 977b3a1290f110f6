"""Looks whether the disk of a node has room, and has the node be careful if not."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.periodic import Periodic
from hraftd.interfaces import StorageError
from hraftd.kv.codec import is_delete_only

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.server.raft_server import RaftServer
    from hraftd.storage.sqlite_storage import SqliteStorage

_log = Logger()

#: Seconds between two looks.
_POLL_SECONDS = 1.0

#: Seconds before a node without a reserve makes one. A node that is only tried out
#: needs none.
_NEW_SECONDS = 60.0

#: Seconds between two attempts to let a node lead that may have room, and for each.
_HAND_OVER_EVERY = 60.0
_HAND_OVER_SECONDS = 1.0

#: For the log and the status.
DISK_FULL = (
    "the disk is full, and the node lives on its reserve: enlarge the disk, or delete "
    "keys and take a snapshot; while the node leads, keys can only be deleted"
)

_NO_RESERVE = (
    "the node has no disk reserve, because {reason}; if the disk fills up, the node "
    "cannot start until you free some space"
)


def disk_space_monitor(
    server: RaftServer, storage: SqliteStorage, clock: IReactorTime
) -> Periodic:
    """Return what has a server be careful while the disk has no room."""
    begun = next_hand_over = clock.seconds()
    was_full: bool | None = False
    problem: str | None = None
    if storage.reserve == 0:
        # It was full when the node ended. Until the first look is over, nothing may
        # fill it again.
        server.free_disk_bytes, was_full = 0, None
    server.allowed_when_full = is_delete_only

    def looked(room: int | None) -> None:
        nonlocal was_full, next_hand_over, problem
        server.free_disk_bytes = room
        if storage.reserve_problem not in (None, problem):
            _log.warn(_NO_RESERVE, reason=storage.reserve_problem)
        problem = storage.reserve_problem
        if was_full != (room is not None):
            was_full = room is not None
            if was_full:
                _log.warn(DISK_FULL)
            else:
                _log.info("the disk has room again")
        if was_full and server.leads and clock.seconds() >= next_hand_over:
            next_hand_over = clock.seconds() + _HAND_OVER_EVERY
            server.hand_over(_HAND_OVER_SECONDS)

    def failed(failure: Failure) -> None:
        # A storage that is closed, or has failed, says so elsewhere.
        failure.trap(StorageError, OSError)

    def poll() -> Deferred[None] | None:
        if storage.reserve is None and clock.seconds() < begun + _NEW_SECONDS:
            return None
        return storage.check_free_space().addCallbacks(looked, failed)

    return Periodic(clock, _POLL_SECONDS, poll)

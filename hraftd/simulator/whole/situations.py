"""
The rare situations that schedules must get into, by name.

A line of code can run without the combination that makes it dangerous, so coverage does
not show these. The summary counts each, and a long run fails if one never happens. To
add one, name it here, and count it where the simulator notices it: in a task, or in
:mod:`.probes`.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.testing.testbed.trace import Transcript

#: A run of this many schedules with the default options must have every situation.
LONG_RUN = 1000


class Situation(Enum):
    # Snapshots and long commands.
    WRITE_DURING_SNAPSHOT = "a write during a snapshot"
    SNAPSHOT_DURING_LONG_COMMAND = "a snapshot that arrives during a long command"
    READ_DURING_LONG_COMMAND = "a read during a long command"
    REQUESTS_DURING_LONG_COMMAND = "requests that are aimed at a long command"
    REQUESTS_DURING_LONG_READ = "requests that are aimed at a long read"
    REQUESTS_DURING_SNAPSHOT = "requests that are aimed at a snapshot"

    # The log.
    TRUNCATION = "a truncation of the stored log"
    TRUNCATION_INSIDE_ROW = "a truncation inside a stored row"

    # Disks.
    CUT_DURING_SYNC = "a power cut during a sync"
    KILL_DURING_SYNC = "a kill during a sync"
    CRASH_DURING_REWRITE = "a crash during a compaction, or a save that replaces data"
    FAILED_SAVE = "a save that fails"
    ALL_DISKS_FULL = "a cluster whose disks are all full"
    NO_ROOM_TO_TAKE = "a snapshot that a node has no room to take"
    NO_ROOM_TO_RECEIVE = "a snapshot that a follower has no room to receive"
    HUNG_DISK = "a health check of a node with a hung disk"
    FULL_QUOTA = "a cluster whose quota is full"

    # Replicated classes.
    CALL_DURING_CHECKPOINT = "a call during a checkpoint"
    REPEATED_REMOTE_CALL = "a remote call that is repeated with its key"
    FORGOTTEN_CALL = "a late retry of a remote call that may be forgotten"
    REFUSED_EDIT = "an edit of a class that is refused"

    # Monitoring.
    MONITORED_IN_CALM = "a status request in a settled cluster"

    # Impairments.
    IMPAIRED_NODE = "a client that takes its turn at an impaired node"

    # Comparisons.
    OUTVOTED = "a node that is outvoted"
    HALTED = "a node that halts in a dispute"
    COPIED_FLAW = "a snapshot that spreads a damaged replica"

    # Old disks.
    OLD_DISK_WITH_MINORITY = "a minority that lacks a write, and meets an old disk"
    SLEPT_THROUGH_REPLACEMENT = "a member that sleeps through a replacement"
    OLD_DISK_ASKS_TO_MOVE = "an old disk that asks to move while its successor is down"
    RESTORED_MAJORITY = "a cluster that stays down after its volumes are restored"
    RESTORED_LEADER = (
        "restored volumes that have elected a leader without the newest data"
    )

    # Leaders.
    READ_AT_DEPOSED_LEADER = "a read at a deposed leader"

    # Reads.
    FALLBACK = "a read without a level that falls back to the node's own copy"
    OVERTAKEN_LISTING = "a listing whose keys change between its pages"

    # Writes.
    RETRY_OF_APPLIED_WRITE = "a retry of a write that was already applied"
    SHARED_ENTRY = "several of etcd's writes in one entry"
    ATTEMPT_TOO_OLD = "an attempt whose idempotency key may have been forgotten"

    # Watches.
    WATCH_AT_EDGE = "a watch resumed at the edge of the history"
    WATCH_DURING_LONG_COMMAND = "a watch that begins during a long command"
    WATCHED_SNAPSHOT = "a snapshot that arrives at a node with watchers"
    RESYNC = "a watch that lists the keys again after a gap"

    # Locks.
    ABANDONED_WAIT = "a waiter that leaves a lock's queue"
    LOST_LOCK = "a lock that is lost while it guards work"
    LATE_RENEWAL = "a renewal that is answered late"

    def count(self, transcript: Transcript, who: str) -> None:
        transcript.count(self.value, who, self.value)


NAMES = tuple(situation.value for situation in Situation)


def never_seen(seen: Mapping[str, int]) -> list[str]:
    """Return the names of the situations that have not been counted."""
    return [name for name in NAMES if not seen.get(name)]

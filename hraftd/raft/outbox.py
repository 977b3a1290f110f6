"""
Collects a server's pending work for its driver, and tracks what has been done.

The rules of Raft decide what a server wants to save, send and apply. An :class:`Outbox`
collects that into a :class:`~hraftd.raft.ready.Ready`, and keeps track of what is on
disk. Only one save is under way at a time.

The paper only says that servers write to disk before they respond, and does not
describe this bookkeeping. That is why it is kept apart from the modules that implement
the paper's rules.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.raft.messages import AppendEntries, AppendEntriesResponse
from hraftd.raft.ready import Ready
from hraftd.raft.state import ServerState

if TYPE_CHECKING:
    from hraftd.raft.configuration import Server
    from hraftd.raft.log import Log
    from hraftd.raft.messages import (
        Call,
        Entry,
        HardState,
        Piece,
        Request,
        Response,
        Snapshot,
    )
    from hraftd.raft.ready import ConfirmedRead, Timing

#: The limits for the entries that one Ready hands out to be applied: their weight, and
#: their size in bytes, which only a single entry may exceed. Otherwise a long log would
#: keep everything else waiting.
MAX_COMMITTED = 1024
MAX_COMMITTED_BYTES = 1 << 20

#: Without a backlog, that weight is handed out in this many steps. New entries then get
#: committed between them, and the servers need not take turns to wait for each other.
_STEPS = 8


class Outbox(ServerState):
    """A server's state, plus what is waiting to be saved, sent or applied."""

    def __init__(
        self, server_id: str, hard_state: HardState, log: Log, timing: Timing
    ) -> None:
        super().__init__(server_id, hard_state, log, timing)
        #: The index of the last entry that was handed out to be applied.
        self.handed_out = self.commit_index
        #: Received chunks of a snapshot that are to be saved.
        self.pieces: list[Piece] = []
        #: The installed snapshot that is to be saved, and the one from which the state
        #: machine is to be restored.
        self.installed: Snapshot | None = None
        self.to_restore: Snapshot | None = None
        self._saved_hard_state = self.hard_state
        #: The Ready that the driver is saving.
        self._saving: Ready | None = None
        self._saving_since = 0
        #: The latest value of Ready.servers.
        self._announced: tuple[Server, ...] | None = None

    @property
    def is_vote_saved(self) -> bool:
        """Whether the current term and this server's vote have been saved to disk."""
        saved = self._saved_hard_state
        return (
            saved.current_term == self.current_term
            and saved.voted_for == self.voted_for
            and saved.votes_from == self.votes_from
        )

    @property
    def ticks_saving(self) -> int:
        """How many ticks the disk write in progress has taken; 0 if there is none."""
        return 0 if self._saving is None else self.now - self._saving_since

    @property
    def is_stalled(self) -> bool:
        """Whether the current disk write has taken so long that the disk seems hung."""
        return self.ticks_saving >= self.timing.stall_timeout

    def is_durable(self, request: Request, response: Response) -> bool:
        """
        Whether a response depends only on state that is already on disk.

        Such a response can be sent without waiting for a disk write. A leader whose
        followers are busy writing therefore still gets responses to its heartbeats, and
        does not step down.
        """
        return (
            isinstance(request, AppendEntries)
            and isinstance(response, AppendEntriesResponse)
            and self.is_vote_saved
            and (
                not response.success
                or request.prev_log_index + len(request.entries) <= self.stable_index
            )
        )

    @property
    def has_work(self) -> bool:
        """
        Whether there is something to save, send, fetch or apply.

        While a save is in progress, unsaved entries do not count as work, and neither
        do RPCs that may be sent only after a save: both have to wait for the current
        save to finish. An unsaved term or vote does count: it cannot be saved yet
        either, but the driver must still run to log the change and notify the server's
        listeners.
        """
        return bool(
            self.has_committed
            or self.early_calls
            or self.fetches
            or not self.is_vote_saved
            or (
                self._saving is None
                and (
                    self.stable_index < self.log.last_index
                    or self.calls
                    or self.pieces
                    or self.installed is not None
                )
            )
        )

    @property
    def has_committed(self) -> bool:
        """Whether any committed entries have not been given to the driver yet."""
        return self.handed_out < self.commit_index and (
            self.handed_out < self.stable_index or self._may_apply_unsynced
        )

    @property
    def _may_apply_unsynced(self) -> bool:
        """Whether more entries may be applied before they are on the local disk."""
        if self.to_restore is not None:
            return False
        synced = min(self.stable_index, self.handed_out)
        unsynced = self.log.size_between(synced + 1, self.handed_out)
        return unsynced < self.max_unsynced_bytes

    @property
    def has_backlog(self) -> bool:
        """Whether the state machine needs more than one turn to catch up."""
        weight = self.log.weights.between(self.handed_out, self.commit_index)
        return weight > MAX_COMMITTED or self.to_restore is not None

    def hand_out_committed(self, applied: int | None = None) -> tuple[Entry, ...]:
        """
        Return the next batch of committed entries for the driver to apply.

        The batch may include entries that are not yet on the local disk;
        :attr:`max_unsynced_bytes` limits the total size of such entries.

        :param applied: see :meth:`hraftd.raft.consensus.ConsensusModule.ready`.
        """
        if self.handed_out == self.commit_index:
            return ()
        if self.to_restore is not None:
            return ()
        applied = self.handed_out if applied is None else applied
        most = MAX_COMMITTED if self.has_backlog else MAX_COMMITTED // _STEPS
        fitting = self.log.weights.last_within(applied, most)
        last = min(self.commit_index, max(fitting, applied + 1))
        if last > self.stable_index and not self._may_apply_unsynced:
            last = self.stable_index
        if last <= self.handed_out:
            return ()
        committed = self.log.batch(self.handed_out + 1, MAX_COMMITTED_BYTES, last)
        self.handed_out = committed[-1].index
        self._release_memory()
        return committed

    def _release_memory(self) -> None:
        """Let the log drop old entries that are both applied and on disk."""
        self.log.forget(
            min(self.handed_out, self.stable_index),
            self.timing.memory_entries,
            self.timing.memory_bytes,
        )

    def take_ready(
        self,
        committed: tuple[Entry, ...],
        confirmed_reads: tuple[ConfirmedRead, ...],
        servers: tuple[Server, ...],
    ) -> Ready:
        """Take the work that the driver can do now, and return it as a ``Ready``."""
        hard_state: HardState | None = None
        entries: tuple[Entry, ...] = ()
        chunks: tuple[Piece, ...] = ()
        snapshot: Snapshot | None = None
        calls: tuple[Call, ...] = ()
        if self._saving is None:
            if not self.is_vote_saved:
                hard_state = self.hard_state
            snapshot, self.installed = self.installed, None
            # Saving a snapshot replaces the whole log on disk, so all entries after it
            # are written again.
            saved = self.stable_index if snapshot is None else self.log.snapshot_index
            if saved < self.log.last_index:
                entries = self.log.between(saved + 1, self.log.last_index)
            chunks = tuple(self.pieces)
            self.pieces = []
            calls = tuple(self.calls)
            self.calls = []
        early_calls = tuple(self.early_calls)
        self.early_calls = []
        fetches = tuple(self.fetches)
        self.fetches = []
        ready = Ready(
            hard_state=hard_state,
            entries=entries,
            pieces=chunks,
            snapshot=snapshot,
            calls=calls,
            early_calls=early_calls,
            fetches=fetches,
            committed=committed,
            confirmed_reads=confirmed_reads,
            servers=None if servers == self._announced else servers,
        )
        self._announced = servers
        if ready.must_save:
            self._saving = ready
            self._saving_since = self.now
        return ready

    def saved(self, ready: Ready) -> None:
        """
        Record that the driver has saved everything in this ``Ready`` to disk.

        :raises ValueError: if ``ready`` is not the one that is currently being saved.
        """
        if ready is not self._saving:
            raise ValueError(
                "advance() must be called with the Ready that is currently being saved"
            )
        self._saving = None
        was_applied_first = self.handed_out > self.stable_index
        if ready.hard_state is not None:
            self._saved_hard_state = ready.hard_state
        if ready.snapshot is not None:
            self.stable_index = max(self.stable_index, ready.snapshot.last_index)
        # Some of these entries may have been truncated or replaced since. Only those
        # that the log still has count (etcd 897e1cf).
        for entry in reversed(ready.entries):
            if entry.index > self.log.snapshot_index and self.log.matches(
                entry.index, entry.term
            ):
                self.stable_index = max(self.stable_index, entry.index)
                break
        if was_applied_first:
            self._release_memory()

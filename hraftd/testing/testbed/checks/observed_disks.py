"""
Tracks the contents of all disks, and checks the invariants that depend on them.

:class:`ObservedDisks` is the part of
:class:`~hraftd.testing.testbed.checks.observer.Observer` that checks writes and
messages: no disk loses a committed entry, chunks of different snapshots are never
mixed, and no message is sent before the state that it depends on is on disk.

See Raft 5.1 to 5.4 and 7 ("updated on stable storage before responding"), dissertation
3.8 and 10.2.1 (what must be on disk, and when), and dissertation 5.1 (what a snapshot
replaces).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import Factory, define

from hraftd.raft.invariants import name, require
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    Piece,
    RequestVote,
    RequestVoteResponse,
    Snapshot,
)
from hraftd.raft.snapshot_digest import SnapshotDigest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.raft.configuration import Configuration
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Request, Response
    from hraftd.raft.ready import Ready


@define
class ObservedDisk:
    """The content of one server's disk, across restarts."""

    hard_state: HardState
    entries: dict[int, Entry]
    snapshot: Snapshot | None
    #: The chunks of a snapshot that is being received.
    received: list[Piece] = Factory(list)
    #: The last index that the running server has applied.
    applied: int = 0
    #: The index up to which the server's stable entries have been compared with the
    #: disk.
    compared: int = 0

    @property
    def snapshot_index(self) -> int:
        """The index of the snapshot's last entry; 0 if there is no snapshot."""
        return 0 if self.snapshot is None else self.snapshot.last_index


class ObservedDisks:
    """
    Checks each disk write, and each message that depends on saved state.

    All methods raise :exc:`~hraftd.raft.invariants.InvariantViolated`.

    :ivar committed: all committed entries, by index.
    """

    def __init__(self) -> None:
        self.committed: dict[int, Entry] = {}
        #: The committed configurations, in the order of their indexes.
        self._configurations: dict[int, Configuration] = {}
        #: The chunks of every snapshot that has been on any disk, keyed by digest.
        self._contents: dict[bytes, tuple[Piece, ...]] = {}
        self._disks: dict[str, ObservedDisk] = {}

    def saved(self, server_id: str, ready: Ready) -> None:
        """Check that a save loses no vote and no committed entry (Raft 5.1)."""
        disk = self._disks[server_id]
        if ready.hard_state is not None:
            check_succession(server_id, disk.hard_state, ready.hard_state)
            disk.hard_state = ready.hard_state
        for chunk in ready.pieces:
            if chunk.offset == 0:
                disk.received.clear()
            received = sum(len(one.data) for one in disk.received)
            require(
                chunk.offset == received,
                f"{server_id} wrote a snapshot chunk at offset {chunk.offset}, but "
                f"the next expected offset is {received}",
            )
            disk.received.append(chunk)
        if ready.snapshot is not None:
            self._keep_snapshot(server_id, disk, ready.snapshot, tuple(disk.received))
            disk.received.clear()
            self._replace(server_id, 1, ready.entries)
        elif ready.entries:
            self._replace(server_id, ready.entries[0].index, ready.entries)

    def _replace(self, server_id: str, first: int, entries: tuple[Entry, ...]) -> None:
        """Replace a disk's entries from index ``first`` onwards with ``entries``."""
        disk = self._disks[server_id]
        written = {entry.index: entry for entry in entries}
        # A disk's entries are in index order, with no gaps.
        begin, end = next(iter(disk.entries), 0), next(reversed(disk.entries), 0)
        for index in range(max(first, begin), end + 1):
            lost = disk.entries.pop(index)
            require(
                index <= disk.snapshot_index
                or self.committed.get(index) != lost
                or written.get(index) == lost,
                f"{server_id} deleted {name(lost)} from its disk, although it is "
                "committed",
            )
        before = next(reversed(disk.entries), disk.snapshot_index)
        require(
            not entries or entries[0].index == before + 1,
            f"the log on the disk of {server_id} has a gap after entry {before}",
        )
        disk.entries.update(written)
        disk.compared = min(disk.compared, first - 1)

    def compacted(
        self,
        server_id: str,
        snapshot: Snapshot,
        chunks: Iterable[Piece],
        first_index: int,
    ) -> None:
        """
        Check a snapshot that a server took, and the log entries that it deleted.

        :param first_index: the index at which the log now begins.
        """
        disk = self._disks[server_id]
        require(
            snapshot.last_index <= disk.applied,
            f"{server_id} has a snapshot at index {snapshot.last_index}, but has "
            f"applied entries only up to index {disk.applied}",
        )
        self._keep_snapshot(server_id, disk, snapshot, tuple(chunks))
        for index in [index for index in disk.entries if index < first_index]:
            require(
                index <= snapshot.last_index,
                f"{server_id} deleted {name(disk.entries[index])}, although its "
                f"snapshot at index {snapshot.last_index} does not cover that entry",
            )
            del disk.entries[index]

    def _keep_snapshot(
        self,
        server_id: str,
        disk: ObservedDisk,
        snapshot: Snapshot,
        chunks: tuple[Piece, ...],
    ) -> None:
        """
        Check that a snapshot is complete, and newer than the one it replaces.

        Camunda had a bug that this check would catch (issue 3573).
        """
        self._check_snapshot(server_id, snapshot)
        require(
            snapshot.last_index > disk.snapshot_index,
            f"{server_id} replaced its snapshot at index {disk.snapshot_index} with "
            f"one at index {snapshot.last_index}, which is not newer",
        )
        data = b"".join(chunk.data for chunk in chunks)
        require(
            SnapshotDigest(data).matches(snapshot)
            and self._contents.setdefault(snapshot.digest, chunks) == chunks,
            f"the data stored by {server_id} does not match its snapshot at index "
            f"{snapshot.last_index}",
        )
        disk.snapshot = snapshot

    def _check_snapshot(self, server_id: str, snapshot: Snapshot) -> None:
        """
        Check that a snapshot contains committed entries only.

        The snapshot's configuration must be the latest one at or before its last index,
        because a later configuration might never be committed (a bug seen in
        canonical/raft, issue 250).
        """
        last = self.committed.get(snapshot.last_index)
        require(
            last is not None and last.term == snapshot.last_term,
            f"the snapshot of {server_id} ends with entry {snapshot.last_index} of "
            f"term {snapshot.last_term}, which is not committed",
        )
        indexes = [i for i in self._configurations if i <= snapshot.last_index]
        require(
            bool(indexes)
            and self._configurations[indexes[-1]] == snapshot.configuration,
            f"the snapshot of {server_id} at index {snapshot.last_index} does not "
            "contain the configuration that was in effect at that index",
        )

    def _holds(self, disk: ObservedDisk, index: int, term: int) -> bool:
        """Whether a disk holds this entry, in its log or in its snapshot."""
        entry = disk.entries.get(index)
        if entry is None and index <= disk.snapshot_index:
            # All entries in a snapshot are committed.
            entry = self.committed.get(index)
        return index == 0 or (entry is not None and entry.term == term)

    def noted_commit(self, server_id: str, index: int) -> None:
        """
        Check that a commit index to be stored covers only what is on the disk.

        After a crash, the server applies whichever entries it finds up to that index.
        """
        entry = self.committed.get(index)
        require(
            entry is not None
            and self._holds(self._disks[server_id], index, entry.term),
            f"{server_id} stores {index} as its commit index, but the committed entry "
            "with that index is not on its disk",
        )

    def called(self, server_id: str, request: Request) -> None:
        """Check that an RPC's sender has saved its term and its vote for itself."""
        if isinstance(request, RequestVote) and request.pre_vote:
            return
        saved = self._disks[server_id].hard_state
        require(
            saved.current_term > request.term
            or (saved.current_term, saved.voted_for) == (request.term, server_id),
            lambda: (
                f"{server_id} sent a request in term {request.term} before saving "
                f"that term and its vote: its disk has term {saved.current_term} and "
                f"a vote for {saved.voted_for}"
            ),
        )
        if isinstance(request, InstallSnapshot):
            chunks = self._contents.get(request.snapshot.digest, ())
            require(
                request.piece in chunks
                and request.done is (request.piece == chunks[-1]),
                f"{server_id} sent a chunk that is not part of its snapshot at index "
                f"{request.snapshot.last_index} (offset {request.piece.offset})",
            )

    def answered(self, server_id: str, request: Request, response: Response) -> None:
        """
        Check that the state acknowledged by a response is already on disk.

        The check is skipped if the server has already saved a later term than the
        request's, because it may since have replaced the entries that it accepted. Such
        a response is equivalent to one that was sent earlier and delayed by the
        network.
        """
        disk = self._disks[server_id]
        if disk.hard_state.current_term > request.term:
            return
        match request, response:
            case RequestVote(pre_vote=False), RequestVoteResponse(vote_granted=True):
                saved = disk.hard_state
                require(
                    (saved.current_term, saved.voted_for)
                    == (request.term, request.candidate_id),
                    lambda: (
                        f"{server_id} voted for {request.candidate_id} in term "
                        f"{request.term}, but the vote is not on its disk"
                    ),
                )
            case AppendEntries(), AppendEntriesResponse(success=True):
                promised = [(entry.index, entry.term) for entry in request.entries]
                promised.append((request.prev_log_index, request.prev_log_term))
                require(
                    disk.hard_state.current_term == request.term
                    and all(self._holds(disk, *entry) for entry in promised),
                    lambda: (
                        f"{server_id} acknowledged entries from {request.leader_id} "
                        f"in term {request.term} that are not on its disk"
                    ),
                )
            case InstallSnapshot(snapshot=snapshot), InstallSnapshotResponse(
                next_offset=offset
            ) if offset == snapshot.size:
                require(
                    disk.hard_state.current_term == request.term
                    and self._holds(disk, snapshot.last_index, snapshot.last_term),
                    f"{server_id} acknowledged a snapshot from {request.leader_id} at "
                    f"index {snapshot.last_index} that is not on its disk",
                )
            case _:
                pass


def check_succession(
    server_id: str, before: HardState, after: HardState | ConsensusModule
) -> None:
    """
    Check that the term never decreases and a vote never changes within a term.

    See Raft 5.2.
    """
    require(
        after.current_term > before.current_term
        or (
            after.current_term == before.current_term
            and before.voted_for in (None, after.voted_for)
        ),
        lambda: (
            f"{server_id} went from term {before.current_term} with a vote for "
            f"{before.voted_for} to term {after.current_term} with a vote for "
            f"{after.voted_for}"
        ),
    )

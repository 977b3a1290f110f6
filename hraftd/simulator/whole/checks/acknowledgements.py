"""
Checks that a power cut could never take back what a node has acknowledged.

A real power cut shows such a bug only if it strikes within a millisecond, and at a
majority. So each vote and each acknowledgement is compared with what the node's disk
has synced at that moment (:mod:`.synced_log`), and again after every later sync. The
latter covers a crash between any two transactions of a save or a compaction.
"""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING

from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.synced_log import SyncedLog
from hraftd.simulator.whole.probes import alongside, before
from hraftd.simulator.whole.system.syncs import can_intercept_sqlite

if TYPE_CHECKING:
    from collections import Counter
    from pathlib import Path

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import IStorage
    from hraftd.raft.messages import Request, Response
    from hraftd.server.raft_server import RaftServer
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.system.volume import Volume


class Acknowledgements:
    """What one run of a node with a disk has promised."""

    _server: RaftServer

    def __init__(
        self,
        name: str,
        volume: Volume,
        data_dir: Path,
        acknowledged: Counter[tuple[str, int, str]],
        verdict: Verdict,
    ) -> None:
        self._name = name
        self._volume = volume
        self._acknowledged = acknowledged
        self._verdict = verdict
        can_read = hasattr(sqlite3.Connection, "deserialize")
        self._is_possible = can_read and can_intercept_sqlite()
        self._log = SyncedLog(volume, data_dir / "hraftd.sqlite3")
        #: The term and the candidate of the latest vote.
        self._vote: tuple[int, str] | None = None
        #: The latest leader's term, and the index and term of the highest entry.
        self._entry = 0, 0, 0

    def attach_to_storage(self, storage: IStorage) -> None:
        """Observe a storage, before the server looks up its optional methods."""
        before(storage, "note_committed", self._noting)

    def attach_to(self, server: RaftServer) -> None:
        """Observe the responses and the commits of a server that has just started."""

        def handling(response: Deferred[Response], request: Request) -> None:
            response.addCallback(self._responding, request)

        self._server = server
        self.synced(is_wal=False)
        alongside(server, "handle", handling)
        before(server.consensus, "commit_to", self._committing)

    def synced(self, *, is_wal: bool) -> None:
        """Check that a node could start from the synced data, and keep its word."""
        try:
            if self._is_possible:
                self._log.refresh(only_wal=is_wal)
        except sqlite3.DatabaseError as error:
            self._fail(f"could not start after a power cut: {error}")
        self._check()

    def _responding(self, response: Response, request: Request) -> Response:
        match request, response:
            case RequestVote(pre_vote=False), RequestVoteResponse(vote_granted=True):
                self._vote = request.term, request.candidate_id
            case AppendEntries(entries=(*_, last)), AppendEntriesResponse(success=True):
                self._record(request, last.index, last.term)
            case AppendEntries(), AppendEntriesResponse(success=True):
                self._record(request, request.prev_log_index, request.prev_log_term)
            case InstallSnapshot(snapshot=snapshot), InstallSnapshotResponse():
                if response.next_offset == snapshot.size:
                    self._record(request, snapshot.last_index, snapshot.last_term)
        self._check()
        return response

    def _record(
        self, request: AppendEntries | InstallSnapshot, index: int, term: int
    ) -> None:
        key = request.leader_id, request.term, self._name
        self._acknowledged[key] = max(self._acknowledged[key], index)
        self._entry = max(self._entry, (request.term, index, term))

    def _check(self) -> None:
        log = self._log
        vote = self._vote
        term, index, entry_term = self._entry
        # A later term ends the vote, and its leader may replace the entries.
        if vote and log.term <= vote[0] and (log.term, log.vote) != vote:
            self._fail(f"would lose its vote for {vote[1]} in term {vote[0]}")
        if log.term < term or (log.term == term and not log.holds(index, entry_term)):
            self._fail(f"would lose entry {index}, acknowledged in term {term}")

    def _committing(self, index: int) -> None:
        """Check that a leader counts only acknowledgements and its own synced log."""
        server = self._server
        term = server.consensus.led_term
        me = self._name
        if term is None or index <= server.consensus.commit_index:
            return
        acknowledged = self._acknowledged
        voters = server.configuration.voter_ids
        holders = {each for each in voters if acknowledged[me, term, each] >= index}
        if self._log.holds(index, term):
            holders |= voters & {me}
        if 2 * len(holders) <= len(voters):
            self._fail(f"commits entry {index}, synced only by {sorted(holders)}")

    def _noting(self, index: int) -> None:
        """Check that a commit index to be stored covers only synced entries."""
        # After a crash, the node applies whichever entries it finds up to that index.
        log = self._server.consensus.log
        if index < log.snapshot_index:
            return
        if not self._log.holds(index, log.term_at(index) or 0):
            self._fail(f"stores {index} as its commit index before syncing that entry")

    def _fail(self, details: str) -> None:
        # The code of a node that has crashed runs on until it returns.
        if self._is_possible and not self._volume.is_frozen:
            self._verdict.fail(Promise.ACKNOWLEDGED, f"{self._name} {details}")

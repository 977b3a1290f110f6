"""
Raft with snapshots and membership changes: all eight steps of the course.

This is :mod:`.solution`, continued with section 7 of the paper and chapter 4 of the
dissertation. A snapshot travels in one piece, and servers come and go one at a time,
so there is no joint consensus. Look for "Step 7" and "Step 8" to see what has changed.
"""

from collections.abc import Callable

from hraftd.course.host import (
    Configuration,
    Host,
    InstallSnapshot,
    InstallSnapshotResponse,
    Saved,
    Snapshot,
)
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    NoOp,
    RequestVote,
    RequestVoteResponse,
)

#: Seconds between heartbeats.
HEARTBEAT = 0.05
#: The range of election timeouts, in seconds.
ELECTION_TIMEOUT = (0.15, 0.3)


class Server:
    def __init__(self, me: str, peers: list[str], host: Host, saved: Saved) -> None:
        # Step 8: ``peers`` is not needed, since the first snapshot names the founders.
        self.me = me
        self.host = host
        # Persistent state. Call save() after each change.
        self.current_term = 0
        self.voted_for: str | None = None
        self.log: list[Entry] = []  # The entries after the snapshot.
        self.snapshot = Snapshot()
        # Volatile state.
        self.role = "follower"
        self.commit_index = 0
        self.last_applied = 0
        self.votes: set[str] = set()
        self.next_index: dict[str, int] = {}
        self.match_index: dict[str, int] = {}
        self.reads: dict[Entry, Callable[[], None]] = {}
        self.restore(saved)
        self.reset_election_timer()

    def last_index(self) -> int:
        """Step 7: return the index of the last entry, which may be in the snapshot."""
        return self.snapshot.last_index + len(self.log)

    def position(self, index: int) -> int:
        """Step 7: return where ``log`` has the entry with this index."""
        return index - self.snapshot.last_index - 1

    def term_at(self, index: int) -> int:
        """
        Return the term of an entry, or 0 if it is missing or has been discarded.

        Step 7: the snapshot remembers the term of its last entry.
        """
        if index == self.snapshot.last_index:
            return self.snapshot.last_term
        is_in_log = self.snapshot.last_index < index <= self.last_index()
        return self.log[self.position(index)].term if is_in_log else 0

    def has(self, index: int, term: int) -> bool:
        """Step 7: a discarded entry is committed, so it matches any leader's."""
        return index < self.snapshot.last_index or self.term_at(index) == term

    def save(self) -> None:
        self.host.save(
            Saved(self.current_term, self.voted_for, self.log, self.snapshot)
        )

    def restore(self, saved: Saved) -> None:
        """
        Step 5: continue from what was saved before the crash.

        Step 7: the state machine begins with the snapshot.
        """
        self.current_term = saved.current_term
        self.voted_for = saved.voted_for
        self.log = list(saved.log)
        self.snapshot = saved.snapshot
        self.load_snapshot()

    # Elections (5.2).

    def reset_election_timer(self) -> None:
        """Step 1: wait for a random time, so that one server is usually the first."""
        self.host.set_timer(self.host.random.uniform(*ELECTION_TIMEOUT))

    def observe_term(self, term: int) -> None:
        """
        Step 1: if a message has a higher term, become a follower in that term.

        A leader then needs an election timer instead of its heartbeat timer.
        """
        if term > self.current_term:
            if self.role == "leader":
                self.reset_election_timer()
            self.current_term = term
            self.voted_for = None
            self.role = "follower"
            self.save()

    def on_timer(self) -> None:
        """
        Step 1: a leader sends heartbeats; any other server starts an election.

        Step 8: a server that has not been added, or has been removed, only waits.
        """
        if self.role == "leader":
            self.broadcast()
            return
        self.reset_election_timer()
        if not self.is_needed():
            return
        self.current_term += 1
        self.role = "candidate"
        self.voted_for = self.me
        self.votes = {self.me}
        self.save()
        last = self.last_index()
        request = RequestVote(self.current_term, self.me, last, self.term_at(last))
        for peer in self.peers():
            self.host.send(peer, request)

    def on_request_vote(self, request: RequestVote) -> RequestVoteResponse:
        """
        Step 1: vote for at most one candidate in the current term.

        Only a vote that is granted resets the election timer.

        Step 3: refuse a candidate whose log is less up-to-date than this one (5.4.1).
        """
        self.observe_term(request.term)
        mine = self.term_at(self.last_index()), self.last_index()
        granted = (
            request.term == self.current_term
            and self.voted_for in (None, request.candidate_id)
            and (request.last_log_term, request.last_log_index) >= mine
        )
        if granted:
            self.voted_for = request.candidate_id
            self.save()
            self.reset_election_timer()
        return RequestVoteResponse(self.current_term, granted)

    def on_vote_response(
        self, peer: str, request: RequestVote, response: RequestVoteResponse
    ) -> None:
        """
        Step 1: count the votes of this election, and lead if they are a majority.

        Step 2: a new leader initializes ``next_index`` and ``match_index``.

        Step 8: count only members. A no-op lets the leader begin changes soon.
        """
        self.observe_term(response.term)
        if self.role != "candidate" or request.term != self.current_term:
            return
        if response.vote_granted:
            self.votes.add(peer)
        members = self.members()
        if len(self.votes & members) > len(members) // 2:
            self.role = "leader"
            self.next_index = dict.fromkeys(self.peers(), self.last_index() + 1)
            self.match_index = dict.fromkeys(self.peers(), 0)
            self.on_command(NoOp())

    # Replication (5.3).

    def on_command(self, command: bytes | NoOp) -> None:
        """Step 2: a leader appends a client's command; any other server ignores it."""
        if self.role == "leader":
            self.log.append(Entry(self.last_index() + 1, self.current_term, command))
            self.save()
            self.broadcast()

    def broadcast(self) -> None:
        """Step 1: send AppendEntries to every peer, and schedule the next heartbeat."""
        for peer in self.peers():
            self.replicate(peer)
        self.host.set_timer(HEARTBEAT)

    def replicate(self, peer: str) -> None:
        """
        Step 1: send a peer an AppendEntries without entries.

        Step 2: include the entries from its ``next_index`` on, as a tuple.

        Step 7: if one of them has been discarded, send the snapshot instead.
        """
        prev = self.next_index[peer] - 1
        if prev < self.snapshot.last_index:
            install = InstallSnapshot(self.current_term, self.me, self.snapshot)
            self.host.send(peer, install)
            return
        request = AppendEntries(
            term=self.current_term,
            leader_id=self.me,
            prev_log_index=prev,
            prev_log_term=self.term_at(prev),
            entries=tuple(self.log[self.position(prev + 1) :]),
            leader_commit=self.commit_index,
        )
        self.host.send(peer, request)

    def follow(self, term: int) -> bool:
        """Follow a leader and return True, unless its term is over."""
        self.observe_term(term)
        if term < self.current_term:
            return False
        self.role = "follower"
        self.reset_election_timer()
        return True

    def on_append_entries(self, request: AppendEntries) -> AppendEntriesResponse:
        """
        Step 1: refuse the leader of an earlier term, and follow any other.

        Step 2: if the log has the preceding entry, append the entries that it lacks,
        and commit what the leader has committed.

        Step 3: delete entries that conflict with the leader's.
        """
        if not self.follow(request.term):
            return AppendEntriesResponse(self.current_term, False)
        if not self.has(request.prev_log_index, request.prev_log_term):
            return AppendEntriesResponse(self.current_term, False)
        # A late request may bring fewer entries than the log has. Keep the others.
        new = [one for one in request.entries if not self.has(one.index, one.term)]
        if new:
            self.log[self.position(new[0].index) :] = new
            self.save()
        # Beyond the request's last entry, the log may still differ from the leader's.
        last = request.prev_log_index + len(request.entries)
        self.commit(min(request.leader_commit, last))
        return AppendEntriesResponse(self.current_term, True)

    def on_append_response(
        self, peer: str, request: AppendEntries, response: AppendEntriesResponse
    ) -> None:
        """
        Step 1: notice a higher term.

        Step 2: after a yes, record what the peer has, and commit what a majority has.

        Step 3: after a no, try again from further back.
        """
        self.observe_term(response.term)
        if self.role != "leader" or request.term != self.current_term:
            return
        if response.success:
            # The log may have grown since. Only the request says what the peer has.
            self.record_match(peer, request.prev_log_index + len(request.entries))
        elif request.prev_log_index == self.next_index[peer] - 1:
            self.next_index[peer] -= 1
            self.replicate(peer)

    def record_match(self, peer: str, index: int) -> None:
        """Step 2: record that a peer has the log up to an index."""
        self.match_index[peer] = max(self.match_index[peer], index)
        self.next_index[peer] = self.match_index[peer] + 1
        self.count_replicas()

    # Commitment (5.4) and reads (8).

    def count_replicas(self) -> None:
        """
        Step 2: commit the last entry that a majority has.

        Step 4: do so only if it is of the current term. Figure 8 shows why.

        Step 8: count only members, which may exclude the leader. It steps down once its
        removal is committed.
        """
        reached = self.match_index | {self.me: self.last_index()}
        matched = sorted((reached[name] for name in self.members()), reverse=True)
        index = matched[len(matched) // 2]
        if self.term_at(index) == self.current_term:
            self.commit(index)
        if not self.is_needed():
            self.role = "follower"
            self.reset_election_timer()

    def commit(self, index: int) -> None:
        """
        Step 2: raise ``commit_index``, and apply each committed entry once, in order.

        Step 6: answer the reads that were waiting for these entries.
        """
        self.commit_index = max(self.commit_index, index)
        while self.last_applied < self.commit_index:
            self.last_applied += 1
            entry = self.log[self.position(self.last_applied)]
            self.host.apply(entry)
            if entry in self.reads:
                self.reads.pop(entry)()

    def on_read(self, answer: Callable[[], None]) -> None:
        """
        Step 6: a leader calls ``answer()`` once its state machine is surely up to date.

        It may have been replaced without knowing it. The simplest proof that it still
        leads is to commit a new entry, with ``NoOp()`` as its command.
        """
        if self.role == "leader":
            self.on_command(NoOp())
            self.reads[self.log[-1]] = answer

    # Snapshots (7).

    def on_compact(self, data: bytes) -> None:
        """
        Step 7: replace the applied entries with a snapshot of the state machine.

        Step 8: include the configuration as of that point, which may not be the latest.
        """
        index = self.last_applied
        members = self.members_at(index)
        self.adopt(Snapshot(index, self.term_at(index), data, members))

    def adopt(self, snapshot: Snapshot) -> None:
        """Step 7: save a newer snapshot, and keep only entries that continue it."""
        continues = self.term_at(snapshot.last_index) == snapshot.last_term
        suffix = self.log[self.position(snapshot.last_index + 1) :]
        self.log = suffix if continues else []
        self.snapshot = snapshot
        self.save()

    def load_snapshot(self) -> None:
        """Step 7: let the state machine skip the entries of the snapshot."""
        self.host.load(self.snapshot)
        self.commit_index = self.last_applied = self.snapshot.last_index
        self.reads.clear()  # Their entries may be among those.

    def on_install_snapshot(self, request: InstallSnapshot) -> InstallSnapshotResponse:
        """Step 7: install the current leader's snapshot, if it is ahead."""
        is_new = request.snapshot.last_index > self.last_applied
        if self.follow(request.term) and is_new:
            self.adopt(request.snapshot)
            self.load_snapshot()
        return InstallSnapshotResponse(self.current_term)

    def on_snapshot_response(
        self, peer: str, request: InstallSnapshot, response: InstallSnapshotResponse
    ) -> None:
        """Step 7: the peer now has the snapshot that was sent, which may be old."""
        self.observe_term(response.term)
        if self.role == "leader" and request.term == self.current_term:
            self.record_match(peer, request.snapshot.last_index)

    # Membership (dissertation 4.1, 4.2.2).

    def members_at(self, index: int) -> frozenset[str]:
        """
        Step 8: return the configuration as of an entry.

        It is always read from the log, so it cannot outlive its entry.
        """
        for entry in reversed(self.log[: self.position(index + 1)]):
            if isinstance(entry.payload, Configuration):
                return entry.payload.members
        return self.snapshot.members

    def members(self) -> frozenset[str]:
        """Step 8: the latest configuration counts, even before it is committed."""
        return self.members_at(self.last_index())

    def peers(self) -> list[str]:
        return sorted(self.members() - {self.me})

    def is_needed(self) -> bool:
        """Step 8: until its removal is committed, a server may have to lead."""
        return self.me in self.members() | self.members_at(self.commit_index)

    def may_change(self) -> bool:
        """Step 8: wait for the previous change, and for a commit in this term."""
        return (
            self.role == "leader"
            and self.members() == self.members_at(self.commit_index)
            and self.term_at(self.commit_index) == self.current_term
        )

    def on_add_server(self, name: str) -> None:
        """Step 8: append a configuration with this server, or ignore the request."""
        if self.may_change():
            self.next_index[name] = self.last_index() + 1
            self.match_index[name] = 0
            self.on_command(Configuration(self.members() | {name}))

    def on_remove_server(self, name: str) -> None:
        """Step 8: append a configuration without this server, or ignore the request."""
        if self.may_change():
            self.on_command(Configuration(self.members() - {name}))

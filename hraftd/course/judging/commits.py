"""
Checks that commits and reads follow from what a server has been told (Raft 5.4, 8).

A guess is usually right, so waiting for it to do harm would take too many histories.
"""

import sys
from itertools import pairwise

from attrs import Factory, define, frozen

from hraftd.course.host import InstallSnapshot, Snapshot
from hraftd.course.judging.rules import COMMIT_RULE_STEP, Broken
from hraftd.course.judging.turns import (
    COMMAND_PREFIX,
    LEADER_REQUESTS,
    Disk,
    Message,
    Roster,
    Turn,
    has_entry,
    label,
    last_index,
    log_end,
)
from hraftd.raft.messages import Entry

#: Stands for the leader's own progress, which is never what a majority lacks.
_EVERYTHING = sys.maxsize


@define
class _Responses:
    """What a leader has learned from each of its peers in one term."""

    #: The last index that the peer has confirmed.
    match_index: dict[str, int] = Factory(dict)
    #: The latest event that sent a request to which the peer has responded.
    asked_in: dict[str, int] = Factory(dict)


@frozen
class _Read:
    """A client's read, and the state of the cluster when it arrived."""

    server: str
    #: The index of the last write that had been applied, which the read must see.
    last_write: int
    peer_disks: list[Disk]
    #: The server's latest configuration.
    roster: Roster


class Commits:
    """What has been committed in one history, and what each server knows about it."""

    def __init__(self, disks: dict[str, Disk], step: int, is_strict: bool) -> None:
        """:param is_strict: whether a guess fails even where it does no harm."""
        self._disks = disks
        self._step = step
        self._is_strict = is_strict
        #: The entries that any server has applied.
        self.log: list[Entry] = []
        self.last_applied = dict.fromkeys(disks, 0)
        #: For each server, the highest index that it can know to be committed.
        self.proven = dict.fromkeys(disks, 0)
        #: By leader, and then by term.
        self._responses: dict[str, dict[int, _Responses]] = {name: {} for name in disks}
        #: The reads that wait for an answer, by the number of their event.
        self.reads: dict[int, _Read] = {}

    def highest_match_index(self, leader: str) -> int:
        """Return the highest index that any peer has ever confirmed to a leader."""
        terms = self._responses[leader].values()
        indexes = [index for term in terms for index in term.match_index.values()]
        return max(indexes, default=0)

    def check(self, turn: Turn) -> None:
        """Check what a server applies, announces as committed, and answers."""
        me = turn.event.server
        if len(turn.disk.rosters) > 1:
            # A new configuration may commit entries without any further response.
            self._prove(me, turn.disk.current_term)
        progress = [self.last_applied[me], *map(last_index, turn.applied)]
        for applied in turn.applied:
            if isinstance(applied, Snapshot):
                self.last_applied[me] = applied.last_index
            else:
                is_follower = turn.event.kind in LEADER_REQUESTS
                self._check_apply(me, applied, is_follower)
        for sent in turn.sent:
            if sent.kind == "AppendEntries":
                # A leader may announce a commit before it applies the entry.
                commit_index = sent.request.leader_commit
                for entry in turn.disk.log[self.last_applied[me] : commit_index]:
                    self._check_commit(me, entry, is_follower=False)
        for read_event, applied_in_turn in turn.answered.items():
            if read_event in self.reads:
                self._check_read(read_event, progress[applied_in_turn])

    def record_event(self, turn: Turn) -> None:
        """Record what an event tells its server, or makes it forget, before a check."""
        me = turn.event.server
        kind = turn.event.kind
        message = turn.message
        if kind == "crash":
            self.last_applied[me] = 0
        elif kind == "read":
            writes = [entry.index for entry in self.log if _is_write(entry)]
            disks = [disk for name, disk in self._disks.items() if name != me]
            read = _Read(me, max(writes, default=0), disks, turn.disk.rosters[-1])
            self.reads[turn.event.number] = read
        elif message and kind == "AppendEntries":
            self.proven[me] = max(self.proven[me], message.request.leader_commit)
        elif message and kind == "InstallSnapshot":
            self.proven[me] = max(self.proven[me], message.request.snapshot.last_index)
        elif message and kind in ("AppendEntriesResponse", "InstallSnapshotResponse"):
            self._record_response(me, message)

    def _record_response(self, me: str, message: Message) -> None:
        """Record what a leader learns from a response."""
        request = message.request
        peer = message.sender
        if message.response.term != request.term:
            return
        responses = self._responses[me].setdefault(request.term, _Responses())
        asked_in = responses.asked_in
        match_index = responses.match_index
        asked_in[peer] = max(asked_in.get(peer, 0), message.asked_in)
        if not message.is_yes:
            return
        if isinstance(request, InstallSnapshot):
            last_sent = request.snapshot.last_index
        else:
            last_sent = request.prev_log_index + len(request.entries)
        match_index[peer] = max(match_index.get(peer, 0), last_sent)
        self._prove(me, request.term)

    def _prove(self, me: str, term: int) -> None:
        """Work out what a leader may now commit (figure 2, Leaders, last rule)."""
        if term not in self._responses[me]:
            return
        match_index = self._responses[me][term].match_index
        proven = self._replicated(me, match_index)
        older = [entry for entry in self._disks[me].log if entry.term < term]
        if proven <= len(older) and self._step >= COMMIT_RULE_STEP:
            # An entry of an older term counts only if every server has it (5.4.2).
            proven = min(match_index.get(name, 0) for name in self._disks if name != me)
        self.proven[me] = max(self.proven[me], proven)

    def _replicated(self, me: str, match_index: dict[str, int]) -> int:
        """
        Return the highest index that a majority of the members has.

        An earlier configuration still counts for the entries before its successor's.
        """
        reached = match_index | {me: _EVERYTHING}
        rosters = self._disks[me].rosters
        replicated = rosters[-1].reached_by_majority(reached)
        for roster, successor in pairwise(rosters):
            index = min(roster.reached_by_majority(reached), successor.index - 1)
            replicated = max(replicated, index)
        return replicated

    def _check_apply(self, me: str, entry: Entry, is_follower: bool) -> None:
        """Check that an entry is next, and is committed (figure 2, All Servers)."""
        self.last_applied[me] += 1
        expected = self.last_applied[me]
        if entry.index != expected:
            reason = f"{me} applies {label(entry)}, but entry {expected} is next."
            raise Broken("order", reason, "commit")
        self._check_commit(me, entry, is_follower)
        if entry.index > len(self.log):
            self.log.append(entry)

    def _check_commit(self, me: str, entry: Entry, is_follower: bool) -> None:
        """Check that a commit is safe and proven (5.4), or blame the likeliest rule."""
        harm = self._harm_of_commit(entry)
        if not harm:
            if entry.index <= self.proven[me] or not self._is_strict:
                return
            harm = "nothing that it has been told proves that this entry is committed"
        reason = f"{me} commits {label(entry)}, but {harm}."
        if is_follower:
            raise Broken("follow", reason, "commit")
        disk = self._disks[me]
        if not has_entry(disk, entry):
            raise Broken("save", reason, "on_command")
        responses = self._responses[me].get(disk.current_term, _Responses())
        is_replicated = entry.index <= self._replicated(me, responses.match_index)
        if is_replicated and entry.term < disk.current_term:
            raise Broken("figure 8", reason, "count_replicas")
        suspects = "count_replicas", "on_vote_response", "replicate"
        raise Broken("replicas", reason, *suspects)

    def _harm_of_commit(self, entry: Entry) -> str | None:
        """Say how a commit violates State Machine Safety or Leader Completeness."""
        if entry.index <= len(self.log):
            other = self.log[entry.index - 1]
            if entry == other:
                return None
            return f"another server has applied {label(other)}"
        if _is_write(entry) and any(old.payload == entry.payload for old in self.log):
            return "the same command has been applied before"
        ends = {name: log_end(disk) for name, disk in self._disks.items()}
        for rival, disk in self._disks.items():
            voters = [
                name for name in sorted(disk.members) if ends[name] <= ends[rival]
            ]
            if disk.rosters[-1].has_majority(voters) and not has_entry(disk, entry):
                return f"{', '.join(voters)} could elect {rival}, which lacks it"
        return None

    def _check_read(self, read_event: int, last_applied: int) -> None:
        """Check that a read, answered at ``last_applied``, is linearizable (8)."""
        read = self.reads.pop(read_event)
        me = read.server
        later = [it for it in self._disks[me].rosters if it.index > read.roster.index]
        # The terms in which it has proved that it still leads (dissertation 6.4), to
        # any configuration that it has had since the read arrived.
        terms = [
            term
            for term, responses in self._responses[me].items()
            for roster in [read.roster, *later]
            if roster.reached_by_majority(responses.asked_in | {me: _EVERYTHING})
            >= read_event
        ]
        unapplied = list(filter(_is_write, self._disks[me].log[last_applied:]))
        if last_applied < read.last_write:
            write = self.log[read.last_write - 1]
            flaw = f"without {label(write)}, which was applied before it"
        elif not self._is_strict or self._has_applied_newer_entry(read, last_applied):
            return
        elif not terms:
            flaw = "before a majority has responded to a request that was sent after it"
        elif unapplied and unapplied[0].term < min(terms):
            flaw = f"without {label(unapplied[0])}, which may have been committed"
        else:
            return
        raise Broken("read", f"{me} answers a read {flaw}.", "on_read", "commit")

    def _has_applied_newer_entry(self, read: _Read, last_applied: int) -> bool:
        """
        Return whether a server has applied an entry that no peer had before a read.

        That entry was committed after the read arrived, so the server's state is recent
        enough, whoever leads now. The answer may come just before the entry is applied.
        """
        index = min(last_applied + 1, self.last_applied[read.server])
        if index == 0:
            return False
        entry = self.log[index - 1]
        return not any(has_entry(disk, entry) for disk in read.peer_disks)


def _is_write(entry: Entry) -> bool:
    """Return whether an entry holds a client's command, rather than a no-op."""
    return isinstance(entry.payload, bytes) and entry.payload.startswith(COMMAND_PREFIX)

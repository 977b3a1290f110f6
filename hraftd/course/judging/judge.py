"""
Judges what servers receive, send, save and apply (Raft figure 2, 5.1 to 5.4).

The judge never looks inside a server. Each check is made as early as possible: at the
broken promise, and not at the lost write that might follow from it much later.
"""

from collections import defaultdict
from itertools import filterfalse

from hraftd.course.host import InstallSnapshot, Saved, Snapshot
from hraftd.course.judging.commits import Commits
from hraftd.course.judging.membership import MembershipRules
from hraftd.course.judging.rules import MEMBERSHIP_STEP, SNAPSHOT_STEP, Broken, Remark
from hraftd.course.judging.snapshots import SnapshotRules
from hraftd.course.judging.turns import (
    LEADER_REQUESTS,
    Disk,
    Message,
    Roster,
    Turn,
    candidate_log_end,
    common_length,
    has_entry,
    label,
    label_request,
    log_end,
    rosters_of,
    term_at,
)
from hraftd.raft.messages import AppendEntries, Entry, RequestVote

_FromLeader = AppendEntries | InstallSnapshot


class Judge:
    """Checks the terms, votes and logs of one history, and remarks on its timers."""

    def __init__(
        self, names: list[str], founders: frozenset[str], step: int, is_strict: bool
    ) -> None:
        self._step = step
        self._founders = founders
        self._no_snapshot = Snapshot(members=founders)
        empty = Disk(
            0, None, (), [Roster(0, founders)], Saved(snapshot=self._no_snapshot)
        )
        self.disks = dict.fromkeys(names, empty)
        self.commits = Commits(self.disks, step, is_strict)
        self.snapshots = SnapshotRules(self.commits)
        self.membership = MembershipRules(self.commits, founders)
        #: The servers whose timers are set.
        self.has_timer: set[str] = set()
        #: The highest term that each server has used or has been told.
        self.terms = dict.fromkeys(names, 0)
        #: By server and peer: the latest request, while its response surely matters.
        self._awaited = defaultdict[str, dict[str, object]](dict)
        #: By server and term: whom it voted for, and whose votes it has received.
        self._voted_for: dict[tuple[str, int], str] = {}
        self._voters = defaultdict[tuple[str, int], set[str]](set)
        #: By server and term: its configuration when it asked for those votes.
        self._electorates: dict[tuple[str, int], Roster] = {}
        #: By term: its leader, and that leader's latest disk.
        self.leaders: dict[int, str] = {}
        self._leader_disks: dict[int, Disk] = {}
        #: By index and term: the entry, and the term of the entry before it.
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        #: Mistakes that only slow a cluster down.
        self.remarks: set[Remark] = set()
        #: Whether a timer has fired without effect, so that its resets mean little.
        self.counts_ticks = False

    def make_disk(self, state: Saved) -> Disk:
        """Return a server's disk after a save, which has yet to be judged."""
        term = state.current_term
        vote = state.voted_for
        log = tuple(state.log)
        snapshot = self._no_snapshot
        if self._step < SNAPSHOT_STEP:
            indexes = [entry.index for entry in log]
            if indexes != list(range(1, len(log) + 1)):
                expected = "a log has the indexes 1, 2, 3 and so on"
                raise ValueError(f"{expected}, not {indexes}")
        elif state.snapshot.last_index:
            snapshot = state.snapshot
        whole = (*self.commits.log[: snapshot.last_index], *log)
        may_change = self._step >= MEMBERSHIP_STEP
        rosters = rosters_of(self._founders, whole if may_change else ())
        return Disk(term, vote, whole, rosters, Saved(term, vote, log, snapshot))

    def has_won(self, name: str, term: int | None = None) -> bool:
        """Return whether a server has a majority's votes, by default in its term."""
        election = name, self.terms[name] if term is None else term
        voters = self._voters[election]
        # A candidate votes for itself, which counts only if it is a member.
        return bool(voters) and self._electorate(election).has_majority([name, *voters])

    def is_electable(self, name: str, voters: list[str]) -> bool:
        """Return whether a server's log would get it a majority from these (5.4.1)."""
        end = log_end(self.disks[name])
        willing = [voter for voter in voters if log_end(self.disks[voter]) <= end]
        return self.disks[name].rosters[-1].has_majority(willing)

    def _electorate(self, election: tuple[str, int]) -> Roster:
        return self._electorates.get(election) or self.disks[election[0]].rosters[-1]

    def check(self, turn: Turn) -> None:
        """Raise :exc:`Broken` if this turn, after all earlier ones, breaks a rule."""
        me = turn.event.server
        kind = turn.event.kind
        message = turn.message
        old_disk = self.disks[me]
        self.disks[me] = turn.disk
        self._record_event(me, turn, old_disk)
        if self._step >= SNAPSHOT_STEP:
            self.snapshots.check(turn, old_disk)
        for sent in filterfalse(_is_pre_vote, turn.sent):
            if sent.response:
                self._check_response(me, sent)
            else:
                self._check_request(me, sent)
        if turn.disk is not old_disk:
            request = message.request if message and kind in LEADER_REQUESTS else None
            self._check_saved_term(me, old_disk, turn.disk)
            self._check_saved_log(me, old_disk, turn.disk, request)
        self.commits.record_event(turn)
        if self._step >= MEMBERSHIP_STEP:
            self.membership.check(turn, old_disk)
            if remark := self.membership.remark(turn):
                self.remarks.add(remark)
        self.commits.check(turn)
        if me not in self.has_timer and me in turn.disk.members:
            reason = f"{me} has set no timer, and may never act again."
            raise Broken("timer", reason, "reset_election_timer", "broadcast")

    def _record_event(self, me: str, turn: Turn, old_disk: Disk) -> None:
        """Record what an event tells its server, or makes it forget."""
        kind = turn.event.kind
        message = turn.message
        if message and (remark := self._remark(me, turn, message, old_disk)):
            self.remarks.add(remark)
        if turn.timer:
            self.has_timer.add(me)
        elif kind in ("crash", "timer"):
            self.has_timer.discard(me)
        if kind == "crash":
            self.terms[me] = old_disk.current_term
            self._voters[me, old_disk.current_term].clear()
        elif kind == "timer" or kind in LEADER_REQUESTS:
            self._awaited[me].clear()
            if not turn.sent and me in old_disk.members:
                self.counts_ticks = True
        elif message and message.response and not _is_pre_vote(message):
            self._record_response(me, message)

    def _remark(
        self, me: str, turn: Turn, message: Message, old: Disk
    ) -> Remark | None:
        """Return a mistake that is safe, but delays or disturbs elections (5.2)."""
        request = message.request
        is_new_term = turn.disk.current_term > self.terms[me]
        if is_new_term and self.has_won(me):
            if not turn.timer and me in old.members:
                return "a deposed leader keeps its heartbeat timer", "observe_term"
        elif turn.event.kind == "RequestVote" and not request.pre_vote:
            is_granted = turn.reply.is_yes
            is_up_to_date = candidate_log_end(request) >= log_end(old)
            if is_new_term and is_up_to_date and not is_granted:
                return "an up-to-date candidate is refused", "on_request_vote"
            if turn.timer and not is_granted:
                return "a refused vote resets the timer", "on_request_vote"
            if is_granted and not turn.timer and turn.disk != old:
                return "a granted vote does not reset the timer", "on_request_vote"
        elif turn.event.kind == "AppendEntries":
            if turn.timer and request.term < old.current_term:
                return "an old leader resets the timer", "on_append_entries"
            if not turn.timer and request.term == turn.reply.response.term:
                return (
                    "a heartbeat does not always reset the timer",
                    "on_append_entries",
                )
        elif turn.event.kind == "InstallSnapshot":
            is_current = request.term == turn.reply.response.term
            if is_current and not turn.timer:
                return "a snapshot does not reset the timer", "on_install_snapshot"
        return None

    def _record_response(self, me: str, message: Message) -> None:
        """Count a vote, and learn a term that the server cannot have overlooked."""
        request = message.request
        if isinstance(request, RequestVote) and message.is_yes:
            self._voters[me, request.term].add(message.sender)
            if self.has_won(me):
                self._awaited[me].clear()
        # A server may have given up on any other call, and ignore its response.
        is_awaited = self._awaited[me].pop(message.sender, None) is request
        are_members = {me, message.sender} <= self.disks[me].members
        if is_awaited and are_members and request.term == self.terms[me]:
            self.terms[me] = max(request.term, message.response.term)

    def _check_term(self, me: str, term: int) -> None:
        """Check that a server uses the highest term that it knows of (5.1)."""
        known = self.terms[me]
        if term < known:
            reason = f"{me} uses term {term}, although it knows of term {known}."
            raise Broken("term", reason, "observe_term")
        self.terms[me] = term

    def _check_response(self, me: str, message: Message) -> None:
        """Check a response's term (5.1), and then whatever a yes promises."""
        request = message.request
        is_yes = message.is_yes
        known = self.terms[me]
        is_vote = isinstance(request, RequestVote)
        if is_yes and request.term < known:
            reason = f"{me}, in term {known}, accepts a request of term {request.term}."
            raise Broken("stale", reason)
        # A server that has a leader may ignore a candidate (dissertation 4.2.3).
        if is_yes or not is_vote:
            self.terms[me] = max(known, request.term)
        self._check_term(me, message.response.term)
        if is_yes and is_vote:
            self._check_ballot(me, message.receiver, request)
        elif is_yes:
            self._check_accepted_entries(me, request)

    def _check_ballot(self, me: str, candidate: str, request: RequestVote) -> None:
        """Check that a new vote goes to a candidate with an up-to-date log (5.4.1)."""
        if self.leaders.get(request.term) == candidate:
            return  # A late vote for a server that already leads changes nothing.
        is_behind = candidate_log_end(request) < log_end(self.disks[me])
        if is_behind and (me, request.term) not in self._voted_for:
            reason = f"{me} votes for {candidate}, whose log is behind its own."
            raise Broken("up-to-date", reason)
        self._check_vote(me, request.term, candidate)

    def _check_vote(self, me: str, term: int, candidate: str) -> None:
        """Check that a vote is the server's only one in its term, and saved (5.2)."""
        first = self._voted_for.setdefault((me, term), candidate)
        suspect = "on_timer" if me in (first, candidate) else "observe_term"
        if first != candidate:
            reason = f"{me} votes for {first} and for {candidate}, both in term {term}."
            raise Broken("one vote", reason, suspect)
        disk = self.disks[me]
        is_saved = disk.current_term == term and disk.voted_for == candidate
        if not is_saved and disk.current_term <= term:
            vote = f"{me} votes for {candidate} in term {term}"
            raise Broken("save", f"{vote}, but has not saved that.", suspect)

    def _check_accepted_entries(self, me: str, request: _FromLeader) -> None:
        """Check that a follower has saved all that it confirms (5.3)."""
        disk = self.disks[me]
        if disk.current_term < request.term:
            reason = f"{me} says yes, but has not saved its term."
            raise Broken("save", reason, "observe_term")
        if isinstance(request, InstallSnapshot):
            return  # The rules for snapshots have checked the rest.
        lacks = f"{me} says yes, but its saved log lacks"
        prev_index = request.prev_log_index
        prev_term = request.prev_log_term
        if term_at(disk, prev_index) != prev_term:
            raise Broken("prev", f"{lacks} {prev_index}t{prev_term}.")
        missing = [entry for entry in request.entries if not has_entry(disk, entry)]
        if missing:
            raise Broken("conflict", f"{lacks} {label(*missing)}.")

    def _check_leader(self, me: str, term: int) -> None:
        """Check that a server that acts as a leader has been elected (5.2)."""
        if not self.has_won(me, term):
            members = self._electorate((me, term)).members
            voters = members & {me, *self._voters[me, term]}
            votes = f"{len(voters)} of {len(members)} votes"
            reason = f"{me} acts as leader of term {term}, with only {votes}."
            raise Broken("majority", reason, "on_timer", "observe_term")
        self._check_vote(me, term, me)
        self.leaders[term] = me
        self._leader_disks[term] = self.disks[me]

    def _check_request(self, me: str, message: Message) -> None:
        """Check that a request tells the truth about its sender's log (5.3, 5.4.1)."""
        request = message.request
        disk = self.disks[me]
        self._awaited[me][message.receiver] = request
        self._check_term(me, request.term)
        if isinstance(request, AppendEntries):
            self._check_leader(me, request.term)
            if not _matches_log(request, disk):
                reason = f'{me} sends "{label_request(request)}", which is not its log.'
                raise Broken("request", reason, "replicate")
        elif isinstance(request, InstallSnapshot):
            self._check_leader(me, request.term)
        else:
            self._electorates.setdefault((me, request.term), disk.rosters[-1])
            end = candidate_log_end(request)
            if disk.current_term == request.term and end != log_end(disk):
                claim = f"{me} says that its log ends with {end.index}t{end.term}"
                raise Broken("up-to-date", f"{claim}. It does not.")

    def _check_saved_term(self, me: str, old: Disk, new: Disk) -> None:
        """Check that a save keeps the term and its vote (figure 2, State)."""
        term = new.current_term
        if term < old.current_term:
            raise Broken("save", f"{me} saves term {term} over {old.current_term}.")
        if new.voted_for is None and (me, term) in self._voted_for:
            reason = f"{me} forgets its vote in term {term}."
            raise Broken("one vote", reason, "observe_term")
        self.terms[me] = max(self.terms[me], term)

    def _check_saved_log(
        self, me: str, old: Disk, new: Disk, request: _FromLeader | None
    ) -> None:
        """Check that only a leader changes a log, and that all logs match (5.3)."""
        unchanged = common_length(old, new)
        if deleted := old.log[unchanged:]:
            although = f"{me} deletes {label(*deleted)}, although"
            if not request or request.term < new.current_term:
                raise Broken("save", f"{although} no current leader asked it to.")
            if has_entry(self._leader_disks[request.term], deleted[0]):
                raise Broken("conflict", f"{although} the leader has it too.")
        for entry in new.log[max(unchanged, new.saved.snapshot.last_index) :]:
            with_prev_term = entry, term_at(new, entry.index - 1)
            original = self._entries.setdefault(
                (entry.index, entry.term), with_prev_term
            )
            if with_prev_term != original:
                where = "in a log that differs from the one in which it was created"
                raise Broken("conflict", f"{me} has {label(entry)} {where}.")
            if entry not in getattr(request, "entries", ()):
                self._check_leader(me, entry.term)


def _is_pre_vote(message: Message) -> bool:
    """Return whether a message promises nothing (dissertation 9.6)."""
    return getattr(message.request, "pre_vote", False)


def _matches_log(request: AppendEntries, disk: Disk) -> bool:
    """Compare a request, which may have unsaved entries too (dissertation 10.2.1)."""
    prev = request.prev_log_index
    entries = request.entries
    saved = disk.log[prev : prev + len(entries)]
    return (
        prev >= 0
        and (prev > len(disk.log) or term_at(disk, prev) == request.prev_log_term)
        and entries[: len(saved)] == saved
        and all(entry.index == index for index, entry in enumerate(entries, prev + 1))
    )

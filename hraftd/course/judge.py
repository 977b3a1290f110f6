"""
Judges what servers receive, send, save and apply. It never looks inside a server.

Each check is made as early as possible: at the broken promise, and not at the lost
write that might follow from it much later.
"""

from collections import defaultdict
from typing import Any

from hraftd.course.commits import Commits
from hraftd.course.host import Saved
from hraftd.course.rules import Broken
from hraftd.course.turns import (
    Message,
    Turn,
    common_length,
    end_of,
    has,
    label,
    term_at,
)
from hraftd.raft.messages import AppendEntries, Entry, RequestVote


class Judge:
    """Checks the terms, votes and logs of one history, and remarks on its timers."""

    def __init__(self, names: str, step: int, is_strict: bool) -> None:
        self.disks = dict.fromkeys(names, Saved())
        self.commits = Commits(self.disks, step, is_strict)
        #: The highest term that each server has used or has been told.
        self.terms = dict.fromkeys(names, 0)
        #: By server and peer: the latest request, while its response surely matters.
        self._awaited = defaultdict[str, dict[str, object]](dict)
        #: By server and term: whom it voted for, and whose votes it has received.
        self._votes: dict[tuple[str, int], str] = {}
        self._voters = defaultdict[tuple[str, int], set[str]](set)
        #: By term: its leader, and that leader's latest disk.
        self.leaders: dict[int, str] = {}
        self._leader_disks: dict[int, Saved] = {}
        #: By index and term: the entry, and the term of the entry before it.
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        #: Mistakes that only slow a cluster down.
        self.remarks: set[str] = set()
        #: Whether a timer has fired without effect, so that its resets mean little.
        self.counts_ticks = False

    def has_won(self, name: str, term: int | None = None) -> bool:
        """Return whether a server has a majority's votes, by default in its term."""
        voters = self._voters[name, self.terms[name] if term is None else term]
        return 2 * (len(voters) + 1) > len(self.disks)

    def check(self, turn: Turn) -> None:
        """Raise :exc:`Broken` if this turn, after all earlier ones, breaks a rule."""
        me, kind, message = turn.event.server, turn.event.kind, turn.message
        before, self.disks[me] = self.disks[me], turn.disk
        if message:
            self._remark(me, turn, message.request, before)
        if kind == "crash":
            self.terms[me] = before.current_term
            self._voters[me, before.current_term].clear()
        elif kind in ("timer", "AppendEntries"):
            self._awaited[me].clear()
            self.counts_ticks |= not turn.sent
        elif message and message.response and not _is_pre_vote(message):
            self._record_response(me, message)
        for sent in turn.sent:
            if not _is_pre_vote(sent):
                (self._check_response if sent.response else self._check_request)(sent)
        if turn.disk is not before:
            request = message.request if message and kind == "AppendEntries" else None
            self._check_save(me, before, turn.disk, request)
        self.commits.check(turn)
        if kind in ("start", "crash", "timer") and turn.timer is None:
            what = f"{me} has set no timer, and may never act again."
            raise Broken("timer", what, "reset_election_timer", "broadcast")

    def _remark(self, me: str, turn: Turn, request: Any, old: Saved) -> None:
        kind, remark = turn.event.kind, self.remarks.add
        is_new_term = turn.disk.current_term > self.terms[me]
        response: Any = next((sent for sent in turn.sent if sent.response), None)
        if is_new_term and self.has_won(me):
            if not turn.timer:
                remark("a deposed leader keeps its heartbeat timer (observe_term)")
        elif kind == "RequestVote" and not request.pre_vote:
            is_fit = (request.last_log_term, request.last_log_index) >= end_of(old)
            if is_new_term and is_fit and not response.is_yes:
                remark("an up-to-date candidate is refused (on_request_vote)")
            elif turn.timer and not response.is_yes:
                remark("a refused vote resets the timer (on_request_vote)")
            elif response.is_yes and not turn.timer and turn.disk != old:
                remark("a granted vote does not reset the timer (on_request_vote)")
        elif kind == "AppendEntries":
            if turn.timer and request.term < old.current_term:
                remark("an old leader resets the timer (on_append_entries)")
            elif not turn.timer and request.term == response.response.term:
                remark(
                    "a heartbeat does not always reset the timer (on_append_entries)"
                )

    def _record_response(self, me: str, message: Message) -> None:
        request = message.request
        if isinstance(request, RequestVote) and message.is_yes:
            self._voters[me, request.term].add(message.sender)
            if self.has_won(me):
                self._awaited[me].clear()
        # A server may have given up on any other call, and ignore its response.
        is_awaited = self._awaited[me].pop(message.sender, None) is request
        if is_awaited and request.term == self.terms[me]:
            self.terms[me] = max(request.term, message.response.term)

    def _check_term(self, me: str, term: int) -> None:
        if term < self.terms[me]:
            what = f"{me} uses term {term}, although it knows of term {self.terms[me]}."
            raise Broken("term", what, "observe_term")
        self.terms[me] = term

    def _check_response(self, message: Message) -> None:
        me, request, is_yes = message.sender, message.request, message.is_yes
        is_vote, disk = isinstance(request, RequestVote), self.disks[me]
        if is_yes and request.term < self.terms[me]:
            what = f"in term {self.terms[me]}, accepts a request of term {request.term}"
            raise Broken("stale", f"{me}, {what}.")
        # A server that has a leader may ignore a candidate (dissertation 4.2.3).
        if is_yes or not is_vote:
            self.terms[me] = max(self.terms[me], request.term)
        self._check_term(me, message.response.term)
        # A late vote for a server that already leads changes nothing.
        if is_yes and is_vote and self.leaders.get(request.term) != message.receiver:
            is_behind = (request.last_log_term, request.last_log_index) < end_of(disk)
            if is_behind and (me, request.term) not in self._votes:
                what = (
                    f"{me} votes for {message.receiver}, whose log is behind its own."
                )
                raise Broken("up-to-date", what)
            self._check_vote(me, request.term, message.receiver)
        elif is_yes and not is_vote:
            if disk.current_term < request.term:
                what = f"{me} says yes, but has not saved its term."
                raise Broken("save", what, "observe_term")
            what = f"{me} says yes, but its saved log lacks"
            index, term = request.prev_log_index, request.prev_log_term
            if term_at(disk, index) != term:
                raise Broken("prev", f"{what} {index}t{term}.")
            if missing := [each for each in request.entries if not has(disk, each)]:
                raise Broken("conflict", f"{what} {label(*missing)}.")

    def _check_vote(self, me: str, term: int, candidate: str) -> None:
        disk, first = self.disks[me], self._votes.setdefault((me, term), candidate)
        suspect = "on_timer" if me in (first, candidate) else "observe_term"
        if first != candidate:
            what = f"{me} votes for {first} and for {candidate}, both in term {term}."
            raise Broken("one vote", what, suspect)
        if disk.current_term <= term and disk != Saved(term, candidate, disk.log):
            what = f"{me} votes for {candidate} in term {term}, but has not saved that."
            raise Broken("save", what, suspect)

    def _check_leader(self, me: str, term: int) -> None:
        if not self.has_won(me, term):
            votes = f"{len(self._voters[me, term]) + 1} of {len(self.disks)} votes"
            what = f"{me} acts as leader of term {term}, with only {votes}."
            raise Broken("majority", what, "on_timer", "observe_term")
        self._check_vote(me, term, me)
        self.leaders[term], self._leader_disks[term] = me, self.disks[me]

    def _check_request(self, message: Message) -> None:
        me, request, disk = message.sender, message.request, self.disks[message.sender]
        self._awaited[me][message.receiver] = request
        self._check_term(me, request.term)
        if isinstance(request, AppendEntries):
            self._check_leader(me, request.term)
            if not _comes_from(disk, request):
                prev = f"{request.prev_log_index}t{request.prev_log_term}"
                what = f'{me} sends "after {prev}: {label(*request.entries) or "-"}"'
                raise Broken("request", f"{what}, which is not its log.", "replicate")
        else:
            term, index = end = request.last_log_term, request.last_log_index
            if disk.current_term == request.term and end != end_of(disk):
                what = f"{me} says that its log ends with {index}t{term}. It does not."
                raise Broken("up-to-date", what)

    def _check_save(self, me: str, old: Saved, new: Saved, request: Any) -> None:
        term, same = new.current_term, common_length(old, new)
        if term < old.current_term:
            raise Broken("save", f"{me} saves term {term} over {old.current_term}.")
        if new.voted_for is None and (me, term) in self._votes:
            what = f"{me} forgets its vote in term {term}."
            raise Broken("one vote", what, "observe_term")
        self.terms[me] = max(self.terms[me], term)
        if gone := old.log[same:]:
            what = f"{me} deletes {label(*gone)}"
            if not request or request.term < term:
                raise Broken("save", f"{what}, although no current leader asked it to.")
            if has(self._leader_disks[request.term], gone[0]):
                raise Broken("conflict", f"{what}, although the leader has it too.")
        for entry in new.log[same:]:
            pair = entry, term_at(new, entry.index - 1)
            if self._entries.setdefault((entry.index, entry.term), pair) != pair:
                what = f"{me} has {label(entry)} in a log that differs from the one"
                raise Broken("conflict", f"{what} in which it was created.")
            if not request or entry not in request.entries:
                self._check_leader(me, entry.term)


def _is_pre_vote(message: Message) -> bool:
    return getattr(message.request, "pre_vote", False)


def _comes_from(disk: Saved, request: AppendEntries) -> bool:
    """Check a request, which may have unsaved entries too (dissertation 10.2.1)."""
    prev, entries = request.prev_log_index, request.entries
    saved = disk.log[prev : prev + len(entries)]
    return (
        prev >= 0
        and (prev > len(disk.log) or term_at(disk, prev) == request.prev_log_term)
        and entries[: len(saved)] == saved
        and all(each.index == index for index, each in enumerate(entries, prev + 1))
    )

"""Mistakes and correct variants in steps 7 and 8, as edits of their model solution."""

from tests.course.mistakes import SOLUTION, edited

FULL_SOLUTION = SOLUTION.with_name("full_solution.py")

_IS_NEW = "request.snapshot.last_index > self.last_applied"
_LOG_END = "self.term_at(self.last_index()), self.last_index()"
_COMMITTED = "self.members_at(self.commit_index)"
_OWN_TERM = "self.term_at(self.commit_index) == self.current_term"

# ruff: noqa: E501
# fmt: off
#: Keeps the configuration in a variable, which the mistakes below fail to update.
_CACHED = ("members", "return self.members_at(self.last_index())", """\
found = [it.payload.members for it in self.log if isinstance(it.payload, Configuration)]
        if found:
            self.cached = found[-1]
        return getattr(self, "cached", self.snapshot.members)""")

#: The step, words that the story must have, and edits: a method, a text in it, and its
#: replacement.
MISTAKES = {
    "snapshot's index one too low": (7, "last entry that was applied", ("on_compact", "= self.last_applied", "= max(1, self.last_applied - 1)")),
    "snapshot has the current term": (7, "last entry that was applied", ("on_compact", "self.term_at(index)", "self.current_term")),
    "compacts what is not applied": (7, "last entry that was applied", ("on_compact", "= self.last_applied", "= self.last_index()")),
    "compaction drops the whole log": (7, "they stay in the log", ("adopt", "suffix if continues else []", "[]")),
    "compaction keeps its last entry": (7, "begins at last_index + 1", ("adopt", "last_index + 1", "last_index")),
    "compaction drops one too many": (7, "they stay in the log|begins at last_index + 1", ("adopt", "last_index + 1", "last_index + 2")),
    "never compacts": (7, "has not saved a snapshot", ("on_compact", "self.adopt(", "(")),
    "snapshot not saved": (7, "Log compaction", ("save", ", self.snapshot", "")),
    "sends from an absolute position": (7, "After a compaction", ("replicate", "self.position(prev + 1)", "prev")),
    "truncates at an absolute position": (7, "begins at last_index + 1|After a compaction", ("on_append_entries", "self.position(new[0].index)", "new[0].index - 1")),
    "applies from an absolute position": (7, "After a compaction|next entry to apply", ("commit", "self.position(self.last_applied)", "self.last_applied - 1")),
    "needs the snapshot one entry late": (7, "After a compaction", ("replicate", "prev < self.snapshot.last_index", "prev + 1 < self.snapshot.last_index")),
    "never sends the snapshot": (7, "needs a discarded entry", ("replicate", "self.host.send(peer, install)", "pass")),
    "ignores the snapshot's response": (7, "needs a discarded entry", ("on_snapshot_response", "self.record_match(", "(")),
    "snapshot's response confirms the log": (7, "commits what a majority has confirmed", ("on_snapshot_response", "request.snapshot.last_index", "self.last_index()")),
    "snapshot's response confirms the present snapshot": (7, "still says no", ("on_snapshot_response", "request.snapshot", "self.snapshot"), ("on_append_response", "self.next_index[peer] - 1:", "self.next_index[peer] - 1 > self.match_index[peer]:")),
    "counts a refused snapshot": (7, "still says no", ("on_snapshot_response", "request.term", "response.term"), ("on_append_response", "self.next_index[peer] - 1:", "self.next_index[peer] - 1 > self.match_index[peer]:")),
    "ignores the term of a snapshot's response": (7, "Terms only grow", ("on_snapshot_response", "self.observe_term(", "(")),
    "installs without skipping entries": (7, "next entry to apply|After a compaction", ("on_install_snapshot", "self.load_snapshot()", "self.host.load(self.snapshot)")),
    "installs any snapshot": (7, "may arrive late", ("on_install_snapshot", _IS_NEW, "True")),
    "compares with its own snapshot only": (7, "may arrive late", ("on_install_snapshot", "self.last_applied", "self.snapshot.last_index")),
    "installs an old leader's snapshot": (7, "Terms only grow", ("on_install_snapshot", "self.follow(request.term) and", "(self.follow(request.term) or True) and")),
    "installs without saving": (7, "saves a snapshot before it responds", ("on_install_snapshot", "self.adopt(request.snapshot)", "self.log, self.snapshot = [], request.snapshot")),
    "installs without loading": (7, "next entry to apply", ("on_install_snapshot", "self.load_snapshot()", "self.commit_index = self.last_applied = self.snapshot.last_index")),
    "discards a matching suffix": (7, "keeps the entries after it", ("on_install_snapshot", "self.adopt(", "self.log = []\n            self.adopt(")),
    "keeps a conflicting suffix": (7, "discards its whole log", ("adopt", "if continues", "if True")),
    "voter ignores the snapshot's term": (7, "If the log is empty", ("on_request_vote", _LOG_END, "self.log[-1].term if self.log else 0, self.last_index()")),
    "voter ignores the snapshot's index": (7, "If the log is empty", ("on_request_vote", _LOG_END, "self.term_at(self.last_index()), self.log[-1].index if self.log else 0")),
    "candidate ignores the snapshot's term": (7, "If the log is empty", ("on_timer", "self.term_at(last)", "self.log[-1].term if self.log else 0")),
    "restart does not load": (7, "empty until the snapshot is loaded", ("restore", "self.load_snapshot()", "self.commit_index = self.last_applied = self.snapshot.last_index")),
    "restart applies an entry twice": (7, "next entry to apply|After a compaction", ("restore", "self.load_snapshot()", "self.load_snapshot()\n        self.last_applied = max(0, self.last_applied - 1)")),
    "restart skips an entry": (7, "next entry to apply", ("restore", "self.load_snapshot()", "self.load_snapshot()\n        self.last_applied += bool(self.last_applied)")),
    "configuration counts once committed": (8, "whether or not it is committed", ("members", "self.last_index()", "self.commit_index"), ("may_change", "self.members()", "self.members_at(self.last_index())")),
    "elections count the committed configuration": (8, "whether or not it is committed", ("on_vote_response", "self.members()", _COMMITTED)),
    "two changes at once": (8, "when the previous one is committed", ("may_change", f"self.members() == {_COMMITTED}", "True")),
    "change before a commit in its term": (8, "an entry of its own term", ("may_change", _OWN_TERM, "True")),
    "change after only appending in its term": (8, "an entry of its own term", ("may_change", "term_at(self.commit_index)", "term_at(self.last_index())")),
    "configuration survives its entry": (8, "falls back on the previous", _CACHED, ("adopt", "self.snapshot = snapshot", "self.snapshot = snapshot\n        self.cached = snapshot.members")),
    "snapshot lacks the configuration": (8, "as of its last entry", ("on_compact", ", members)", ")")),
    "snapshot has the latest configuration": (8, "as of its last entry", ("on_compact", "self.members_at(index)", "self.members()")),
    "ignores the snapshot's configuration": (8, "uses its snapshot's|as of its last entry", ("__init__", "self.restore(", "self.first = {*peers, me} if me in saved.snapshot.members else {*peers}\n        self.restore("), ("members", "return ", "return frozenset(self.first) if not any(isinstance(it.payload, Configuration) for it in self.log) else ")),
    "removed leader counts itself": (8, "does not count itself", ("count_replicas", "self.members()", "self.members() | {self.me}")),
    "removed candidate counts itself": (8, "does not count itself", ("on_vote_response", "self.votes & members", "self.votes")),
    "counts a removed peer": (8, "counts only its members", ("count_replicas", "for name in self.members()", "for name in reached"), ("count_replicas", "len(matched)", "len(self.members())")),
    "removes two servers at once": (8, "by a single server", ("on_remove_server", "self.members() -", "self.members() - {min(self.peers())} -")),
    "never adds": (8, "has not been committed", ("on_add_server", "self.may_change()", "False")),
    "leaving leader never campaigns": (8, "only a can win, but starts no election", ("on_timer", "not self.is_needed()", "self.me not in self.members()")),
    "votes only for members": (8, "every candidate is refused, even d", ("on_request_vote", "and self.voted_for", "and request.candidate_id in self.members() and self.voted_for")),
    "outsider does not vote": (8, "every candidate is refused", ("on_request_vote", "and self.voted_for", "and self.me in self.members() and self.voted_for")),
    "follows only members": (8, "whatever its own configuration says", ("on_append_entries", "if not self.follow(request.term)", "if not self.follow(request.term) or request.leader_id not in self.members()")),
    "outsider refuses entries": (8, "whatever its own configuration says", ("on_append_entries", "if not self.follow(request.term)", "if not self.follow(request.term) or self.me not in self.members()")),
}

#: The step, and the edits.
VARIANTS = {
    "ignores a snapshot whose entries it has": (7, ("on_install_snapshot", _IS_NEW, "not self.has(request.snapshot.last_index, request.snapshot.last_term)")),
    "installs a snapshot that equals its state": (7, ("on_install_snapshot", "> self.last_applied", ">= self.last_applied")),
    "sends the snapshot when it need not": (7, ("replicate", "prev < self.snapshot.last_index", "self.match_index[peer] < self.snapshot.last_index")),
    "has no no-op": (8, ("on_vote_response", "self.on_command(NoOp())", "self.broadcast()")),
    "uses its configuration as its no-op": (8, ("on_vote_response", "NoOp()", "Configuration(members)")),
    "campaigns even as an outsider": (8, ("on_timer", "not self.is_needed()", "False")),
    "has no timer as an outsider": (8, ("reset_election_timer", "self.host.set_timer(", "self.is_needed() and self.host.set_timer("), ("on_append_entries", "self.commit(", "self.reset_election_timer()\n        self.commit("), ("load_snapshot", "self.reads.clear()", "self.reset_election_timer()")),
    "commits as soon as it has removed a server": (8, ("on_remove_server", "{name}))", "{name}))\n            self.count_replicas()")),
    "ignores candidates while it has a leader": (8, ("follow", "return True", "self.heard = True\n        return True"), ("on_timer", "if self.role", "self.heard = False\n        if self.role"), ("on_request_vote", "self.observe_term(", 'if getattr(self, "heard", False) or self.role == "leader":\n            return RequestVoteResponse(self.current_term, False)\n        self.observe_term(')),
    "resets its timer in each new term": (8, ("observe_term", 'self.role == "leader"', "True")),
    "ignores a removed peer": (8, ("on_append_response", "self.observe_term(", "if peer not in self.members():\n            return\n        self.observe_term(")),
}

#: Safe mistakes, by the words of their remarks.
REMARKS = {
    "snapshot does not reset": (7, ("on_install_snapshot", "if self.follow(request.term)", "self.observe_term(request.term)\n        if request.term == self.current_term")),
    "stays after its removal": (8, ("count_replicas", "not self.is_needed()", "False")),
}
# fmt: on


def with_edits(edits):
    source = FULL_SOLUTION.read_text("utf-8")
    for edit in edits:
        source = edited(source, *edit)
    return source

"""
The observer detects violations that involve terms, votes, entries and commits.

Each test corrupts a server by hand, or shows the observer something that no correct
server does.
"""

import pytest
from attrs import evolve

from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.leader import Leader
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from hraftd.testing.testbed.checks.observer import Observer
from tests.raft.observing import NOTHING, violated, watched
from tests.raft.one_server import entries, member, server


def test_two_successive_leaders_in_one_term_are_detected() -> None:
    """The observer remembers earlier leaders when it checks Election Safety."""
    observer, a, b, _ = watched((1,), (1,), (1,))
    a._take_role(Leader(a))
    observer.observe(a)
    a._take_role(b.role)
    observer.observe(a)
    b._take_role(Leader(b))
    with violated("Election Safety: a and b were both elected in term 4"):
        observer.observe(b)


@pytest.mark.parametrize(
    ("votes", "is_elected"),
    [("aab", True), ("abb", False), ("a--", False), ("-aa", True)],
)
def test_leader_must_have_a_majority_of_votes_on_disk(
    votes: str, is_elected: bool
) -> None:
    """Votes that were granted but not saved are not enough (Raft 5.2)."""
    observer = Observer()
    cores = [
        server(server_id, term=2, voted_for=None if vote == "-" else vote)
        for server_id, vote in zip("abc", votes, strict=True)
    ]
    for core in cores:
        observer.observe(core)
    if is_elected:
        observer.elected(cores[0])
    else:
        with violated("a became the leader of term 2 without a majority"):
            observer.elected(cores[0])


def test_server_may_restart_with_an_empty_log_only_if_its_disk_was_wiped() -> None:
    observer, *_ = watched((1, 1), (1,), (1,))
    empty = server("a", (), voters="")
    with violated("the state that a started with differs"):
        observer.observe(empty)
    observer.forget("a")
    observer.observe(empty)
    assert observer.committed == {}


@pytest.mark.parametrize("is_deposed", [True, False])
def test_only_a_deposed_leader_may_have_a_stale_match_index_for_a_wiped_server(
    is_deposed: bool,
) -> None:
    """Only a deposed leader may not have heard that a server was removed and wiped."""
    observer, a, _, c = watched((1, 1), (1, 1), (1, 1))
    a._take_role(Leader(a))
    observer.observe(a)
    if is_deposed:
        c.current_term, c.voted_for = 5, "c"
        c._take_role(Leader(c))
        observer.observe(c)
    observer.forget("b")
    observer.observe(server("b", (), voters=""))
    a.role.progress["b"].match_index = 2
    if is_deposed:
        observer.observe(a)
    else:
        with violated("a has an invalid match index for b: it changed from 0 to 2"):
            observer.observe(a)


def test_leader_append_only_violation_is_detected() -> None:
    """A leader "never overwrites or deletes entries in its log" (figure 3)."""
    observer, a, *_ = watched((1, 1, 2), (1,), (1,))
    a._take_role(Leader(a))
    observer.observe(a)
    a.log.append([Entry(4, 4, b"new")])
    observer.observe(a)
    a.log.truncate(3)
    a.stable_index = 2
    a.log.append([Entry(3, 4, b"changed"), Entry(4, 4, b"new")])
    with violated("Log Matching|Leader Append-Only: a changed its log"):
        observer.observe(a)
    a.log.truncate(3)
    with violated(
        "Leader Append-Only: a changed its log after entry .* leader of term 4"
    ):
        observer.observe(a)


def test_log_matching_is_checked_for_each_new_entry() -> None:
    """The entry is compared, and so is the term of the entry before it."""
    observer, _, b, _ = watched((1, 1, 3), (1, 2), (1,))
    b.log.append([Entry(3, 3, b"3 of 3")])
    with violated("Log Matching: b holds a different version of entry 3 of term 3"):
        observer.observe(b)


@pytest.mark.parametrize("term", [1, 9])
def test_entry_terms_must_not_decrease_or_be_in_the_future(term: int) -> None:
    observer, a, *_ = watched((1, 2), (1,), (1,))
    a.log.append([Entry(3, term, b"")])
    with violated(f"entry 3 of term {term} follows an entry from term 2"):
        observer.observe(a)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (HardState(4, None), HardState(3, None)),
        (HardState(4, "b"), HardState(4, None)),
        (HardState(4, "b"), HardState(4, "c")),
    ],
)
def test_term_must_not_decrease_and_vote_must_not_change(
    before: HardState, after: HardState
) -> None:
    """A server votes at most once per term (5.1, 5.2)."""
    observer = Observer()
    a = server(term=4, voted_for=before.voted_for)
    observer.observe(a)
    a.current_term, a.voted_for = after.current_term, after.voted_for
    with violated("a went from term 4 with a vote for"):
        observer.observe(a)


def test_commit_index_must_not_decrease() -> None:
    """An entry stays committed for as long as the server runs (PySyncObj 166)."""
    observer, a, *_ = watched((1, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    a.commit_index = 1
    with violated("the commit index of a changed from 2 to 1"):
        observer.observe(a)


def test_commit_index_must_lie_within_the_log() -> None:
    observer, a, *_ = watched((1,), (1,), (1,))
    a.commit_index = 2
    with violated("the commit index of a changed from 0 to 2, .*index 0.*index 1"):
        observer.observe(a)


def test_follower_must_not_commit_an_entry_before_the_leader_does() -> None:
    """A follower learns of a commit only after its leader has decided it."""
    observer, a, *_ = watched((1, 1), (1, 1), (1, 1))
    a.commit_index = 2
    with violated("a considers entry 1 of term 1 committed, but no leader"):
        observer.observe(a)


def test_committed_entry_must_be_on_disk_on_a_majority_of_servers() -> None:
    """Memory is not enough, because a response to a client promises durability."""
    observer, a, *_ = watched((1, 4), (1,), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    with violated(r"a committed entry 2 of term 4 before .* on the disks of \['a'\]"):
        observer.observe(a)


def test_leader_must_not_commit_entries_of_earlier_terms_by_counting_replicas() -> None:
    """A later leader could still overwrite such an entry (Raft, figure 8)."""
    observer, a, *_ = watched((1, 2), (1, 2), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    with violated(r"term 4, committed entry 2 of term 2 by counting"):
        observer.observe(a)


def test_committed_entries_must_agree_across_servers() -> None:
    """State Machine Safety is checked before anything is applied."""
    observer, a, _, c = watched((1, 4), (1, 4), (1, 3))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    c.commit_index = 2
    with violated("c considers entry 2 of term 3 committed, but entry 2 of term 4"):
        observer.observe(c)


def test_new_leader_must_have_all_committed_entries() -> None:
    """Leader Completeness is checked at the time of the election."""
    observer, a, _, c = watched((1, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    c.current_term = 5
    c._take_role(Leader(c))
    with violated("Leader Completeness: c leads term 5 without entry 2 of term 4"):
        observer.observe(c)


def test_older_leader_may_lack_entries_committed_in_a_later_term() -> None:
    """It was elected earlier, and does not know about its successor."""
    observer, a, _, c = watched((1, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    c.current_term = 4
    c._take_role(Leader(c))
    observer.leaders[4] = "c"
    observer.observe(c)


def test_newly_committed_entry_must_be_in_the_logs_of_leaders_of_later_terms() -> None:
    """Leader Completeness is also checked when an older leader commits."""
    observer, a, _, c = watched((1, 4), (1, 4), (1,))
    c.current_term = 5
    c._take_role(Leader(c))
    observer.observe(c)
    a._take_role(Leader(a))
    a.commit_index = 2
    with violated("Leader Completeness: c leads term 5 without entry 2 of term 4"):
        observer.observe(a)


def test_active_configuration_must_come_from_the_log() -> None:
    """A configuration whose entry was deleted or replaced must not apply (4.1)."""
    observer, a, *_ = watched((1, 1), (1,), (1,))
    newer = a.configuration.with_server(member("d"))
    a.log.append([Entry(3, 4, newer)])
    observer.observe(a)
    a.log.truncate(3)
    observer.observe(a)
    for index in (2, 3):
        a.log.configuration_index, a.log.configuration = index, newer
        with violated(
            f"a uses the configuration from entry {index}, but its log has no"
        ):
            observer.observe(a)


@pytest.mark.parametrize(
    ("log", "commit_index", "is_allowed"),
    [
        # Nothing is committed; only an older term's entry is; this term's entry is.
        ((1, 4), 0, False),
        ((1, 4), 1, False),
        ((1, 4), 2, True),
    ],
)
def test_membership_must_not_change_before_the_leaders_first_commit(
    log: tuple[int, ...], commit_index: int, is_allowed: bool
) -> None:
    """A leader must first commit an entry in its own term (raft-dev 2015)."""
    observer, a, *_ = watched(log, log, (1,))
    # An earlier leader had committed them.
    observer.committed = {entry.index: entry for entry in a.log.between(1, 2)}
    observer._committed_in = {1: 1, 2: 4}
    a.commit_index = commit_index
    observer.observe(a)
    a._take_role(Leader(a))
    a.log.append([Entry(3, 4, a.configuration.with_server(member("d")))])
    if is_allowed:
        observer.observe(a)
    else:
        with violated(
            f"started a membership change .* up to {commit_index} were committed"
        ):
            observer.observe(a)


def test_overlapping_membership_changes_are_detected() -> None:
    """A leader starts a change only once the previous one is committed (4.1)."""
    observer, a, *_ = watched((1, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    a.log.append([Entry(3, 4, a.configuration.with_server(member("d")))])
    observer.observe(a)
    a.log.append([Entry(4, 4, a.configuration.with_server(member("e")))])
    with violated("started a membership change at entry 4 .* up to 2 were"):
        observer.observe(a)


def test_entries_reported_as_stable_must_be_on_disk() -> None:
    """A server that wrongly thinks an entry is saved would acknowledge it."""
    observer, a, *_ = watched((1,), (1,), (1,))
    a.log.append([Entry(2, 4, b"")])
    a.stable_index = 2
    with violated("a wrongly believes that entry 2 of term 4 is on its disk"):
        observer.observe(a)


def test_restarted_server_state_must_match_its_disk() -> None:
    """A restart brings back everything that was saved, and nothing else."""
    for again in (
        server(log=(1, 1), term=4, voted_for="b"),
        server(log=(1,), term=4),
        server(log=(1, 2), term=4),
        server(log=(1, 1, 1), term=4),
    ):
        observer, *_ = watched((1, 1), (1,), (1,))
        with violated("the state that a started with differs"):
            observer.observe(again)
    observer, *_ = watched((1, 1), (1,), (1,))
    observer.observe(server(log=(1, 1), term=4))


@pytest.mark.parametrize(
    "wrong",
    [
        # Not the next entry; not the committed entry; not committed.
        entries((1, 4), "abc")[1],
        Entry(1, 1, b"other"),
        Entry(3, 4, b"3 of 4"),
    ],
)
def test_entries_must_be_applied_in_order_and_only_once_committed(wrong: Entry) -> None:
    observer, a, *_ = watched((1, 4, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    with violated("State Machine Safety: a applied entry"):
        observer.handed_out(a, evolve(NOTHING, committed=(wrong,)))
    observer.handed_out(a, evolve(NOTHING, committed=a.log.between(1, 2)))


def test_applied_entries_must_be_on_disk() -> None:
    observer, a, _, c = watched((1, 4), (1, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    c.log.append(a.log.between(2, 2))
    c.commit_index = 2
    observer.observe(c)
    with violated("State Machine Safety: c applied entry 2 of term 4"):
        observer.handed_out(c, evolve(NOTHING, committed=a.log.between(1, 2)))


def test_saved_vote_must_not_be_overwritten_in_the_same_term() -> None:
    observer, *_ = watched((1,), (1,), (1,))
    observer.saved("a", evolve(NOTHING, hard_state=HardState(5, "b")))
    with violated("a went from term 5 .* for b to term 5 with a vote for c"):
        observer.saved("a", evolve(NOTHING, hard_state=HardState(5, "c")))


def test_committed_entries_must_not_be_truncated_on_disk() -> None:
    observer, a, *_ = watched((1, 4), (1, 4, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = 2
    observer.observe(a)
    observer.saved("b", evolve(NOTHING, entries=(Entry(3, 5, b""),)))
    observer.saved("b", evolve(NOTHING, entries=a.log.between(2, 2)))
    with violated(
        "b deleted entry 2 of term 4 from its disk, although it is committed"
    ):
        observer.saved("b", evolve(NOTHING, entries=(Entry(2, 5, b""),)))


@pytest.mark.parametrize(
    "request_",
    [
        RequestVote(5, "a", 1, 1),
        AppendEntries(5, "a", 1, 1, (), 0),
        TimeoutNow(5, "a"),
    ],
)
def test_requests_must_not_use_a_term_that_is_not_on_disk(
    request_: RequestVote | AppendEntries | TimeoutNow,
) -> None:
    """Candidates and leaders save their vote for themselves before sending anything."""
    observer, *_ = watched((1,), (1,), (1,))
    for saved in (None, HardState(5, None), HardState(5, "b")):
        observer, *_ = watched((1,), (1,), (1,))
        observer.saved("a", evolve(NOTHING, hard_state=saved))
        with violated("a sent a request in term 5 before saving .* its disk has term"):
            observer.called("a", request_)
    observer, *_ = watched((1,), (1,), (1,))
    observer.called("a", RequestVote(5, "a", 1, 1, pre_vote=True))
    observer.saved("a", evolve(NOTHING, hard_state=HardState(5, "a")))
    observer.called("a", request_)
    observer.saved("a", evolve(NOTHING, hard_state=HardState(6, "b")))
    observer.called("a", request_)


def test_vote_must_be_on_disk_before_it_is_granted() -> None:
    """It is "updated on stable storage before responding to RPCs" (figure 2)."""
    observer, *_ = watched((1,), (1,), (1,))
    request = RequestVote(5, "b", 1, 1)
    observer.answered("a", request, RequestVoteResponse(5, False))
    with violated("a voted for b in term 5, but the vote is not on its disk"):
        observer.answered("a", request, RequestVoteResponse(5, True))
    pre_vote = RequestVote(5, "b", 1, 1, pre_vote=True)
    observer.answered("a", pre_vote, RequestVoteResponse(4, True))
    observer.saved("a", evolve(NOTHING, hard_state=HardState(5, "b")))
    observer.answered("a", request, RequestVoteResponse(5, True))
    observer.saved("a", evolve(NOTHING, hard_state=HardState(6, None)))
    observer.answered("a", request, RequestVoteResponse(5, True))


def test_entries_must_be_on_disk_before_they_are_acknowledged() -> None:
    """The rule covers the entries in the request and the entry before them."""
    observer, *_ = watched((1, 2), (1,), (1,))
    yes = AppendEntriesResponse(4, True)
    new = Entry(3, 4, b"")
    observer.answered("a", AppendEntries(4, "b", 0, 0, (), 0), yes)
    observer.answered("a", AppendEntries(4, "b", 2, 2, (), 0), yes)
    observer.answered(
        "a", AppendEntries(4, "b", 2, 1, (), 0), AppendEntriesResponse(4, False)
    )
    for request in (
        AppendEntries(4, "b", 2, 2, (new,), 0),
        AppendEntries(4, "b", 2, 4, (), 0),
        AppendEntries(5, "b", 2, 2, (), 0),
    ):
        with violated(
            "a acknowledged entries from b in term . that are not on its disk"
        ):
            observer.answered("a", request, yes)
    observer.saved("a", evolve(NOTHING, entries=(new,)))
    observer.answered("a", AppendEntries(4, "b", 2, 2, (new,), 0), yes)


def test_gap_in_the_log_on_disk_is_detected() -> None:
    observer, *_ = watched((1, 1), (1,), (1,))
    with violated("the disk of a has a gap after entry 2"):
        observer.saved("a", evolve(NOTHING, entries=(Entry(4, 1, b""),)))


def test_observer_does_not_reread_unchanged_entries() -> None:

    class CountedLog(Log):
        reads = 0

        def between(self, first: int, last: int) -> tuple[Entry, ...]:
            self.reads += max(last + 1 - first, 0)
            return super().between(first, last)

    log = CountedLog(entries((1,) * 5000, "abc"))
    core = ConsensusModule("a", HardState(1), log, server()._rng)
    observer = Observer()
    observer.observe(core)
    log.reads = 0
    for index in range(5001, 5101):
        observer.observe(core)
        core.handle(AppendEntries(1, "b", index - 1, 1, (Entry(index, 1, b""),), 0))
        observer.observe(core)
    assert log.reads < 100 * 10

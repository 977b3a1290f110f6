"""
The contract between the algorithm and its driver: Ready and advance.

These tests cover what has to wait for the disk, what does not, and what an acknowledged
write means once the log has changed (Raft figure 2; dissertation 3.8 and 10.2.1).
"""

import pytest
from attrs import evolve

from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.leader import Leader
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    Piece,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.raft.ready import ConfirmedRead
from hraftd.raft.roles import Candidate, PreCandidate
from tests.raft.observing import NOTHING
from tests.raft.one_server import (
    campaign,
    entries,
    lead,
    member,
    save,
    server,
    stand,
    tick_until,
)
from tests.raft.snapshots import snapshot_of


def make(index: int, term: int) -> Entry:
    return Entry(index, term, b"%d of %d" % (index, term))


def append(
    core: ConsensusModule,
    term: int,
    prev: tuple[int, int],
    *new: Entry,
    commit: int = 0,
) -> None:
    """Send entries after ``prev`` from the leader of ``term``; assert success."""
    request = AppendEntries(term, f"leader {term}", *prev, new, commit)
    assert core.handle(request) == AppendEntriesResponse(term, True)


def test_freshly_started_server_has_nothing_to_save() -> None:
    """The first Ready holds only the members."""
    core = server(log=(1, 1))
    ready = core.ready()
    assert not ready.must_save
    assert ready.servers == core.configuration.servers
    assert core.stable_index == 2
    assert core.ready() == NOTHING


def test_a_bootstrapped_server_writes_its_first_entry() -> None:
    """The configuration is the first entry of the log, and saved like any other."""
    core = ConsensusModule("a", HardState(), Log(), server()._rng)
    core.bootstrap(member("a"))
    ready = core.ready()
    assert ready.must_save
    assert ready.hard_state == HardState(1, None)
    assert ready.entries == core.log.between(1, 1)
    assert ready.servers == (member("a"),)
    assert ready.committed == ()


def test_state_that_was_already_saved_is_not_saved_again() -> None:
    """Anything that ``advance`` has acknowledged is not handed out again."""
    core = server()
    append(core, 3, (1, 1), make(2, 3))
    ready = core.ready()
    assert (ready.hard_state, ready.entries) == (HardState(3), (make(2, 3),))
    core.advance(ready)
    assert not core.ready().must_save


def test_entries_are_saved_from_the_first_replaced_index_after_a_conflict() -> None:
    core = server(log=(1, 1, 1, 1))
    append(core, 3, (2, 1), make(3, 3))
    assert core.stable_index == 2
    assert save(core).entries == (make(3, 3),)
    assert core.stable_index == 3


def test_only_one_save_runs_at_a_time() -> None:
    """Anything that needs a save is withheld until the current save ends."""
    core = server()
    append(core, 3, (1, 1), make(2, 3))
    first = core.ready()
    append(core, 3, (2, 3), make(3, 3))
    assert core.ready() == NOTHING
    campaign(core)
    core.handle(RequestVote(4, "b", 0, 0))
    assert core.ready() == NOTHING
    campaign(core)
    assert core.ready() == NOTHING
    core.advance(first)
    second = core.ready()
    assert second.hard_state == HardState(4, None)
    assert second.entries == (make(3, 3),)
    assert {call.request for call in second.calls} == {RequestVote(5, "a", 3, 3, True)}


def test_outgoing_rpcs_are_held_back_during_a_save() -> None:
    """A vote request refers to a log and a vote that must be on disk first."""
    core = server()
    for call in campaign(core):
        core.response_received(call, RequestVoteResponse(1, True))
    first = core.ready()
    assert [call.to for call in first.calls] == ["b", "c"]
    for _ in range(3 * core.timing.election_timeout):
        core.tick()
    assert isinstance(core.role, Candidate), "its own vote is not on disk yet"
    assert core.ready().calls == ()
    core.handle(RequestVote(9, "b", 0, 0))
    tick_until(core, lambda: isinstance(core.role, PreCandidate))
    assert core.ready().calls == ()
    core.advance(first)
    assert all(call.request.pre_vote for call in core.ready().calls)


def test_advance_accepts_only_the_ready_object_that_is_being_saved() -> None:
    """Acknowledging anything else is a bug in the driver."""
    core = server()
    with pytest.raises(ValueError, match="the Ready that is currently being saved"):
        core.advance(core.ready())
    append(core, 3, (1, 1), make(2, 3))
    ready = core.ready()
    core.advance(ready)
    with pytest.raises(ValueError, match="the Ready that is currently being saved"):
        core.advance(ready)


def test_entry_on_a_majority_of_followers_commits_before_the_leader_saves_it() -> None:
    """The leader's disk may be the slowest; it applies the entry only then (10.2.1)."""
    core = server()
    probes = lead(core)
    for probe in probes:
        core.response_received(probe, AppendEntriesResponse(2, True))
    for call in save(core).early_calls:
        core.response_received(call, AppendEntriesResponse(2, True))
    save(core)
    entry = core.propose(b"x")
    ready = core.ready()
    to_b, to_c = ready.early_calls
    core.response_received(to_b, AppendEntriesResponse(2, True))
    assert core.commit_index == 2
    core.response_received(to_c, AppendEntriesResponse(2, True))
    assert core.commit_index == 3
    assert core.ready().committed == ()
    core.advance(ready)
    assert core.ready().committed == (entry,)


def test_single_server_commits_only_after_its_own_save() -> None:
    """A leader that is a majority on its own waits for its own write (etcd 14370)."""
    core = server(voters="a")
    core.tick()
    save(core)
    save(core)
    assert core.led_term == 2
    entry = core.propose(b"x")
    ready = core.ready()
    assert core.commit_index == 2
    assert ready.entries == (entry,)
    later = core.propose(b"y")
    assert core.ready().committed == ()
    core.advance(ready)
    assert core.commit_index == 3
    ready = core.ready()
    assert (ready.committed, ready.entries) == ((entry,), (later,))
    core.advance(ready)
    assert core.ready().committed == (later,)


def test_candidate_counts_its_own_vote_only_once_it_is_saved() -> None:
    """Its own vote is a promise like any other voter's (5.2)."""
    core = server(voters="a")
    core.tick()
    ready = core.ready()
    assert core.role == Candidate(set())
    core.advance(ready)
    assert isinstance(core.role, Leader)


def test_save_from_an_older_term_does_not_mark_the_current_vote_as_saved() -> None:
    """Only the write that holds the vote makes it count."""
    core = server(voters="ab")
    core.handle(RequestVote(4, "b", 0, 0))
    older = core.ready()
    assert older.hard_state == HardState(4, None)
    tick_until(core, lambda: isinstance(core.role, PreCandidate))
    # The request is waiting for the disk; pretend that it was granted anyway.
    [call] = core.calls
    core.response_received(call, RequestVoteResponse(4, True))
    assert core.hard_state == HardState(5, "a")
    core.advance(older)
    assert core.role == Candidate(set())
    save(core)
    assert core.role == Candidate({"a"})


def test_saving_old_entries_does_not_mark_their_replacements_as_saved() -> None:
    """The entries were truncated while the save was in progress (etcd 897e1cf)."""
    core = server()
    append(core, 2, (1, 1), make(2, 2), make(3, 2), make(4, 2))
    old = core.ready()
    append(core, 3, (2, 2), make(3, 3), make(4, 3), make(5, 3), commit=5)
    core.advance(old)
    assert core.stable_index == 2
    ready = core.ready()
    assert [entry.index for entry in ready.committed] == [1, 2]
    assert ready.entries == (make(3, 3), make(4, 3), make(5, 3))
    core.advance(ready)
    assert core.stable_index == 5
    assert [entry.index for entry in core.ready().committed] == [3, 4, 5]


def test_entries_truncated_during_their_save_are_not_marked_as_saved() -> None:
    core = server(log=(1, 1))
    append(core, 2, (2, 1), make(3, 2), make(4, 2))
    old = core.ready()
    append(core, 3, (1, 1), make(2, 3))
    core.advance(old)
    assert core.stable_index == 1
    assert save(core).entries == (make(2, 3),)


def test_entries_truncated_and_reappended_during_a_save_count_as_saved() -> None:
    """In this ABA case, the entries are on disk after all."""
    core = server()
    append(core, 2, (1, 1), make(2, 2), make(3, 2))
    old = core.ready()
    append(core, 3, (1, 1), make(2, 3))
    append(core, 4, (1, 1), make(2, 2), make(3, 2))
    core.advance(old)
    assert core.stable_index == 3
    assert save(core).entries == ()


def test_saved_entries_that_are_truncated_and_reappended_are_saved_again() -> None:
    """The disk may hold the replacement by then."""
    core = server(log=(1, 1, 1))
    append(core, 2, (1, 1), make(2, 2))
    old = core.ready()
    again = entries((1, 1, 1), "abc")[1:]
    append(core, 3, (1, 1), *again)
    core.advance(old)
    assert core.stable_index == 1
    assert save(core).entries == again
    assert core.stable_index == 3


def test_follower_applies_committed_entries_only_after_saving_them() -> None:
    """As a result, an applied entry is never lost from the log."""
    core = server()
    append(core, 2, (1, 1), make(2, 2), make(3, 2), commit=3)
    ready = core.ready()
    assert core.commit_index == 3
    assert [entry.index for entry in ready.committed] == [1]
    core.advance(ready)
    assert [entry.index for entry in core.ready().committed] == [2, 3]
    assert core.ready().committed == ()


def test_saved_entries_can_be_applied_while_another_save_is_running() -> None:
    core = server(log=(1, 1))
    append(core, 2, (2, 1), make(3, 2))
    core.ready()
    append(core, 2, (3, 2), commit=3)
    assert [entry.index for entry in core.ready().committed] == [1, 2]


def test_follower_is_given_only_the_new_address_of_a_leader_that_has_moved() -> None:
    core = server()
    moved = core.configuration.with_server(Server("b", "new:12000", "new:11000"))
    core.handle(AppendEntries(2, "b", 1, 1, (Entry(2, 2, moved),), 0))
    assert save(core).servers == moved.servers


def test_ready_object_lists_the_members_when_the_configuration_changes() -> None:
    """That happens when a configuration is appended or truncated."""
    core = server()
    older = core.configuration
    assert core.ready().servers == older.servers
    assert core.ready().servers is None
    newer = older.with_server(member("d"))
    append(core, 2, (1, 1), Entry(2, 2, newer))
    assert save(core).servers == newer.servers
    append(core, 3, (1, 1), make(2, 3))
    assert save(core).servers == older.servers


def test_unsent_requests_are_dropped_when_the_campaign_ends() -> None:
    core = server()
    stand(core)
    tick_until(core, lambda: not isinstance(core.role, Candidate))
    append(core, 2, (1, 1))
    assert save(core).calls == ()


def test_handling_a_message_that_is_not_a_request_raises_an_error() -> None:
    """By this point, anything from a peer is one of the four request types."""
    core = server()
    with pytest.raises(AssertionError):
        core.handle(AppendEntriesResponse(1, True))  # type: ignore[arg-type]
    assert not core.ready().must_save


def test_has_ready_is_true_only_when_there_is_work_to_do() -> None:
    """:func:`tests.raft.one_server.take` also checks this on every call."""
    core = server()
    to_b, _ = lead(core)
    assert not core.has_ready()
    core.response_received(to_b, AppendEntriesResponse(2, True))
    assert core.has_ready(), "b has to get the no-op"
    save(core)
    assert not core.has_ready()
    core.propose(b"x")
    assert core.has_ready()
    saving = core.ready()
    core.propose(b"y")
    assert not core.has_ready(), "there is one save at a time"
    core.advance(saving)
    assert core.has_ready()


def test_new_term_or_entry_requires_a_save_but_a_new_commit_index_does_not() -> None:
    core = server()
    calls = campaign(core)
    assert calls
    assert not core.ready().must_save
    core.handle(RequestVote(9, "b", 0, 0))
    assert save(core).must_save
    append(core, 9, (1, 1), make(2, 9))
    assert save(core).must_save
    append(core, 9, (2, 9), commit=2)
    assert not core.ready().must_save


def test_save_is_required_for_a_snapshot_or_a_snapshot_chunk() -> None:
    """Either one alone requires a save."""
    piece, snapshot = Piece(0, b"state"), snapshot_of([b"state"], 5, 1, Configuration())
    assert evolve(NOTHING, pieces=(piece,)).must_save
    assert evolve(NOTHING, snapshot=snapshot).must_save
    assert not evolve(NOTHING, confirmed_reads=(ConfirmedRead(1, 1),)).must_save

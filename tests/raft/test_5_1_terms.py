"""Raft 5.1: terms, the logical clock that lets servers detect stale information."""

import pytest

from hraftd.raft.leader import Leader
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    HardState,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.raft.roles import Candidate, Follower, PreCandidate
from tests.raft.one_server import campaign, lead, save, server, stand


@pytest.mark.parametrize("begin", [campaign, stand, lead])
def test_later_term_in_a_response_makes_the_server_a_follower(begin) -> None:
    """A candidate or leader "immediately reverts to follower state" (5.1)."""
    core = server()
    calls = begin(core)
    core.response_received(
        calls[0],
        RequestVoteResponse(9, False)
        if isinstance(calls[0].request, RequestVote)
        else AppendEntriesResponse(9, False),
    )
    assert core.role == Follower(None)
    assert core.hard_state == HardState(9, None)
    assert save(core).hard_state == HardState(9, None)


@pytest.mark.parametrize("begin", [save, campaign, stand])
def test_later_term_in_a_vote_request_makes_the_server_a_follower(begin) -> None:
    """The term is adopted even if the candidate's log is too old for the vote (5.1)."""
    core = server(log=(1, 1, 1))
    begin(core)
    answer = core.handle(RequestVote(9, "b", 1, 1))
    assert answer == RequestVoteResponse(9, False)
    assert core.role == Follower(None)
    assert core.current_term == 9


def test_requests_of_an_old_term_are_refused() -> None:
    """A server that "receives a request with a stale term number" rejects it (5.1)."""
    core = server(log=(1, 1), term=5)
    vote = core.handle(RequestVote(4, "b", 9, 4))
    append = core.handle(AppendEntries(4, "b", 2, 1, (), 2))
    assert vote == RequestVoteResponse(5, False)
    assert append == AppendEntriesResponse(5, False)
    assert core.hard_state == HardState(5, None)
    assert core.role == Follower(None)
    assert core.commit_index == 0
    assert not save(core).must_save


def test_stale_request_does_not_reset_the_election_timer() -> None:
    """Only requests "from current leader" hold back an election (figure 2)."""
    core = server(term=5)
    for _ in range(3 * core.timing.election_timeout):
        core.tick()
        core.handle(AppendEntries(4, "b", 1, 1, (), 0))
        if isinstance(core.role, PreCandidate):
            return
    pytest.fail("an old leader kept the server from campaigning")


def test_term_is_saved_before_any_message_uses_it() -> None:
    """The term is "updated on stable storage before responding to RPCs" (figure 2)."""
    core = server()
    core.handle(AppendEntries(7, "b", 1, 1, (), 0))
    ready = core.ready()
    assert ready.hard_state == HardState(7, None)
    assert ready.must_save


def test_responses_from_an_old_term_are_ignored() -> None:
    core = server(voters="abcde")
    old = stand(core)
    core.handle(AppendEntries(4, "b", 1, 1, (), 0))
    save(core)
    stand(core)
    assert core.current_term == 5
    for call in old:
        core.response_received(call, RequestVoteResponse(2, True))
    assert isinstance(core.role, Candidate)
    assert core.role.votes == {"a"}


def test_reelected_leader_ignores_responses_from_its_previous_term() -> None:
    core = server()
    first = lead(core)
    core.handle(AppendEntries(4, "b", 1, 1, (), 0))
    save(core)
    lead(core)
    assert isinstance(core.role, Leader)
    core.response_received(first[0], AppendEntriesResponse(2, True))
    assert not core.role.progress["b"].heard
    assert core.match_index("b") == 0


def test_former_leader_ignores_late_responses_and_failed_rpcs() -> None:
    core = server()
    calls = lead(core)
    core.handle(AppendEntries(4, "b", 1, 1, (), 0))
    save(core)
    core.response_received(calls[0], AppendEntriesResponse(2, True))
    core.call_failed(calls[1])
    assert core.role == Follower("b")
    assert not save(core).must_save


def test_response_of_the_wrong_type_raises_type_error() -> None:
    """Such a response is a bug in the driver (figure 2)."""
    core = server()
    with pytest.raises(TypeError, match="is not a valid response"):
        core.response_received(stand(core)[0], AppendEntriesResponse(2, True))

"""
Dissertation 9.6 and 4.2.3: pre-vote, and leader stickiness.

A server that was away, cannot receive messages, or cannot win does not disrupt the
cluster.
"""

import pytest

from hraftd.raft.messages import (
    AppendEntries,
    HardState,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.raft.roles import Candidate, Follower, PreCandidate
from tests.raft.one_server import campaign, lead, save, server, stand


def test_pre_vote_does_not_change_the_voters_state() -> None:
    """Term, vote and timer stay the same, and many candidates may get a yes (9.6)."""
    core = server()
    for candidate in "bcb":
        answer = core.handle(RequestVote(9, candidate, 1, 1, pre_vote=True))
        assert answer == RequestVoteResponse(1, True)
    assert core.hard_state == HardState(1, None)
    assert not save(core).must_save
    for _ in range(2 * core.timing.election_timeout):
        core.handle(RequestVote(9, "b", 1, 1, pre_vote=True))
        core.tick()
        if isinstance(core.role, PreCandidate):
            break
    else:
        pytest.fail("pre-votes held it back")


@pytest.mark.parametrize(
    ("term", "last", "granted"),
    [
        (4, (2, 3), True),
        (9, (9, 3), True),
        # It would not get the vote in a term that is over, or whose vote has been cast.
        (3, (2, 3), False),
        (2, (2, 3), False),
        # Nor would it with a log that is behind.
        (4, (1, 3), False),
        (9, (9, 2), False),
    ],
)
def test_pre_vote_is_granted_only_if_the_real_vote_would_be(
    term: int, last: tuple[int, int], granted: bool
) -> None:
    """The candidate's "log is sufficiently up-to-date" and its term later (9.6)."""
    core = server(log=(1, 3), term=3)
    answer = core.handle(RequestVote(term, "b", *last, pre_vote=True))
    assert answer == RequestVoteResponse(3, granted)


@pytest.mark.parametrize("pre_vote", [True, False])
def test_votes_are_refused_while_the_current_leader_is_active(pre_vote: bool) -> None:
    """The voter does not adopt the candidate's term either (4.2.3)."""
    core = server()
    core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    for _ in range(core.timing.election_timeout):
        answer = core.handle(RequestVote(9, "c", 9, 9, pre_vote))
        assert answer == RequestVoteResponse(1, False)
        assert core.current_term == 1
        core.tick()
    assert core.handle(RequestVote(9, "c", 9, 9, pre_vote)).vote_granted


@pytest.mark.parametrize("pre_vote", [True, False])
def test_active_leader_refuses_to_vote(pre_vote: bool) -> None:
    """While the leader has a majority, no other server needs votes (4.2.3)."""
    core = server()
    lead(core)
    answer = core.handle(RequestVote(9, "b", 9, 9, pre_vote))
    assert answer == RequestVoteResponse(2, False)
    assert core.led_term == 2


def test_follower_of_an_active_leader_grants_votes_only_to_that_leader() -> None:
    """Leader stickiness does not block the former leader itself (hashicorp 605)."""
    core = server()
    core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    assert core.handle(RequestVote(2, "b", 1, 1, True)) == RequestVoteResponse(1, True)
    assert not core.handle(RequestVote(2, "c", 1, 1, True)).vote_granted
    assert core.handle(RequestVote(2, "b", 1, 1)) == RequestVoteResponse(2, True)


def test_candidate_grants_a_pre_vote_for_the_next_term_but_not_its_own() -> None:
    """It reports its term and then agrees; otherwise nobody wins (rabbitmq/ra 439)."""
    core = server()
    stand(core)
    answers = [
        core.handle(RequestVote(term, "b", 2, 1, pre_vote=True)) for term in (2, 3)
    ]
    assert answers == [RequestVoteResponse(2, False), RequestVoteResponse(2, True)]
    assert isinstance(core.role, Candidate)


def test_pre_vote_granted_by_a_server_in_an_older_term_is_counted() -> None:
    """If it were treated as stale, no election could finish (canonical/raft 279)."""
    core = server(log=(1, 2, 5))
    [to_b, _] = campaign(core)
    core.response_received(to_b, RequestVoteResponse(2, True))
    assert isinstance(core.role, Candidate)
    assert core.current_term == 6


def test_pre_vote_is_not_counted_as_a_real_vote() -> None:
    """The two must be told apart even though they name the same term."""
    core = server(voters="abcde")
    calls = campaign(core)
    for call in calls[:2]:
        core.response_received(call, RequestVoteResponse(1, True))
    save(core)
    assert core.role == Candidate({"a"})
    for call in calls[2:]:
        core.response_received(call, RequestVoteResponse(1, True))
    assert core.role == Candidate({"a"})


def test_an_old_pre_vote_is_not_counted_in_a_later_term() -> None:
    core = server(voters="abcde")
    old = campaign(core)
    core.handle(RequestVote(7, "b", 0, 0))
    save(core)
    campaign(core)
    for call in old:
        core.response_received(call, RequestVoteResponse(1, True))
    assert core.role == PreCandidate({"a"})
    assert core.current_term == 7


def test_refused_pre_vote_tells_the_candidate_the_current_term() -> None:
    """A server whose term is behind learns the current one, and asks again."""
    core = server()
    [to_b, _] = campaign(core)
    core.response_received(to_b, RequestVoteResponse(6, False))
    assert core.role == Follower(None)
    calls = campaign(core)
    assert {call.request.term for call in calls} == {7}


def test_pre_candidate_stops_campaigning_after_voting_for_another() -> None:
    core = server()
    calls = campaign(core)
    assert core.handle(RequestVote(1, "b", 1, 1)).vote_granted
    assert core.role == Follower(None)
    for call in calls:
        core.response_received(call, RequestVoteResponse(1, True))
    assert core.hard_state == HardState(1, "b")

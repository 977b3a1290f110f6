"""Raft 5.2: leader election."""

import pytest

from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.errors import NotLeader, ProtocolViolation
from hraftd.raft.leader import Leader
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    HardState,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.raft.roles import Candidate, Follower, PreCandidate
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

YES, NO = True, False


def test_follower_does_not_campaign_while_it_hears_from_a_leader() -> None:
    """It stays a follower "as long as it receives valid RPCs from a leader" (5.2)."""
    core = server()
    assert core.ticks_since_leader is None
    for _ in range(20):
        for _ in range(core.timing.election_timeout):
            core.tick()
        core.handle(AppendEntries(1, "b", 1, 1, (), 0))
        assert core.role == Follower("b")
        assert core.ticks_since_leader == 0
        assert core.leader_id == "b"


def test_granting_a_vote_resets_the_election_timer() -> None:
    """See the rules for followers in figure 2."""
    core = server()
    for term in range(2, 30):
        for _ in range(core.timing.election_timeout):
            core.tick()
        core.handle(RequestVote(term, "b", 1, 1))
        assert core.role == Follower(None)


def test_refusing_a_vote_does_not_reset_the_election_timer() -> None:
    """Otherwise a candidate that cannot win would hold back one that can."""
    core = server(log=(1, 1))
    for term in range(2, 100):
        core.tick()
        if isinstance(core.role, PreCandidate):
            return
        core.handle(RequestVote(term, "b", 1, 1))
    pytest.fail("refused requests held back the election")


def test_candidate_requests_votes_only_after_saving_its_own_vote() -> None:
    """The requests are in the same Ready as the vote, and are sent after the save."""
    core = server()
    for call in campaign(core):
        core.response_received(call, RequestVoteResponse(1, YES))
    ready = core.ready()
    assert ready.hard_state == HardState(2, "a")
    assert len(ready.calls) == 2
    assert ready.early_calls == ()


@pytest.mark.parametrize(
    ("voters", "yes", "wins"),
    [
        ("abc", "", False),
        ("abc", "b", True),
        ("abcd", "b", False),
        ("abcd", "bc", True),
        ("abcde", "b", False),
        ("abcde", "ce", True),
    ],
)
def test_candidate_needs_a_majority_to_become_leader(
    voters: str, yes: str, wins: bool
) -> None:
    """It needs votes "from a majority of the servers in the full cluster" (5.2)."""
    core = server(voters=voters)
    for call in stand(core):
        core.response_received(call, RequestVoteResponse(2, call.to in yes))
    assert (core.led_term == 2) is wins
    assert isinstance(core.role, Leader) is wins


def test_duplicate_votes_are_counted_once() -> None:
    """A voter may respond twice, for example after a restart (jgroups-raft 24)."""
    core = server(voters="abcde")
    to_b, *_ = stand(core)
    core.response_received(to_b, RequestVoteResponse(2, YES))
    core.response_received(to_b, RequestVoteResponse(2, YES))
    assert core.role == Candidate({"a", "b"})


def test_votes_from_non_voters_do_not_count() -> None:
    """Nor do votes from servers that have since been removed (akka-raft 49)."""
    core = server(voters="abcde")
    calls = stand(core)
    newer = entries((1,), "ade")
    core.log.truncate(1)
    core.log.append(newer)
    for call in calls[:2]:
        assert call.to in "bc"
        core.response_received(call, RequestVoteResponse(2, YES))
    assert isinstance(core.role, Candidate)
    core.response_received(calls[2], RequestVoteResponse(2, YES))
    assert isinstance(core.role, Leader)


def test_server_votes_for_one_candidate_per_term() -> None:
    """The first candidate to ask gets the vote (5.2), and may ask again."""
    core = server()
    assert core.handle(RequestVote(2, "b", 1, 1)) == RequestVoteResponse(2, YES)
    assert core.handle(RequestVote(2, "c", 1, 1)) == RequestVoteResponse(2, NO)
    assert core.handle(RequestVote(2, "b", 1, 1)) == RequestVoteResponse(2, YES)
    assert core.handle(RequestVote(3, "c", 1, 1)) == RequestVoteResponse(3, YES)


def test_stepping_down_does_not_clear_the_vote() -> None:
    """Otherwise a second leader could be elected in the same term (CCF 8094)."""
    candidate = server()
    stand(candidate)
    candidate.handle(AppendEntries(2, "b", 1, 1, (), 0))
    assert candidate.hard_state == HardState(2, "a")
    for _ in range(candidate.timing.election_timeout):
        candidate.tick()
    assert candidate.handle(RequestVote(2, "c", 9, 1)) == RequestVoteResponse(2, NO)

    leader = server()
    lead(leader)
    for _ in range(leader.timing.election_timeout):
        leader.tick()
    assert leader.role == Follower(None)
    assert leader.handle(RequestVote(2, "c", 9, 2)) == RequestVoteResponse(2, NO)
    assert leader.hard_state == HardState(2, "a")


@pytest.mark.parametrize("begin", [campaign, stand])
def test_a_candidate_recognises_the_leader_of_its_term(begin) -> None:
    """It "returns to follower state" (5.2), in the same term."""
    core = server()
    begin(core)
    term = core.current_term
    core.handle(AppendEntries(term, "b", 1, 1, (), 0))
    assert core.role == Follower("b")
    assert core.current_term == term
    assert save(core).calls == (), "it asks for no more votes"


def test_a_candidate_ignores_the_leader_of_an_earlier_term() -> None:
    """It "rejects the RPC and continues in candidate state" (5.2)."""
    core = server()
    stand(core)
    answer = core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    assert answer == AppendEntriesResponse(2, False)
    assert isinstance(core.role, Candidate)


def test_vote_from_an_earlier_campaign_is_not_counted() -> None:
    core = server()
    late, _ = stand(core)
    tick_until(core, lambda: isinstance(core.role, PreCandidate))
    save(core)
    core.response_received(late, RequestVoteResponse(2, YES))
    assert core.role == PreCandidate({"a"})


def test_election_timeouts_are_random_and_within_range() -> None:
    """A follower waits for a random time between one and two election timeouts."""
    waits = set()
    for number in range(300):
        core = server(f"a{number}", voters=(f"a{number}", "b", "c"))
        waits.add(
            tick_until(core, lambda core=core: isinstance(core.role, PreCandidate))
        )
    timeout = core.timing.election_timeout
    assert waits == set(range(timeout + 1, 2 * timeout + 1))


def test_each_campaign_picks_a_new_random_timeout() -> None:
    """Otherwise two candidates could split the vote repeatedly (5.2)."""
    core = server()
    waits = set()
    for _ in range(50):
        role = core.role
        waits.add(tick_until(core, lambda role=role: core.role is not role))
    assert len(waits) > 5


@pytest.mark.parametrize("begin", [save, campaign, stand, lead])
def test_vote_request_with_a_later_term_is_granted_except_by_an_active_leader(
    begin,
) -> None:
    core = server()
    begin(core)
    is_leader = core.led_term is not None
    answer = core.handle(RequestVote(9, "b", 9, 8))
    assert answer.vote_granted is not is_leader
    assert (core.hard_state == HardState(9, "b")) is not is_leader


def test_second_leader_in_a_term_is_a_protocol_violation() -> None:
    """A request from the second leader is an error (Election Safety, figure 3)."""
    leader = server()
    lead(leader)
    with pytest.raises(ProtocolViolation, match=r"b claims .* term 2, but .* is a"):
        leader.handle(AppendEntries(2, "b", 1, 1, (), 0))
    follower = server()
    follower.handle(AppendEntries(2, "b", 1, 1, (), 0))
    with pytest.raises(ProtocolViolation, match=r"c claims .* term 2, but .* is b"):
        follower.handle(AppendEntries(2, "c", 1, 1, (), 0))
    assert follower.role == Follower("b")


def test_server_with_a_log_or_a_term_cannot_bootstrap() -> None:
    """Such a server has already been in a cluster."""
    with pytest.raises(ValueError, match="already has log entries or a nonzero term"):
        server().bootstrap(member("a"))
    fresh = ConsensusModule("a", HardState(3), Log(), server()._rng)
    with pytest.raises(ValueError, match="already has log entries or a nonzero term"):
        fresh.bootstrap(member("a"))


def test_only_the_leader_accepts_commands() -> None:
    """Other servers name the leader if they know it (5.1)."""
    core = server()
    with pytest.raises(NotLeader, match="the leader is None") as refusal:
        core.propose(b"x")
    assert refusal.value.leader is None
    core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    with pytest.raises(NotLeader, match="the leader is b") as refusal:
        core.propose(b"x")
    assert refusal.value.leader == member("b")
    with pytest.raises(NotLeader):
        core.check_leader()
    with pytest.raises(NotLeader):
        core.add_server(member("d"))
    assert core.log.last_index == 1
    leader = server()
    lead(leader)
    leader.check_leader()


def test_only_the_leader_tracks_match_indexes() -> None:
    """MatchIndex is "volatile state on leaders" (figure 2)."""
    core = server()
    assert core.match_index("a") is None
    assert core.ticks_since_contact("b") is None
    calls = lead(core)
    assert core.match_index("a") == 2
    assert core.match_index("b") == 0
    assert core.match_index("x") is None
    assert core.ticks_since_contact("b") is None, "it has not answered yet"
    assert core.ticks_since_contact("x") is None
    core.response_received(calls[0], AppendEntriesResponse(2, True))
    core.tick()
    assert core.ticks_since_leader == 0
    assert core.ticks_since_contact("b") == 1
    assert core.match_index("b") == 1


def test_election_timer_counts_down_except_on_the_leader() -> None:
    core = server()
    left = core.ticks_to_election
    assert left is not None
    for _ in range(left - 1):
        core.tick()
    assert core.ticks_to_election == 1
    assert isinstance(core.role, Follower)
    core.tick()
    assert not isinstance(core.role, Follower)
    lead(core)
    assert core.ticks_to_election is None


def test_server_reports_the_actual_reason_for_refusing_a_vote() -> None:
    core = server(log=(1, 3), term=3, voted_for="b")
    for reason, request in {
        "my term is later": RequestVote(2, "c", 9, 2),
        "my log is newer": RequestVote(4, "c", 9, 2),
        "I have already voted": RequestVote(3, "c", 2, 3),
        None: RequestVote(3, "b", 2, 3),
    }.items():
        assert core.why_no_vote(request) == reason
        assert core.handle(request).vote_granted == (reason is None)
        core = server(log=(1, 3), term=3, voted_for="b")
    core.handle(AppendEntries(3, "b", 2, 3, (), 0))
    assert core.why_no_vote(RequestVote(4, "c", 9, 9)) == "there may be a leader"
    stranger = server("x", voters="abc")
    assert stranger.why_no_vote(RequestVote(2, "a", 9, 9)) == "I am not a member"

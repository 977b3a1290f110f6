"""
Dissertation 6.4.1: the guarantees that lease reads rely on.

For one election timeout after responding to its leader, a server does not help any
other server become leader, whatever happens to it. The lease itself is tested in
``tests/server/test_leases.py``.
"""

from random import Random

import pytest

from hraftd.raft.configuration import Configuration
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    RequestVote,
    RequestVoteResponse,
    TimeoutNowResponse,
)
from hraftd.raft.roles import Follower
from tests.raft.one_server import campaign, lead, member, save, server, tick_until


def votes_for_c(core: ConsensusModule) -> bool:
    """Ask the server to vote for c; return whether it does."""
    term = core.current_term + 1
    asked, votes = [
        core.handle(RequestVote(term, "c", 9, 9, pre_vote=is_pre_vote)).vote_granted
        for is_pre_vote in (True, False)
    ]
    assert asked == votes
    return votes


def refuses_for_an_election_timeout(core: ConsensusModule) -> None:
    """Check that a server gives no vote before an election timeout is over."""
    for _ in range(core.timing.election_timeout):
        assert not votes_for_c(core)
        core.tick()
    assert votes_for_c(core)


def test_server_withholds_its_vote_after_hearing_from_the_leader() -> None:
    core = server()
    core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    refuses_for_an_election_timeout(core)


def test_server_withholds_its_vote_after_a_restart() -> None:
    """It may have heard from a leader just before the restart."""
    core = server()
    core.restarted()
    refuses_for_an_election_timeout(core)


def test_server_withholds_its_vote_even_after_learning_of_a_later_term() -> None:
    """A response to its earlier campaign does not release it from its promise."""
    core = server()
    [call, _] = campaign(core)
    core.handle(AppendEntries(1, "b", 1, 1, (), 0))
    core.response_received(call, RequestVoteResponse(5, False))
    assert core.role == Follower(None)
    assert core.current_term == 5
    refuses_for_an_election_timeout(core)


@pytest.mark.parametrize(
    ("voters", "waits"),
    [(["a"], False), (["ab", "a"], True), (["ab", "a", "a"], False)],
)
def test_sole_voter_delays_its_election_if_a_voters_removal_may_be_uncommitted(
    voters: list[str], waits: bool
) -> None:
    entries = [
        Entry(index, 1, Configuration(tuple(member(one) for one in ids)))
        for index, ids in enumerate(voters, 1)
    ]
    core = ConsensusModule("a", HardState(1), Log(entries, None), Random(1))
    core.tick()
    assert isinstance(core.role, Follower if waits else object)
    assert (core.current_term == 1) == waits


def test_leader_tracks_the_latest_heartbeat_acknowledged_by_followers() -> None:
    """Only followers that withhold their vote count. Each heartbeat starts a round."""
    core = server()
    calls = lead(core)
    assert core.answered_round(lambda _: True) == 0
    tick_until(core, lambda: core.latest_round == 2)
    for call in [call for call in save(core).early_calls if call.to == "b"]:
        core.response_received(call, AppendEntriesResponse(core.current_term, True))
    assert calls
    assert core.answered_round(lambda _: True) == 2
    assert core.answered_round(lambda server_id: server_id != "b") == 0


def test_response_waits_for_a_save_only_to_acknowledge_a_new_entry_or_term() -> None:
    """A response that acknowledges a new entry or term does have to wait."""
    core = server()
    heartbeat = AppendEntries(1, "b", 1, 1, (), 0)
    assert core.is_durable(heartbeat, core.handle(heartbeat))
    entry = AppendEntries(1, "b", 1, 1, (Entry(2, 1, b"x"),), 0)
    assert not core.is_durable(entry, core.handle(entry))
    save(core)
    assert core.is_durable(entry, core.handle(entry))
    later = AppendEntries(2, "c", 2, 1, (), 0)
    assert not core.is_durable(later, core.handle(later))
    vote = RequestVote(9, "c", 2, 1)
    assert not core.is_durable(vote, core.handle(vote))


def test_leader_assumes_a_transfer_target_is_campaigning_until_it_responds() -> None:
    """The response shows that it is not campaigning, or its term would be higher."""
    core = server()
    lead(core)
    assert core.told_to_campaign == 0
    call = core.check_leader().send_timeout_now("b")
    assert core.told_to_campaign == 1
    core.response_received(call, TimeoutNowResponse(core.current_term))
    assert core.told_to_campaign == 0
    core.check_leader().send_timeout_now("b")
    # It is unknown whether the target will campaign.
    core.call_failed(call)
    assert core.told_to_campaign == 1
    core.handle(AppendEntries(core.current_term + 1, "b", 1, 1, (), 0))
    core.response_received(call, TimeoutNowResponse(core.current_term))
    assert core.told_to_campaign == 0


def test_response_from_an_earlier_term_says_nothing_about_a_later_transfer() -> None:
    core = server()
    lead(core)
    earlier = core.check_leader().send_timeout_now("b")
    response = TimeoutNowResponse(core.current_term)
    core.step_down()
    lead(core)
    core.check_leader().send_timeout_now("b")
    core.response_received(earlier, response)
    assert core.told_to_campaign == 1

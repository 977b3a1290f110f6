"""Members with etcd's client URLs: they may share one, or have none yet."""

from random import Random

import pytest
from attrs import evolve

from hraftd.raft.configuration import MembershipConflict
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.log import Log
from hraftd.raft.messages import HardState, RequestVote, RequestVoteResponse
from tests.raft.answers import accept, leading, respond_until_idle
from tests.raft.one_server import campaign, lead, member, save


def empty(server_id: str) -> ConsensusModule:
    return ConsensusModule(
        server_id, HardState(), Log(()), Random(0), has_client_urls=True
    )


def founder() -> ConsensusModule:
    core = empty("a")
    core.bootstrap(member("a"), evolve(member("b"), http=""))
    return core


def votes_in(core: ConsensusModule, term: int) -> bool:
    response = core.handle(RequestVote(term, "a", 1, 1))
    assert isinstance(response, RequestVoteResponse)
    return response.vote_granted


def test_empty_server_votes_only_after_taking_its_place_and_in_later_terms() -> None:
    core = empty("b")
    assert not votes_in(core, 4)
    core.take_place(3)
    assert not votes_in(core, 3)
    assert votes_in(core, 4)


def test_taking_a_place_again_keeps_the_vote() -> None:
    core = empty("b")
    core.take_place(1)
    assert votes_in(core, 2)
    core.take_place(2)
    assert save(core).hard_state == HardState(2, "a", votes_from=0)


def test_founder_campaigns_again_as_soon_as_a_voter_is_connected() -> None:
    core = founder()
    campaign(core)
    core.connected("b")
    core.tick()
    assert [call.to for call in save(core).calls] == ["b"]


def test_unstarted_voter_counts_for_commands_once_it_has_an_address() -> None:
    leader = founder()
    accept(leader, *lead(leader))
    command = leader.propose(b"command")
    respond_until_idle(leader)
    assert leader.commit_index == command.index - 1
    leader.add_server(member("b"))
    respond_until_idle(leader)
    assert leader.commit_index == command.index + 1


@pytest.mark.parametrize("displace", [False, True])
def test_members_share_a_client_url_but_no_raft_address(displace: bool) -> None:
    leader, shared = leading(), member("a").http
    leader.may_share_http = leader.has_unstarted_voters = True
    with pytest.raises(MembershipConflict):
        leader.add_server(evolve(member("b"), raft=member("a").raft))
    leader.add_server(evolve(member("b"), http=shared), displace)
    configuration = leader.configuration
    assert [it.http for it in configuration.servers[:2]] == [shared, shared]
    assert configuration.for_clients("a") == evolve(member("a"), http="")
    assert configuration.for_clients("c") == member("c")

"""
Raft 6 in the form of dissertation chapter 4: members change one at a time.

These tests cover adding and moving servers, and granting and revoking votes. Removal is
covered in ``test_diss_4_2_removal.py``.
"""

from random import Random

import pytest
from attrs import evolve

from hraftd.raft.configuration import Configuration, MembershipConflict, Suffrage
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.errors import ChangeInProgress, NotLeader
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    NoOp,
    RequestVote,
)
from hraftd.raft.ready import Timing
from tests.raft.answers import accept, beat, lapse, leading, respond_until_idle
from tests.raft.one_server import lead, member, save, server


def test_adding_an_existing_member_again_leaves_the_log_unchanged() -> None:
    leader = leading()
    last = leader.log.last_index
    assert leader.add_server(member("b")) is None
    assert leader.log.last_index == last


@pytest.mark.parametrize("fields", [("raft",), ("http",), ("raft", "http")])
def test_displaced_member_loses_only_the_claimed_addresses(
    fields: tuple[str, ...],
) -> None:
    """One entry does both, so no configuration lists an address twice."""
    leader = leading()
    claimant = evolve(member("b"), **{one: getattr(member("c"), one) for one in fields})
    with pytest.raises(MembershipConflict, match="already belongs to c"):
        leader.add_server(claimant)
    last = leader.log.last_index
    leader.add_server(claimant, displace=True)
    displaced = evolve(member("c"), **dict.fromkeys(fields, ""))
    assert leader.configuration.servers == (member("a"), claimant, displaced)
    assert leader.log.last_index == last + 1


def test_new_leader_refuses_membership_changes_until_it_commits_an_entry() -> None:
    """An earlier leader's change may be unfinished (Ongaro, raft-dev 2015)."""
    core = server()
    # The previous leader has told this server that its whole log is committed.
    core.handle(AppendEntries(1, "b", 1, 1, (), 1))
    calls = lead(core)
    assert core.commit_index == core.log.configuration_index == 1
    with pytest.raises(ChangeInProgress):
        core.add_server(member("d"))
    with pytest.raises(ChangeInProgress):
        core.remove_server("c")
    with pytest.raises(ChangeInProgress):
        core.check_leader().check_change()
    core.response_received(calls[0], AppendEntriesResponse(2, True))
    with pytest.raises(ChangeInProgress):
        core.add_server(member("d"))
    assert core.log.last_index == 2
    for call in save(core).early_calls:
        core.response_received(call, AppendEntriesResponse(2, True))
    assert core.commit_index == 2
    core.check_leader().check_change()
    assert core.log.last_index == 2
    core.add_server(member("d"))


def test_learner_grants_a_vote_when_requested() -> None:
    """It may have been promoted without knowing it yet (4.1)."""
    core = server("d", voters="abc")
    learner = core.configuration.with_server(member("d"))
    core.handle(AppendEntries(1, "a", 1, 1, (Entry(2, 1, learner),), 2))
    save(core)
    for _ in range(core.timing.election_timeout):
        core.tick()
    assert core.handle(RequestVote(5, "x", 2, 1)).vote_granted


def test_server_does_not_vote_unless_its_own_log_lists_it_as_a_member() -> None:
    """
    A removed server that returns with an empty disk does not vote.

    c does not know about the removal. With that vote it would become a second leader
    alongside the majority that removed the server, and committed entries would be
    overwritten.
    """
    core = server("b", (), voters="")
    for pre_vote in (True, False):
        assert not core.handle(RequestVote(5, "c", 1, 1, pre_vote)).vote_granted
    assert not save(core).must_save
    # With its data, the server has the entry that added it, and votes normally.
    removed = server("b", (1,), voters="abc")
    removal = removed.configuration.without("b")
    removed.handle(AppendEntries(1, "a", 1, 1, (Entry(2, 1, removal),), 1))
    save(removed)
    for _ in range(removed.timing.election_timeout):
        removed.tick()
    assert removed.handle(RequestVote(5, "c", 2, 1)).vote_granted


@pytest.mark.parametrize("restarts", [False, True])
def test_server_rejoining_with_an_empty_disk_ignores_obsolete_configurations(
    restarts: bool,
) -> None:
    """
    A server that receives the log from the start ignores old configurations.

    This server was once the only voter, was removed, and returns with an empty disk.
    According to the first log entry it would be the only voter again, and would elect
    itself.
    """
    core = server("a", (), voters="")
    first = Entry(1, 1, Configuration((member("a"),)))
    assert core.handle(AppendEntries(7, "b", 9, 7, (), 8)).success is False
    assert core.handle(AppendEntries(7, "b", 0, 0, (first,), 8)).success
    ready = save(core)
    assert ready.hard_state == HardState(7, None, 8)
    if restarts:
        core = ConsensusModule("a", ready.hard_state, Log((first,)), Random(0))
    for _ in range(5 * core.timing.election_timeout):
        core.tick()
        save(core)
    assert (core.current_term, core.led_term) == (7, None)
    assert not core.handle(RequestVote(8, "c", 20, 7)).vote_granted
    # The entries that were committed by then have arrived, and they make it a voter.
    others = tuple(Entry(index, 7, NoOp()) for index in range(2, 9))
    assert core.handle(AppendEntries(8, "c", 1, 1, others, 8)).success
    save(core)
    for _ in range(5 * core.timing.election_timeout):
        core.tick()
        save(core)
    assert core.led_term is not None


def test_learner_is_promoted_only_after_catching_up() -> None:
    """It needs the log as of its first response, however long ago it was added."""
    core = leading(timing=Timing(max_append_bytes=1))
    core.add_server(member("d"))
    for _ in range(5):
        core.propose(b"x")
    respond_until_idle(core, silent="d")
    last_index = core.log.last_index
    [call] = [call for call in beat(core) if call.to == "d"]
    core.response_received(call, AppendEntriesResponse(2, False, 0, 1))
    while not core.configuration.is_voter("d"):
        assert core.match_index("d") < last_index
        [call] = [call for call in save(core).early_calls if call.to == "d"]
        accept(core, call)
    assert core.match_index("d") == last_index


# Members that do not vote, and members that move.


def test_leader_can_demote_a_voter_to_a_learner() -> None:
    """The member has to catch up before it votes again."""
    core = leading("abcd")
    core.take_vote("d")
    assert core.configuration.get("d") == member("d", Suffrage.LEARNER)
    progress = core.check_leader().progress["d"]
    assert (progress.match_index, progress.catch_up.is_caught_up) == (0, False)
    with pytest.raises(ChangeInProgress):
        core.take_vote("c")
    respond_until_idle(core)
    assert core.configuration.is_voter("d")


def test_sole_voter_cannot_be_demoted() -> None:
    """A cluster needs a voter, and only a leader can revoke a vote."""
    with pytest.raises(MembershipConflict, match="is the only voter"):
        Configuration((member("a"),)).without_vote("a")
    with pytest.raises(NotLeader):
        server().take_vote("b")


def test_learner_is_promoted_only_if_the_may_add_voter_callback_returns_true() -> None:
    core = leading()
    core.promote_only_if(lambda: False)
    core.add_server(member("d"))
    lapse(core)
    assert core.check_leader().progress["d"].catch_up.is_caught_up
    assert not core.configuration.is_voter("d")
    core.promote_only_if(lambda: True)
    accept(core, *beat(core))
    assert core.configuration.is_voter("d")

"""
Dissertation 3.10: a leader hands its leadership over.

The leader stops appending, lets the target catch up, and tells it to campaign
immediately. The other servers vote even though the leader is alive, but only because
the candidate says that the leader asked for the election (4.2.3).
"""

from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from hraftd.raft.configuration import Suffrage
from hraftd.raft.errors import (
    CannotTransfer,
    NotLeader,
    ProtocolViolation,
    TransferInProgress,
)
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    HardState,
    InstallSnapshot,
    NoOp,
    RequestVote,
    RequestVoteResponse,
    Snapshot,
    TimeoutNow,
    TimeoutNowResponse,
    Unfitness,
)
from hraftd.raft.roles import Candidate, Follower
from tests.raft.answers import accept, beat, fail, lapse, leading, respond_until_idle
from tests.raft.one_server import campaign, member, save, server

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule

NOW = TimeoutNow(2, "a")


def told(core: ConsensusModule) -> list[str]:
    """Return the servers to which a TimeoutNow is being sent."""
    calls = save(core).early_calls
    return [call.to for call in calls if isinstance(call.request, TimeoutNow)]


def following(log: tuple[int, ...] = (1, 2), leader: str = "a") -> ConsensusModule:
    """Return server ``b``, which has just heard from its leader."""
    core = server("b", log)
    core.handle(AppendEntries(log[-1], leader, len(log), log[-1], (), len(log)))
    save(core)
    return core


# The leader.


@pytest.mark.parametrize(
    ("of_b", "of_c", "successor"),
    [
        (None, None, "c"),
        (None, Unfitness.RELUCTANT, "b"),
        (Unfitness.RELUCTANT, Unfitness.OUTVOTED, "b"),
    ],
)
def test_fittest_voter_is_the_successor(
    of_b: Unfitness | None, of_c: Unfitness | None, successor: str
) -> None:
    core = leading()
    for call, unfitness in zip(beat(core), (of_b, of_c), strict=True):
        response = AppendEntriesResponse(2, True, unfitness=unfitness)
        core.response_received(call, response)
    assert core.check_leader().successor == successor


def test_a_transfer_does_not_wait_for_the_leaders_disk() -> None:
    """The whole log is still committed first, so that every client gets a response."""
    core = leading()
    core.max_unsynced_bytes = 1000
    core.propose(b"x")
    core.transfer_leadership("b")
    to_b, to_c = core.ready().early_calls
    accept(core, to_b)
    assert core.ready().early_calls == ()
    accept(core, to_c)
    ready = core.ready()
    assert core.stable_index < core.log.last_index
    assert [entry.payload for entry in ready.committed] == [b"x"]
    assert NOW in [call.request for call in ready.early_calls if call.to == "b"]


def test_lagging_target_receives_a_snapshot_before_the_transfer() -> None:
    """The target is brought up to date even if its entries were compacted (etcd)."""
    core = leading("abc", silent="c")
    core.propose(b"x")
    core.propose(b"y")
    respond_until_idle(core, silent="c")
    snapshot = Snapshot(4, 2, core.configuration, 4, bytes(32))
    core.compact(snapshot, 5)
    core.transfer_leadership("c")
    to_b, to_c = beat(core)
    accept(core, to_b, to_c)
    [fetch] = save(core).fetches
    core.fetched(fetch, b"1234")
    [piece] = save(core).early_calls
    assert isinstance(piece.request, InstallSnapshot)
    assert told(core) == []
    accept(core, piece)
    assert told(core) == ["c"]


def test_transfer_ends_as_soon_as_the_target_declines_or_fails() -> None:
    core = leading()
    core.transfer_leadership("b")
    [call] = save(core).early_calls
    core.response_received(call, TimeoutNowResponse(core.current_term))
    assert core.transferring_to is None
    core.propose(b"x")
    to_b, to_c = save(core).early_calls
    core.transfer_leadership("b")
    core.call_failed(to_c)
    assert core.transferring_to == "b"
    core.call_failed(to_b)
    assert core.transferring_to is None


def test_transfer_goes_on_if_the_target_may_be_campaigning() -> None:
    core = leading()
    core.transfer_leadership("b")
    assert told(core) == ["b"]
    core.call_failed(beat(core)[0])
    assert core.transferring_to == "b"


def test_server_that_is_about_to_stop_starts_no_election() -> None:
    core = following()
    core.stop_campaigning()
    assert core.handle(NOW) == TimeoutNowResponse(2)
    core = following()
    calls = campaign(core)
    core.stop_campaigning()
    for call in calls:
        core.response_received(call, RequestVoteResponse(2, True))
    assert isinstance(core.role, Follower)


def test_nothing_is_appended_during_a_transfer() -> None:
    """Otherwise the target's log would fall behind again (3.10; hashicorp 581)."""
    core = leading()
    core.transfer_leadership("b")
    log = core.log.between(1, 2)
    for _ in range(2):
        with pytest.raises(TransferInProgress, match="transferred to b"):
            core.propose(b"x")
        with pytest.raises(TransferInProgress):
            core.propose(NoOp())
        with pytest.raises(TransferInProgress):
            core.add_server(member("d"))
        with pytest.raises(TransferInProgress):
            core.remove_server("c")
        save(core)
    assert core.log.between(1, core.log.last_index) == log
    assert core.configuration.get("d") is None
    assert told(core) == []


def test_learner_is_not_promoted_during_a_transfer() -> None:
    """Promotion is an entry, too; it waits until the transfer is over."""
    core = leading()
    core.add_server(member("d"))
    respond_until_idle(core, silent="d")
    core.transfer_leadership("b")
    last_index = core.log.last_index
    accept(core, *beat(core))
    respond_until_idle(core)
    assert core.match_index("d") == last_index, "it has caught up"
    assert core.log.last_index == last_index
    lapse(core)
    assert core.transferring_to is None
    accept(core, *beat(core))
    assert core.configuration.is_voter("d")


def test_lagging_target_is_never_told_to_start_an_election() -> None:
    """It could not win the election."""
    core = leading(silent="c")
    core.propose(b"x")
    core.transfer_leadership("c")
    for _ in range(core.timing.election_timeout):
        assert told(core) == []
        core.tick()
        respond_until_idle(core, silent="c")
    assert core.transferring_to is None
    assert told(core) == []


def test_transfer_ends_if_the_timeoutnow_rpc_fails() -> None:
    core = leading()
    core.transfer_leadership("b")
    [call] = save(core).early_calls
    fail(core, call)
    assert core.transferring_to is None
    core.propose(b"x")
    respond_until_idle(core)
    assert core.commit_index == 3


def test_late_failure_of_an_earlier_transfer_does_not_end_a_later_one() -> None:
    core = leading()
    core.transfer_leadership("b")
    [late] = save(core).early_calls
    lapse(core)
    assert core.transferring_to is None
    core.transfer_leadership("c")
    fail(core, late)
    assert core.transferring_to == "c"


def test_only_one_transfer_runs_at_a_time() -> None:
    """During a transfer no other can begin, not even to the same server."""
    core = leading()
    core.transfer_leadership("b")
    for target in "bc":
        with pytest.raises(TransferInProgress):
            core.transfer_leadership(target)
    assert core.transferring_to == "b"
    assert told(core) == ["b"]


@pytest.mark.parametrize(
    ("target", "sentence"),
    [("a", "is already the leader"), ("x", "not a voter"), ("d", "not a voter")],
)
@pytest.mark.parametrize("suffrage", [Suffrage.LEARNER, Suffrage.NONVOTER])
def test_transfer_target_must_be_another_voter(
    target: str, sentence: str, suffrage: Suffrage
) -> None:
    """The leader itself, non-members, learners and nonvoters are refused (etcd)."""
    core = leading()
    core.add_server(evolve(member("d"), suffrage=suffrage))
    respond_until_idle(core, silent="d")
    with pytest.raises(CannotTransfer, match=f"^{target} .*{sentence}"):
        core.transfer_leadership(target)
    assert core.transferring_to is None
    core.propose(b"x")


def test_only_a_leader_can_transfer_leadership() -> None:
    """Other servers refuse, and name the leader."""
    core = following()
    with pytest.raises(NotLeader) as refusal:
        core.transfer_leadership("c")
    assert refusal.value.leader == member("a")
    assert core.transferring_to is None


def test_heartbeats_and_commits_continue_during_a_transfer() -> None:
    core = leading()
    core.propose(b"x")
    core.transfer_leadership("b")
    to_b, to_c = save(core).early_calls
    accept(core, to_c)
    assert core.commit_index == 3
    heartbeats = [call for call in beat(core) if call.request != NOW]
    assert {call.to for call in heartbeats} == {"b", "c"}
    number = core.read_index()
    accept(core, *save(core).early_calls)
    assert [read.round for read in save(core).confirmed_reads] == [number]
    accept(core, to_b)
    assert told(core) == ["b"]


def test_removed_server_cannot_be_the_target() -> None:
    """It is refused even while the leader still sends requests to it."""
    core = leading()
    core.remove_server("c")
    respond_until_idle(core, silent="c")
    assert any(call.to == "c" for call in beat(core)), "it is being notified"
    with pytest.raises(CannotTransfer):
        core.transfer_leadership("c")


# The target.


@pytest.mark.parametrize("leader", ["a", "c"])
def test_late_timeoutnow_rpc_is_ignored(leader: str) -> None:
    """Its election would ignore the lease of a healthy leader (raft-rs 234)."""
    core = following()
    core.handle(AppendEntries(3, leader, 2, 2, (), 2))
    save(core)
    assert core.handle(NOW) == TimeoutNowResponse(3)
    assert core.role == Follower(leader)
    assert not save(core).must_save
    assert save(core).calls == ()


def test_timeoutnow_rpc_is_ignored_just_after_resuming_from_suspension() -> None:
    """The leader may have given up the transfer long ago."""
    core = following()
    core.slept()
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert not save(core).must_save
    core.tick()
    assert core.handle(NOW) == TimeoutNowResponse(3)


def test_duplicate_timeoutnow_rpc_is_ignored() -> None:
    """The first TimeoutNow has already started a new term."""
    core = following()
    core.handle(NOW)
    save(core)
    assert core.handle(NOW) == TimeoutNowResponse(3)
    assert core.current_term == 3
    assert not save(core).must_save


def test_timeoutnow_rpc_from_a_later_term_starts_no_election() -> None:
    """The server lacks that leader's entries."""
    core = following()
    assert core.handle(TimeoutNow(5, "c")) == TimeoutNowResponse(2)
    assert core.role == Follower("a")
    assert core.hard_state == HardState(2)


def test_timeoutnow_rpc_from_a_non_leader_starts_no_election() -> None:
    """A server that has not heard from this term's leader may lack entries."""
    core = following()
    with pytest.raises(ProtocolViolation, match="c claims to be the leader of term 2"):
        core.handle(TimeoutNow(2, "c"))
    assert core.role == Follower("a")
    core = server("b", (1, 2))
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert core.role == Follower(None)
    assert core.current_term == 2


def test_non_voter_ignores_a_timeoutnow_rpc() -> None:
    core = server("d", (1, 2))
    core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert core.role == Follower("a")


def test_late_heartbeat_does_not_cancel_the_transfer_targets_election() -> None:
    """The target is in a later term and refuses the heartbeat (canonical/raft 203)."""
    core = following()
    core.handle(NOW)
    answer = core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert answer == AppendEntriesResponse(3, False)
    assert core.role == Candidate()
    calls = save(core).calls
    core.response_received(calls[0], RequestVoteResponse(3, True))
    assert core.led_term == 3


def test_vote_requests_are_not_sent_until_the_save_in_progress_finishes() -> None:
    """The requests wait for the vote to be saved, which waits for the earlier save."""
    core = following()
    core.handle(AppendEntries(2, "a", 2, 2, (Entry(3, 2, b"x"),), 2))
    first = core.ready()
    assert first.entries
    core.handle(NOW)
    assert core.ready().calls == ()
    core.advance(first)
    assert core.role == Candidate(), "the first save held no vote"
    second = core.ready()
    assert second.hard_state == HardState(3, "b")
    assert {call.to for call in second.calls} == {"a", "c"}


# The other voters.


@pytest.mark.parametrize(
    ("vote", "answer"),
    [
        # Its log is behind.
        (RequestVote(3, "b", 1, 1, False, True), RequestVoteResponse(3, False)),
        # That term is over.
        (RequestVote(1, "b", 9, 1, False, True), RequestVoteResponse(2, False)),
        # The vote in that term has already been cast.
        (RequestVote(2, "b", 2, 2, False, True), RequestVoteResponse(2, False)),
    ],
)
def test_log_term_and_single_vote_rules_still_apply_during_a_transfer(
    vote: RequestVote, answer: RequestVoteResponse
) -> None:
    """The rules on logs, terms and one vote per term still apply (5.2, 5.4.1)."""
    core = server("c", (1, 2), voted_for="a")
    core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert core.handle(vote) == answer

"""
Dissertation 3.10: a leader hands its leadership over.

It stops appending, lets the other catch up, and tells it to campaign at once. The votes
are given though the leader is alive, and only because the candidate says that the
leader wants it (4.2.3).
"""

from __future__ import annotations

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
)
from hraftd.raft.roles import Candidate, Follower
from tests.raft.answers import accept, beat, converse, fail, lapse, leading
from tests.raft.one_server import member, save, server

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule

NOW = TimeoutNow(2, "a")


def told(core: ConsensusModule) -> list[str]:
    """Return whom the server tells now to campaign."""
    calls = save(core).early_calls
    return [call.to for call in calls if isinstance(call.request, TimeoutNow)]


def following(log: tuple[int, ...] = (1, 2), leader: str = "a") -> ConsensusModule:
    """Return server ``b``, which has just heard its leader."""
    core = server("b", log)
    core.handle(AppendEntries(log[-1], leader, len(log), log[-1], (), len(log)))
    save(core)
    return core


# The leader.


def test_a_transfer_does_not_wait_for_the_leaders_disk() -> None:
    """But the whole log is committed first, so that each client gets its answer."""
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


def test_a_server_that_needs_a_snapshot_gets_it_first() -> None:
    """One whose entries are compacted is brought up to date before it leads (etcd)."""
    core = leading("abc", silent="c")
    core.propose(b"x")
    core.propose(b"y")
    converse(core, silent="c")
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


def test_nothing_is_appended_meanwhile() -> None:
    """Or else the target's log would be behind again (3.10; hashicorp 581)."""
    core = leading()
    core.transfer_leadership("b")
    log = core.log.between(1, 2)
    for _ in range(2):
        with pytest.raises(TransferInProgress, match="handed over to b"):
            core.propose(b"x")
        with pytest.raises(TransferInProgress):
            core.propose(NoOp())
        with pytest.raises(TransferInProgress):
            core.add_server(member("d"))
        with pytest.raises(TransferInProgress):
            core.remove_server("c")
        accept(core, *save(core).early_calls)
    assert core.log.between(1, core.log.last_index) == log
    assert core.configuration.get("d") is None
    assert told(core) == []


def test_a_learner_is_not_promoted_meanwhile() -> None:
    """Promotion is an entry, too; it waits until the transfer is over."""
    core = leading()
    core.add_server(member("d"))
    converse(core, silent="d")
    core.transfer_leadership("b")
    last_index = core.log.last_index
    accept(core, *beat(core))
    converse(core)
    assert core.match_index("d") == last_index, "it has caught up"
    assert core.log.last_index == last_index
    lapse(core)
    assert core.transferring_to is None
    accept(core, *beat(core))
    assert core.configuration.is_voter("d")


def test_a_target_that_never_catches_up_is_never_told() -> None:
    """A server that does not catch up is not told to campaign: it could not win."""
    core = leading(silent="c")
    core.propose(b"x")
    core.transfer_leadership("c")
    for _ in range(core.timing.election_timeout):
        assert told(core) == []
        core.tick()
        converse(core, silent="c")
    assert core.transferring_to is None
    assert told(core) == []


def test_a_call_that_failed_ends_it_at_once() -> None:
    """If the TimeoutNow fails, the transfer ends at once, without a timeout."""
    core = leading()
    core.transfer_leadership("b")
    [call] = save(core).early_calls
    fail(core, call)
    assert core.transferring_to is None
    core.propose(b"x")
    converse(core)
    assert core.commit_index == 3


def test_a_failure_of_an_earlier_attempt_does_not_end_a_later_one() -> None:
    """The late failure of an earlier TimeoutNow does not end another transfer."""
    core = leading()
    core.transfer_leadership("b")
    [late] = save(core).early_calls
    lapse(core)
    assert core.transferring_to is None
    core.transfer_leadership("c")
    fail(core, late)
    assert core.transferring_to == "c"


def test_one_at_a_time() -> None:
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
    [("a", "is the leader already"), ("x", "not a voter"), ("d", "not a voter")],
)
@pytest.mark.parametrize("suffrage", [Suffrage.LEARNER, Suffrage.NONVOTER])
def test_to_whom_it_is_not_handed(
    target: str, sentence: str, suffrage: Suffrage
) -> None:
    """Itself, a stranger, a learner and a nonvoter cannot be the next leader (etcd)."""
    core = leading()
    core.add_server(evolve(member("d"), suffrage=suffrage))
    converse(core, silent="d")
    with pytest.raises(CannotTransfer, match=f"^{target} .*{sentence}"):
        core.transfer_leadership(target)
    assert core.transferring_to is None
    core.propose(b"x")


def test_only_a_leader_hands_over() -> None:
    """Others name the leader, and hand over nothing."""
    core = following()
    with pytest.raises(NotLeader) as refusal:
        core.transfer_leadership("c")
    assert refusal.value.leader == member("a")
    assert core.transferring_to is None


def test_it_goes_on_replicating_and_hearing() -> None:
    """Heartbeats are sent, and entries committed, while it hands over."""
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


def test_a_target_that_is_removed_before_stays_out() -> None:
    """Though the leader still sends to it."""
    core = leading()
    core.remove_server("c")
    converse(core, silent="c")
    assert any(call.to == "c" for call in beat(core)), "it is being told"
    with pytest.raises(CannotTransfer):
        core.transfer_leadership("c")


# The target.


@pytest.mark.parametrize("leader", ["a", "c"])
def test_raft_rs_234_a_late_timeout_now_does_nothing(leader: str) -> None:
    """Its election would ignore the lease of a leader that works (raft-rs 234)."""
    core = following()
    core.handle(AppendEntries(3, leader, 2, 2, (), 2))
    save(core)
    assert core.handle(NOW) == TimeoutNowResponse(3)
    assert core.role == Follower(leader)
    assert not save(core).must_save
    assert save(core).calls == ()


def test_a_timeout_now_that_waited_while_the_server_slept_does_nothing() -> None:
    """The leader may have given up the transfer long ago."""
    core = following()
    core.slept()
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert not save(core).must_save
    core.tick()
    assert core.handle(NOW) == TimeoutNowResponse(3)


def test_a_timeout_now_that_comes_twice_is_late_the_second_time() -> None:
    """A repeated TimeoutNow has no effect: the first one has begun another term."""
    core = following()
    core.handle(NOW)
    save(core)
    assert core.handle(NOW) == TimeoutNowResponse(3)
    assert core.current_term == 3
    assert not save(core).must_save


def test_a_timeout_now_of_a_later_term_does_nothing() -> None:
    """The server lacks that leader's entries."""
    core = following()
    assert core.handle(TimeoutNow(5, "c")) == TimeoutNowResponse(2)
    assert core.role == Follower("a")
    assert core.hard_state == HardState(2)


def test_a_timeout_now_of_who_does_not_lead_does_nothing() -> None:
    """Who has heard no leader in this term does not know that its log is whole."""
    core = following()
    with pytest.raises(ProtocolViolation, match="c claims to lead term 2"):
        core.handle(TimeoutNow(2, "c"))
    assert core.role == Follower("a")
    core = server("b", (1, 2))
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert core.role == Follower(None)
    assert core.current_term == 2


def test_a_server_without_a_vote_does_not_campaign_if_told() -> None:
    core = server("d", (1, 2))
    core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert core.handle(NOW) == TimeoutNowResponse(2)
    assert core.role == Follower("a")


def test_canonical_raft_203_a_heartbeat_does_not_undo_the_campaign() -> None:
    """The target is in a later term, and refuses it (canonical/raft 203)."""
    core = following()
    core.handle(NOW)
    answer = core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert answer == AppendEntriesResponse(3, False)
    assert core.role == Candidate()
    calls = save(core).calls
    core.response_received(calls[0], RequestVoteResponse(3, True))
    assert core.led_term == 3


def test_a_save_under_way_holds_back_the_campaign() -> None:
    """The candidate's requests wait for its vote, which waits for the write before."""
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


# The others.


@pytest.mark.parametrize(
    ("vote", "answer"),
    [
        # Its log is behind.
        (RequestVote(3, "b", 1, 1, False, True), RequestVoteResponse(3, False)),
        # That term is over.
        (RequestVote(1, "b", 9, 1, False, True), RequestVoteResponse(2, False)),
        # The vote of that term is given away.
        (RequestVote(2, "b", 2, 2, False, True), RequestVoteResponse(2, False)),
    ],
)
def test_the_leaders_wish_gives_nobody_a_vote(
    vote: RequestVote, answer: RequestVoteResponse
) -> None:
    """The other rules for votes hold: log, term, one vote (5.2, 5.4.1)."""
    core = server("c", (1, 2), voted_for="a")
    core.handle(AppendEntries(2, "a", 2, 2, (), 2))
    assert core.handle(vote) == answer

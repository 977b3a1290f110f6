"""
Dissertation 10.2.2: pipelining.

When responses are delayed, the leader sends more entries after those in flight. A
follower rejects a request whose predecessor is missing, and the leader then backs up to
where the logs agree.
"""

from typing import TYPE_CHECKING

from hraftd.raft.leader import Leader
from hraftd.raft.log import ENTRY_OVERHEAD
from hraftd.raft.messages import AppendEntries, AppendEntriesResponse, Call
from hraftd.raft.ready import Timing
from tests.raft.answers import accept, beat, fail, leading
from tests.raft.one_server import lead, save, server, take

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule

REJECTED = AppendEntriesResponse(2, False, 0, 3)


def pipeline(core: ConsensusModule, *commands: bytes) -> list[Call]:
    """Propose the commands in turn, marking each call as delayed once it is sent."""
    calls = []
    for command in commands:
        core.propose(command)
        [call] = save(core).early_calls
        assert core.call_delayed(call)
        calls.append(call)
    return calls


def answered(core: ConsensusModule, call: Call) -> tuple[Call, ...]:
    """Accept a call; return the calls that the leader sends next."""
    accept(core, call)
    return save(core).early_calls


def entries_of(call: Call) -> list[int]:
    assert isinstance(call.request, AppendEntries)
    return [entry.index for entry in call.request.entries]


def test_entries_are_pipelined_only_once_a_response_is_delayed() -> None:
    """While a response may still be on time, new entries wait for it, as one batch."""
    core = leading("ab")
    core.propose(b"x")
    [first] = save(core).early_calls
    core.propose(b"y")
    assert save(core).early_calls == ()
    assert core.call_delayed(first)
    [second] = save(core).early_calls
    assert entries_of(second) == [4]
    core.propose(b"z")
    assert save(core).early_calls == ()
    [third] = answered(core, second)
    assert entries_of(third) == [5]


def test_leader_lists_the_in_flight_rpcs_that_hold_up_further_entries() -> None:
    """These are the calls that entries wait for, and the next after a delayed call."""
    core = leading("ab")
    assert list(core.awaited) == []
    core.propose(b"x")
    [first] = save(core).early_calls
    assert list(core.awaited) == []
    core.propose(b"y")
    assert list(core.awaited) == [first]
    assert core.call_delayed(first)
    [second] = save(core).early_calls
    assert list(core.awaited) == [second]
    assert list(server("b").awaited) == []


def test_only_acknowledged_entries_advance_the_match_index() -> None:
    """A response shows that all earlier requests arrived, too."""
    core = leading("ab")
    first, second, third = pipeline(core, b"x", b"y", b"z")
    assert (core.match_index("b"), core.commit_index) == (2, 2)
    accept(core, second)
    assert (core.match_index("b"), core.commit_index) == (4, 4)
    accept(core, first)
    assert (core.match_index("b"), core.commit_index) == (4, 4)
    accept(core, third)
    assert (core.match_index("b"), core.commit_index) == (5, 5)


def test_number_of_requests_in_flight_is_limited() -> None:
    """A slow follower costs no memory; it still gets heartbeats."""
    core = leading("ab", timing=Timing(max_in_flight=3))
    first, *_ = pipeline(core, b"1", b"2", b"3")
    core.propose(b"4")
    assert save(core).early_calls == ()
    [heartbeat] = beat(core)
    assert entries_of(heartbeat) == []
    [fourth] = answered(core, first)
    assert entries_of(fourth) == [6]


def test_in_flight_limit_of_one_disables_pipelining() -> None:
    core = leading("ab", timing=Timing(max_in_flight=1))
    [only] = pipeline(core, b"x")
    core.propose(b"y")
    assert save(core).early_calls == ()
    [second] = answered(core, only)
    assert entries_of(second) == [4]


def test_bytes_in_flight_are_limited() -> None:
    size = ENTRY_OVERHEAD + 10
    core = leading("ab", timing=Timing(max_in_flight_bytes=3 * size))
    first, *_ = pipeline(core, *[b"0123456789"] * 3)
    core.propose(b"x")
    assert save(core).early_calls == ()
    [fourth] = answered(core, first)
    assert entries_of(fourth) == [6]


def test_rejection_rewinds_the_next_index_to_where_the_logs_match() -> None:
    """After a lost request the later ones are rejected. All are sent again, once."""
    core = leading("ab")
    lost, second, third = pipeline(core, b"x", b"y", b"z")
    core.response_received(second, REJECTED)
    [probe] = save(core).early_calls
    assert probe.request.prev_log_index == 2
    assert entries_of(probe) == []
    assert not core.call_delayed(probe), "one at a time until the logs agree"
    core.response_received(third, REJECTED)
    assert save(core).early_calls == ()
    [again] = answered(core, probe)
    assert entries_of(again) == [3, 4, 5]
    accept(core, again)
    assert core.commit_index == 5
    fail(core, lost)
    assert core.match_index("b") == 5


def test_follower_accepts_a_heartbeat_that_overtakes_in_flight_entries() -> None:
    """It refers to acknowledged entries only, so the follower accepts it."""
    core = leading("ab")
    first, _ = pipeline(core, b"x", b"y")
    [heartbeat] = beat(core)
    assert (heartbeat.may_overtake, first.may_overtake) == (True, False)
    assert server("b", (1, 2), voters="ab").handle(heartbeat.request).success
    assert answered(core, heartbeat) == ()


def test_entries_to_a_high_latency_follower_are_pipelined_immediately() -> None:
    core = leading()
    core.set_distant("c")
    core.propose(b"x")
    save(core)
    core.propose(b"y")
    [second] = save(core).early_calls
    assert (second.to, entries_of(second)) == ("c", [4])


def test_slow_follower_is_sent_the_new_commit_index_before_it_responds() -> None:
    """Its clients need not wait for its disk."""
    core = leading()
    core.propose(b"x")
    to_b, to_c = save(core).early_calls
    answered(core, to_b)
    assert list(core.awaited) == [to_c]
    assert core.call_delayed(to_c)
    [news] = save(core).early_calls
    assert (news.to, news.request.prev_log_index, news.request.leader_commit) == (
        "c",
        3,
        3,
    )


def test_leader_rewinds_the_next_index_and_probes_after_a_failed_rpc() -> None:
    """After a connection is lost, the leader probes with a heartbeat."""
    core = leading("ab")
    calls = pipeline(core, b"x", b"y", b"z")
    fail(core, *calls)
    assert save(core).early_calls == ()
    [heartbeat] = beat(core)
    assert heartbeat.request.prev_log_index == 2
    [again] = answered(core, heartbeat)
    assert entries_of(again) == [3, 4, 5]


def test_delayed_response_does_not_restart_pipelining_after_an_rpc_has_failed() -> None:
    core = leading("ab")
    [failed] = pipeline(core, b"x")
    core.propose(b"y")
    [second] = save(core).early_calls
    fail(core, failed)
    assert not core.call_delayed(second)
    core.response_received(second, REJECTED)
    assert isinstance(core.role, Leader)
    assert core.role.progress["b"].next_index == 3


def test_no_further_request_is_sent_while_the_leader_probes_a_followers_log() -> None:
    core = server("a", voters="ab")
    [probe] = lead(core)
    core.propose(b"x")
    assert not core.call_delayed(probe)
    assert save(core).early_calls == ()


def test_reporting_a_completed_or_obsolete_rpc_as_delayed_has_no_effect() -> None:
    """The call was already answered, or belongs to an earlier leadership."""
    core = leading("ab")
    core.propose(b"x")
    [call] = save(core).early_calls
    accept(core, call)
    assert not core.call_delayed(call)
    assert not core.call_delayed(Call("x", call.request))
    follower = server("b")
    assert not follower.call_delayed(call)
    assert take(follower).early_calls == ()

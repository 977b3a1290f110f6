"""
Dissertation 10.2.2: pipelining.

Where answers are delayed the leader sends more entries behind those in flight. What
arrives without what was before it is rejected, and the leader goes back to where the
logs agree.
"""

from __future__ import annotations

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
    """Propose one command after the other; each call is delayed when it is sent."""
    calls = []
    for command in commands:
        core.propose(command)
        [call] = save(core).early_calls
        assert core.call_delayed(call)
        calls.append(call)
    return calls


def answered(core: ConsensusModule, call: Call) -> tuple[Call, ...]:
    """Let a call be answered with success; return what the leader sends then."""
    accept(core, call)
    return save(core).early_calls


def entries_of(call: Call) -> list[int]:
    assert isinstance(call.request, AppendEntries)
    return [entry.index for entry in call.request.entries]


def test_entries_follow_those_whose_answer_is_delayed() -> None:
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


def test_which_answers_matter() -> None:
    """Those that entries wait for, and the next after one that was delayed."""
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


def test_only_what_was_answered_counts() -> None:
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


def test_so_many_requests_may_be_on_their_way() -> None:
    """A slow follower costs no memory; it still gets heartbeats."""
    core = leading("ab", timing=Timing(max_in_flight=3))
    first, *_ = pipeline(core, b"1", b"2", b"3")
    core.propose(b"4")
    assert save(core).early_calls == ()
    [heartbeat] = beat(core)
    assert entries_of(heartbeat) == []
    [fourth] = answered(core, first)
    assert entries_of(fourth) == [6]


def test_one_request_at_a_time_if_there_may_be_no_more() -> None:
    core = leading("ab", timing=Timing(max_in_flight=1))
    [only] = pipeline(core, b"x")
    core.propose(b"y")
    assert save(core).early_calls == ()
    [second] = answered(core, only)
    assert entries_of(second) == [4]


def test_so_many_bytes_may_be_on_their_way() -> None:
    size = ENTRY_OVERHEAD + 10
    core = leading("ab", timing=Timing(max_in_flight_bytes=3 * size))
    first, *_ = pipeline(core, *[b"0123456789"] * 3)
    core.propose(b"x")
    assert save(core).early_calls == ()
    [fourth] = answered(core, first)
    assert entries_of(fourth) == [6]


def test_a_rejection_leads_back_to_where_the_logs_agree() -> None:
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


def test_a_heartbeat_may_overtake_the_entries_in_flight() -> None:
    """It builds on what is confirmed, so a follower that lacks them accepts it."""
    core = leading("ab")
    first, _ = pipeline(core, b"x", b"y")
    [heartbeat] = beat(core)
    assert (heartbeat.may_overtake, first.may_overtake) == (True, False)
    assert server("b", (1, 2), voters="ab").handle(heartbeat.request).success
    assert answered(core, heartbeat) == ()


def test_a_distant_follower_is_not_waited_for() -> None:
    core = leading()
    core.distant = frozenset("c")
    core.propose(b"x")
    save(core)
    core.propose(b"y")
    [second] = save(core).early_calls
    assert (second.to, entries_of(second)) == ("c", [4])


def test_a_slow_follower_is_told_what_the_others_have_committed() -> None:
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


def test_a_failed_call_leads_back_too() -> None:
    """After a connection is lost, the leader probes with a heartbeat."""
    core = leading("ab")
    calls = pipeline(core, b"x", b"y", b"z")
    fail(core, *calls)
    assert save(core).early_calls == ()
    [heartbeat] = beat(core)
    assert heartbeat.request.prev_log_index == 2
    [again] = answered(core, heartbeat)
    assert entries_of(again) == [3, 4, 5]


def test_what_was_sent_before_a_failure_holds_back_the_next() -> None:
    """After a failed call, the delay of a later one changes nothing."""
    core = leading("ab")
    [failed] = pipeline(core, b"x")
    core.propose(b"y")
    [second] = save(core).early_calls
    fail(core, failed)
    assert not core.call_delayed(second)
    core.response_received(second, REJECTED)
    assert isinstance(core.role, Leader)
    assert core.role.progress["b"].next_index == 3


def test_a_probe_is_waited_for() -> None:
    """While the leader probes, it sends no further request."""
    core = server("a", voters="ab")
    [probe] = lead(core)
    core.propose(b"x")
    assert not core.call_delayed(probe)
    assert save(core).early_calls == ()


def test_a_delay_that_concerns_nobody() -> None:
    """The call was answered, or is not this leader's any more."""
    core = leading("ab")
    core.propose(b"x")
    [call] = save(core).early_calls
    accept(core, call)
    assert not core.call_delayed(call)
    assert not core.call_delayed(Call("x", call.request))
    follower = server("b")
    assert not follower.call_delayed(call)
    assert take(follower).early_calls == ()

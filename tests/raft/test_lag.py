"""Members are judged by their progress, not just by whether they respond."""

from hraftd.raft.lag import MAX_MARKS, Lag
from hraftd.raft.messages import AppendEntries, AppendEntriesResponse
from tests.raft.answers import accept, beat, fail, leading, only, respond_until_idle
from tests.raft.one_server import lead, save, server


def test_lag_is_the_time_since_the_replica_was_last_up_to_date() -> None:
    lag = Lag()
    for index, tick in (5, 10), (5, 20), (8, 30):
        lag.expect(index, tick)
    assert [lag.ticks(index, 100) for index in (4, 5, 7, 8)] == [None, 80, 80, 70]


def test_lag_tracking_uses_bounded_memory_if_a_replica_never_catches_up() -> None:
    lag = Lag(0)
    for number in range(1, 2 * MAX_MARKS):
        lag.expect(number, number)
    assert len(lag._marks) == MAX_MARKS
    assert lag.ticks(2 * MAX_MARKS, 2 * MAX_MARKS) == 1


def test_follower_that_acknowledges_only_heartbeats_is_flagged_as_stuck() -> None:
    core = leading()
    leader = core.check_leader()
    core.propose(b"x")
    to_b, to_c = save(core).early_calls
    accept(core, to_b)
    while core.now - leader.progress["c"].catch_up.started < core.timing.stall_timeout:
        assert not leader.is_behind("c")
        accept(core, *beat(core))
    assert core.ticks_behind("c") == core.timing.stall_timeout
    assert (core.ticks_behind("b"), core.ticks_behind("a")) == (0, None)
    fail(core, to_c)
    assert leader.progress["c"].is_stuck
    accept(core, *beat(core))
    respond_until_idle(core)
    assert not leader.progress["c"].is_stuck
    assert not leader.is_behind("c")


def test_log_is_kept_for_a_silent_follower_only_until_it_counts_as_stalled() -> None:
    core = leading()
    index, began = core.log.last_index + 1, core.now
    core.propose(b"x")
    accept(core, only("b", save(core).early_calls))
    while core.now - began < core.timing.stall_timeout:
        assert core.first_needed == index
        core.tick()
        accept(core, *(it for it in save(core).early_calls if it.to == "b"))
    assert core.first_needed == index + 1


def test_leader_resends_entries_that_a_follower_lost() -> None:
    core = leading()
    heartbeat = only("c", beat(core))
    core.response_received(heartbeat, AppendEntriesResponse(2, False, 0, 2))
    # The follower had acknowledged the whole log, which ends at index 2.
    assert core.take_rolled_back() == {"c": 2}
    assert core.take_rolled_back() == {}
    assert (core.match_index("c"), core.ticks_behind("c")) == (0, None)
    probe = only("c", save(core).early_calls)
    core.response_received(probe, AppendEntriesResponse(2, False, 0, 2))
    respond_until_idle(core)
    assert (core.match_index("c"), core.ticks_behind("c")) == (2, 0)


def test_staleness_is_the_time_since_the_state_machine_was_last_up_to_date() -> None:
    core = server("b")
    assert core.ticks_since_current(0) is None
    for commit_index in (1, 5, 9):
        core.handle(AppendEntries(1, "a", 1, 1, (), commit_index))
        core.ticks_since_current(1)
        core.tick()
    assert [core.ticks_since_current(applied) for applied in (1, 5, 9)] == [3, 2, 1]


def test_overtaken_request_does_not_make_a_stale_follower_look_current() -> None:
    core = server("b")
    for commit_index in (9, 1):
        core.handle(AppendEntries(1, "a", 1, 1, (), commit_index))
    assert [core.ticks_since_current(applied) for applied in (1, 9)] == [None, 0]


def test_leader_staleness_grows_until_a_majority_responds() -> None:
    core = leading()
    assert core.ticks_since_current(2) == 0
    calls = beat(core)
    assert core.ticks_since_current(2) == core.timing.heartbeat_interval
    accept(core, calls[0])
    assert core.ticks_since_current(2) == 0


def test_new_leader_is_not_current_until_it_has_committed_in_its_term() -> None:
    core = server("a")
    calls = lead(core)
    assert core.ticks_since_current(core.commit_index) is None
    accept(core, *calls)
    respond_until_idle(core)
    assert core.ticks_since_current(core.commit_index) == 0


def test_follower_distrusts_the_commit_index_of_a_leader_that_is_too_new() -> None:
    core = server("b", log=(1, 1))
    core.handle(AppendEntries(2, "a", 2, 1, (), 1))
    assert core.ticks_since_current(core.commit_index) is None

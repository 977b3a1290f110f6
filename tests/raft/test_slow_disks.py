"""What the algorithm does when a disk is not much faster than its timeouts (5.6)."""

from hraftd.raft.log import ENTRY_OVERHEAD
from hraftd.raft.messages import AppendEntries, RequestVote, TimeoutNow
from hraftd.raft.ready import Timing
from hraftd.raft.roles import Follower
from tests.raft.answers import accept, leading
from tests.raft.one_server import save, server, take


def test_leader_applies_committed_entries_before_its_own_disk_has_them() -> None:
    """It does so only up to a limit, and keeps them in memory until they are saved."""
    core = leading(timing=Timing(memory_entries=0))
    core.max_unsynced_bytes = 2 * (ENTRY_OVERHEAD + 1)
    core.propose(b"1")
    saving = ready = take(core)
    applied = []
    for command in b"2", b"3", b"4":
        accept(core, *ready.early_calls)
        core.propose(command)
        ready = take(core)
        applied += [entry.payload for entry in ready.committed]
    assert applied == [b"1", b"2"]
    assert (core.commit_index, core.stable_index, core.log.memory_index) == (5, 2, 2)
    assert not core.has_committed
    core.advance(saving)
    assert core.log.memory_index == 3
    assert [entry.payload for entry in take(core).committed] == [b"3"]


def test_a_save_counts_as_hung_after_the_stall_timeout() -> None:
    core = server("b")
    core.handle(RequestVote(2, "a", 1, 1))
    saving = take(core)
    for _ in range(core.timing.stall_timeout):
        assert not core.is_stalled
        core.tick()
    assert core.is_stalled
    core.advance(saving)
    assert (core.is_stalled, core.ticks_saving) == (False, 0)
    assert Timing(election_timeout=400).stall_timeout == 800


def test_election_timer_is_paused_while_a_vote_is_being_saved() -> None:
    core = server("b")
    core.handle(RequestVote(2, "a", 1, 1))
    saving, left = take(core), core.ticks_to_election
    for _ in range(100):
        core.tick()
    assert (core.role, core.ticks_to_election) == (Follower(), left)
    core.advance(saving)
    core.tick()
    assert core.ticks_to_election == left - 1


def test_candidate_with_a_slow_disk_allows_its_voters_as_much_time_again() -> None:
    core = server("b")
    core.handle(AppendEntries(1, "a", 1, 1, (), 1))
    save(core)
    core.handle(TimeoutNow(core.current_term, "a"))
    take(core)
    left, usual = core.ticks_to_election, core.timing.election_timeout // 2
    for ticks in range(1, 2 * usual):
        core.tick()
        assert core.ticks_to_election == left + max(ticks - usual, 0)


def test_election_timeout_backs_off_exponentially_until_there_is_a_leader() -> None:
    core = server("b")
    timeout = core.timing.election_timeout
    for term, factor in enumerate((1, 1, 2, 4, 8, 8), start=2):
        core.handle(RequestVote(term, "a", 1, 1))
        save(core)
        assert factor * timeout < core.ticks_to_election <= 2 * factor * timeout
    core.handle(AppendEntries(7, "a", 1, 1, (), 1))
    core.handle(RequestVote(8, "a", 1, 1))
    assert core.ticks_to_election <= 2 * timeout


def test_leader_that_steps_down_gives_other_servers_time_to_campaign_first() -> None:
    core = leading()
    core.step_down()
    assert (core.role, core.current_term) == (Follower(), 2)
    assert core.ticks_to_election > 4 * core.timing.election_timeout

"""A cluster runs at the speed of its fastest disks, and reports the slow ones."""

from math import inf
from typing import TYPE_CHECKING

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.errors import SnapshotImpossible
from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.raft.ready import Timing
from hraftd.server.monitoring import slowness
from hraftd.server.monitoring.slowness import RECOVERED_SECONDS
from hraftd.server.timers import TICK
from hraftd.storage.memory_storage import MemoryStorage
from tests.server.slow_disks import cluster, slow_parts, write
from tests.tools.servers import ServerGroup, set_command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


def slow_down(group: ServerGroup, names: str, seconds: float) -> None:
    for name in names:
        group.disk(name).fastest = group.disk(name).slowest = seconds


def keep_writing(group: ServerGroup, seconds: float) -> float:
    """Write five times a second or less, and return the longest wait."""
    ends, longest = group.clock.seconds() + seconds, 0.0
    while group.clock.seconds() < ends:
        longest = max(longest, write(group))
        group.ticks(8)
    return longest


@pytest.fixture
def logged() -> Iterator[Callable[[], str]]:
    with capturedLogs() as events:
        yield lambda: "\n".join(map(formatEvent, events))


@pytest.mark.medium
def test_writes_do_not_wait_for_the_leaders_slow_disk(logged) -> None:
    group = cluster()
    slow_down(group, "a", 0.3)
    assert keep_writing(group, 7) < TICK
    assert group.leader().status().term == 2
    assert slow_parts(group.leader()) == [("slow_disk", "a")]
    line = "disk syncs on a are taking 0.30 s or more; writes are not delayed"
    assert logged().count(line) == 1

    slow_down(group, "a", 0)
    keep_writing(group, RECOVERED_SECONDS + 2)
    assert slow_parts(group.leader()) == []
    assert logged().count("the disk of a is no longer slow") == 1


@pytest.mark.medium
def test_former_leader_does_not_report_a_recovery_that_it_cannot_see(
    logged, monkeypatch
) -> None:
    monkeypatch.setattr(slowness, "RECOVERED_SECONDS", 1)
    group = cluster()
    slow_down(group, "c", 0.3)
    keep_writing(group, 2)
    assert slow_parts(group.leader()) == [("slow_disk", "c")]
    group.leader().transfer_leadership("c")
    group.ticks(round(2.5 / TICK))
    assert group.leader().server_id == "c"
    assert "no longer slow" not in logged()


def test_leader_reports_which_follower_has_a_slow_disk() -> None:
    group = cluster()
    slow_down(group, "c", 0.3)
    keep_writing(group, 2)
    assert slow_parts(group.servers["a"]) == [("slow_disk", "c")]
    assert slow_parts(group.servers["c"]) == [("slow_disk", "c")]
    assert group.leader().status().failures_tolerated == 1


@pytest.mark.medium
def test_leader_reports_the_recovery_only_of_a_follower_that_responds(logged) -> None:
    group = cluster()
    slow_down(group, "bc", 0.3)
    keep_writing(group, 3)
    assert slow_parts(group.leader()) == [("slow_disk", "b"), ("slow_disk", "c")]
    slow_down(group, "b", 0)
    group.kill("c")
    keep_writing(group, RECOVERED_SECONDS + 3)
    # Both the leader and the follower itself log the recovery.
    assert logged().count("the disk of b is no longer slow") == 2
    assert "the disk of c is no longer slow" not in logged()


@pytest.mark.medium
@pytest.mark.parametrize(("seconds", "expected"), [(0.15, []), (0.5, ["slow_disk"])])
def test_slow_disk_threshold_is_higher_for_large_saves(
    seconds: float, expected: list[str]
) -> None:
    group = cluster()
    slow_down(group, "abc", seconds)
    for _ in range(4):
        write(group, "x" * 500_000)
    group.ticks(20)
    assert [problem for problem, _ in slow_parts(group.servers["b"])] == expected


@pytest.mark.medium
def test_followers_with_hung_disks_are_not_mistaken_for_broken_links(logged) -> None:
    group = cluster()
    leader = group.leader()
    for name in "bc":
        group.disk(name).hold()
    leader.propose(set_command("k", "v")).addErrback(lambda _: None)
    group.until(lambda: not leader.leads)
    assert "a is stepping down: it has not heard from a majority for 0.5 s" in logged()
    assert leader.counts.leaderships_given_up == 0


@pytest.mark.medium
def test_followers_with_full_disks_are_not_mistaken_for_broken_links() -> None:
    """They answer heartbeats and decline entries, as they would under any leader."""
    group = cluster()
    leader = group.leader()
    term = leader.status().term
    followers = [group.servers[name].health for name in "bc"]
    for health in followers:
        health.record_disk_space(0)
        health.record_disk_room(0, 0, "enlarge the disk")
    writing = leader.propose(set_command("k", "v"))
    group.ticks(round(5 / TICK))
    assert (leader.leads, leader.status().term) == (True, term)
    assert not writing.called

    for health in followers:
        health.record_disk_space(None)
        health.record_disk_room(inf, inf, "")
    group.until(lambda: writing.called)
    assert isinstance(writing.result, Applied)


@pytest.mark.medium
def test_server_with_a_hung_disk_refuses_to_take_or_read_a_snapshot() -> None:
    group = cluster()
    group.disk("c").hold("save", "snapshot")
    keep_writing(group, 1)
    errors = []
    group.servers["c"].take_snapshot().addErrback(errors.append)
    keep_writing(group, 5)
    group.servers["c"].read_snapshot().addErrback(errors.append)
    assert [error.type for error in errors] == [SnapshotImpossible] * 2


@pytest.mark.medium
def test_single_slow_sync_does_not_trigger_a_leadership_transfer() -> None:
    group = cluster()
    group.disk("a").hold()
    assert keep_writing(group, 4) < TICK
    group.disk("a").release()
    keep_writing(group, 2)
    assert group.leader().status().term == 2


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [0.6, 1.5, 3.0])
def test_equally_slow_disks_do_not_trigger_a_leadership_transfer(
    seconds: float,
) -> None:
    group = cluster()
    slow_down(group, "abc", seconds)
    for number in range(120):
        group.leader().propose(set_command("k", str(number)))
        group.ticks(5)
    status = group.leader().status()
    assert status.term == 2
    assert "writes are delayed" in status.slow[0].message


@pytest.mark.medium
def test_leader_with_a_hung_disk_transfers_leadership(logged) -> None:
    group = cluster()
    old = group.leader()
    group.disk("a").hold()
    assert keep_writing(group, 7) < 2 * TICK
    new = group.leader()
    assert new is not old
    assert old.counts.leaderships_given_up == 1
    assert "stalled for 5.0 s, so a is transferring leadership" in logged()
    assert old.status().leader.id == new.server_id
    assert slow_parts(old) == slow_parts(new) == [("hung_disk", "a")]
    assert new.status().failures_tolerated == 0

    group.disk("a").release()
    group.until(lambda: new.status().failures_tolerated == 1)
    assert old.last_applied == new.last_applied


@pytest.mark.medium
def test_leader_with_a_hung_disk_remains_leader_if_the_rest_lack_a_majority() -> None:
    """It can still serve reads, which no other server could."""
    group = cluster()
    group.kill("c")
    group.disk("a").hold()
    group.leader().propose(set_command("k", "v"))
    group.ticks(300)
    assert group.leader().server_id == "a"
    assert (
        group.settled(group.leader().read_barrier(ReadConfirmation.MAJORITY)).result
        is None
    )


def test_leader_transfers_leadership_early_if_its_disk_holds_up_proposals() -> None:
    group = cluster()
    old = group.leader()
    old.consensus.max_unsynced_bytes = 100
    group.disk("a").hold()
    write(group, "x" * 100)
    blocked = old.propose(set_command("k", "blocked")).addErrback(lambda _: None)
    assert not group.settled(blocked).called
    group.until(lambda: group.has_leader() and group.leader() is not old, ticks=50)
    write(group)


@pytest.mark.medium
def test_leader_with_a_hung_disk_steps_down_if_the_transfer_fails(logged) -> None:
    """Only b can store new entries: c needs old ones from the hung disk first."""
    group = cluster(timing=Timing(memory_entries=1))
    old = group.leader()
    group.cut("c")
    keep_writing(group, 1)
    group.disk("a").hold("save", "read")
    group.heal()
    old.propose(set_command("k", "v")).addErrback(lambda _: None)
    group.until(lambda: group.has_leader() and group.leader() is not old, ticks=120)
    assert "a failed to transfer leadership and is stepping down" in logged()
    write(group)


def test_leadership_transfer_succeeds_while_the_leaders_disk_is_hung() -> None:
    group = cluster()
    group.disk("a").hold()
    write(group)
    transferred = group.leader().transfer_leadership("b")
    group.ticks(2)
    assert transferred.result == 3


@pytest.mark.parametrize("disk_recovers", [True, False])
def test_committed_write_waits_for_a_sync_after_a_transfer(disk_recovers) -> None:
    group = cluster()
    old = group.leader()
    old.consensus.max_unsynced_bytes = 100
    group.disk("a").hold()
    write(group, "x" * 100)
    outcomes = []
    group.settled(old.propose(set_command("k", "v")).addBoth(outcomes.append))
    old.transfer_leadership("b")
    group.ticks(2)
    assert not old.leads
    assert not outcomes
    if disk_recovers:
        group.disk("a").release()
    group.until(lambda: bool(outcomes), ticks=2 * Timing().stall_timeout)
    assert isinstance(outcomes[0], Applied) == disk_recovers


def test_snapshot_waits_until_its_entries_are_on_disk() -> None:
    group = cluster()
    group.disk("a").hold()
    write(group, "1")
    write(group, "2")
    taken = group.settled(group.leader().take_snapshot())
    group.ticks(2)
    assert not taken.called
    group.disk("a").release()
    assert taken.result.last_index == group.leader().last_applied
    group.start("a")
    assert group.stores["a"].get("k").value == "2"


def test_confirmed_read_waiting_for_its_read_index_survives_a_leader_change() -> None:
    group = cluster()
    old = group.leader()
    old.consensus.max_unsynced_bytes = 0
    group.disk("a").hold()
    group.settled(old.propose(set_command("k", "v")).addErrback(lambda _: None))
    read = group.settled(old.read_barrier(ReadConfirmation.MAJORITY))
    group.settled(old.transfer_leadership("b"))
    results = []
    read.addBoth(results.append)
    assert (old.leads, results) == (False, [])
    group.disk("a").release()
    assert results == [None]


@pytest.mark.medium
def test_a_follower_whose_disk_hangs_counts_as_failed(logged) -> None:
    group = cluster()
    leader, follower = group.leader(), group.servers["c"]
    group.disk("c").hold()
    keep_writing(group, 12)
    assert leader.status().failures_tolerated == 0
    assert slow_parts(leader) == [("hung_disk", "c")]
    assert leader.status().slow[0].message.endswith("; writes are not delayed")
    assert follower.status().last_contact < 0.2
    assert follower.health.staleness > 5
    assert not follower._driver._held
    assert "with c not responding" not in logged()

    group.disk("c").release()
    group.until(lambda: leader.status().failures_tolerated == 1)
    assert follower.health.staleness < 0.2


@pytest.mark.medium
@pytest.mark.parametrize("name", "ac")
def test_data_of_a_paused_server_keeps_aging(name: str) -> None:
    group, seconds = cluster(), 3
    group.world.pause(group.machines[name].running.process)
    group.ticks(round(seconds / TICK))
    assert group.servers[name].health.staleness >= seconds - TICK


@pytest.mark.medium
def test_follower_that_lost_acknowledged_entries_is_reported_and_repaired(
    logged,
) -> None:
    group = cluster()
    leader = group.leader()
    group.kill("c")
    stored, image = group.disk("c").load(), MemoryStorage()
    image.load()
    image.save(stored.hard_state, stored.entries, stored.cluster_id)
    group.start("c")
    keep_writing(group, 1)
    group.kill("c")
    group.disk("c").platter = image
    # No correct server does this, so the simulator's checks would object.
    group.world.happened = None
    group.monitor._show = lambda *_: None
    group.holds = lambda message: bool(getattr(message.request, "entries", ()))
    group.start("c")
    group.ticks(30)
    assert "c has lost entries that it had acknowledged" in logged()
    assert "until c has caught up, the cluster tolerates no failure" in logged()
    group.holds = lambda _: False
    group.deliver()
    group.until(lambda: leader.status().failures_tolerated == 1)
    assert group.servers["c"].last_applied == leader.last_applied


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [0.6, 2.0, 4.0])
@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_leader_is_elected_even_if_all_disks_are_slow(
    names: str, seconds: float
) -> None:
    group = cluster(names)
    slow_down(group, names, seconds)
    group.kill("a")
    group.until(group.has_leader, ticks=round(30 * seconds / TICK))
    assert group.leader().status().term < 12

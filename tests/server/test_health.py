"""How a server accounts for the last room on its disk, its age and its membership."""

from math import inf

import pytest

from hraftd.raft.log import size_of
from hraftd.raft.messages import AppendEntries
from hraftd.server.health import COPIES_ON_DISK
from hraftd.server.monitoring.status import Leaderless
from hraftd.server.problems import MissedRecovery, Removed
from hraftd.server.timers import TICK
from tests.server.groups import stored_cluster, unconnected
from tests.server.slow_disks import cluster, write
from tests.tools.servers import set_command

ROOM = 1_000_000


def test_only_unsaved_entries_are_deducted_from_the_measured_room() -> None:
    group = cluster("a")
    server = group.leader()
    health, log = server.health, server.consensus.log

    def measure() -> int:
        health.record_disk_space(0)
        health.record_disk_room(inf, ROOM, "enlarge it")
        room = health.free_log_bytes
        health.record_disk_space(None)
        return room

    before = measure()
    group.disk("a").hold()
    group.settled(server.propose(set_command("k", "x" * 1000)))
    [entry] = log.between(log.last_index, log.last_index)
    assert measure() == before - COPIES_ON_DISK * size_of(entry)
    group.disk("a").release()
    assert measure() == before


@pytest.mark.parametrize("kept", [0, ROOM])
def test_small_write_costs_whole_pages_only_of_a_leaders_last_room(kept: int) -> None:
    group, page_bytes = cluster("a"), 4096
    health = group.leader().health
    group.leader().admission.allowed_when_full = lambda _: True
    health.record_disk_space(0)
    health.record_disk_room(inf, ROOM, "enlarge it", kept=kept)
    before = health.free_log_bytes
    write(group)
    assert (before - health.free_log_bytes >= page_bytes) == bool(kept)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("full", "leader", "transfers"), [("ba", "c", 1), ("ca", "b", 1), ("bca", "a", 0)]
)
def test_leader_with_a_full_disk_hands_over_only_to_a_member_with_room(
    full: str, leader: str, transfers: int
) -> None:
    group = cluster()
    term = group.leader().status().term
    for name in full:
        group.servers[name].health.record_disk_space(ROOM)
        group.ticks(10)
    assert group.leader().server_id == leader
    assert group.leader().status().term == term + transfers


def test_removed_server_is_not_alone_in_the_cluster_that_it_has_left() -> None:
    group = cluster("ab")
    group.leader().remove_server("b")
    group.until(lambda: not group.servers["b"].health.is_member)
    assert [it.health.is_alone for it in group.servers.values()] == [True, False]


@pytest.mark.parametrize("problem", [Removed("c", ()), MissedRecovery("c", "a", False)])
def test_report_of_an_exclusion_counts_only_until_the_server_has_a_leader(
    problem,
) -> None:
    group = cluster()
    group.cut("c")
    c = group.servers["c"]
    group.until(lambda: c.status().leader is None)
    c.health.record_leaderless(Leaderless.of(problem, c.advise))
    assert (c.health.is_excluded, c.health.is_current_member) == (True, False)
    group.heal()
    while c.status().leader is None:
        group.tick("a")
    assert c.health.is_current_member
    group.tick("c")
    assert not c.health.is_excluded


def test_staleness_counts_only_the_pauses_since_the_server_was_current() -> None:
    server, clock = unconnected(stored_cluster("abc"))
    server.startService()
    for _ in range(2):
        server.handle(AppendEntries(1, "b", 1, 1, (), 1))
        clock.pump([0, TICK, TICK])
        assert server.health.staleness == pytest.approx(2 * TICK, abs=1.5 * TICK)
        clock.pump([10 * TICK, TICK])


def test_staleness_is_measured_even_while_nobody_asks_for_it() -> None:
    group = cluster()
    b = group.servers["b"]
    b.consensus.max_unsynced_bytes = 0
    group.disk("b").hold()
    write(group)
    group.ticks(20)
    write(group)
    group.disk("b").finish()
    group.ticks(4)
    # It has applied the first write, and has lacked the second only briefly.
    assert 0 < b.health.staleness < 10 * TICK

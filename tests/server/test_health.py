"""How a server accounts for the last room on its disk, and who leads meanwhile."""

from math import inf

import pytest

from hraftd.raft.log import size_of
from hraftd.server.health import COPIES_ON_DISK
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

"""Nodes on small disks that only they fill: garbage is freed, and the advice works."""

from __future__ import annotations

import re
import shutil
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pathlib import Path

    from tests.advice.hosts import Host, Hosts

pytestmark = pytest.mark.medium

MB = 1 << 20
VALUE = "x" * (MB // 2)


class Disks:
    """A disk for each data directory. Overfilling one fails the test."""

    def __init__(self) -> None:
        self.sizes: dict[Path, int] = {}
        #: What other programs use of each disk.
        self.others = 0
        self.least_free = 0

    def usage(self, directory: Path) -> SimpleNamespace:
        total = self.sizes.get(directory, 1000 * MB)
        used = sum(file.stat().st_size for file in directory.iterdir())
        free = total - used - self.others
        self.least_free = min(self.least_free, free)
        return SimpleNamespace(total=total, free=free)


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch):
    disks = Disks()
    monkeypatch.setattr(shutil, "disk_usage", disks.usage)
    yield disks
    assert disks.least_free >= 0


def put(host: Host, key: int) -> str | None:
    """Write a large value, and return the error if there is one."""
    return host.ask("POST", "/key", {str(key): VALUE}).get("error")


def load(host: Host, megabytes: int) -> None:
    for key in range(megabytes * MB // len(VALUE)):
        assert put(host, key) is None


def delete_as_advised(hosts: Hosts, leader: Host, advice: str) -> None:
    [(figure, unit)] = re.findall(r"until the data takes less than (\S+) (.)B", advice)
    keys = count()
    while leader.status()["data_bytes"] >= float(figure) * {"k": 1e3, "M": 1e6}[unit]:
        hosts.change(leader, "DELETE", f"/key/{next(keys)}")


def test_overwrites_never_fill_a_disk_that_can_hold_a_snapshot(
    hosts: Hosts, disks: Disks
) -> None:
    [node] = hosts.cluster("a")
    disks.sizes[node.data_dir] = 32 * MB
    for _ in range(8):
        load(node, 4)
    assert not any("the disk is full" in line for line in node.log)


@pytest.mark.parametrize("garbage", ["trailing entries", "log"])
def test_garbage_makes_room_for_a_backup(
    hosts: Hosts, disks: Disks, garbage: str
) -> None:
    [node] = hosts.cluster("a")
    load(node, 2)
    load(node, 2)
    if garbage == "trailing entries":
        node.ask("POST", "/snapshot")
    disks.sizes[node.data_dir] = 32 * MB
    rooms: list[float] = []
    with node.reactor.program.running():
        server = node.node.server
        node.storage.room_to_take(0).addCallback(rooms.append)
    hosts.until(lambda: rooms, "the room is known")
    with node.reactor.program.running():
        server.disk_room_for(int(rooms[0]) + MB).addCallback(rooms.append)
    hosts.until(lambda: len(rooms) > 1, "room is made")
    assert rooms[1] > rooms[0] + MB
    hosts.until_healthy(node.start())


def test_delete_as_much_as_the_refusal_says(hosts: Hosts, disks: Disks) -> None:
    [node] = hosts.cluster("a")
    disks.sizes[node.data_dir] = 24 * MB
    refusal = next(error for key in count() if (error := put(node, key)))
    delete_as_advised(hosts, node, refusal)
    hosts.write(node, new="1")


def test_deleting_is_not_advised_if_it_cannot_help(hosts: Hosts, disks: Disks) -> None:
    [node] = hosts.cluster("a")
    disks.others = 950 * MB
    node.reports("enlarge the disk, since deleting keys would not free enough")
    disks.sizes[node.data_dir] = 2000 * MB
    hosts.write(node, new="1")


@pytest.mark.parametrize("remedy", ["enlarge", "delete"])
def test_follower_declines_entries_until_it_has_room(
    hosts: Hosts, disks: Disks, remedy: str
) -> None:
    a, b, c = hosts.cluster()
    disks.sizes[c.data_dir] = 16 * MB
    load(a, 18)
    a.reports("c has no room for the leader's entries")
    if remedy == "enlarge":
        del disks.sizes[c.data_dir]
    else:
        delete_as_advised(hosts, a, " ".join(c.status()["weaknesses"]))
    hosts.until_healthy(a, b, c)


@pytest.mark.parametrize("third", ["full", "down"])
def test_leader_with_room_leaves_its_majority_room_for_deletes(
    hosts: Hosts, disks: Disks, third: str
) -> None:
    a, b, c = hosts.cluster()
    disks.sizes[b.data_dir] = disks.sizes[c.data_dir] = 32 * MB
    if third == "down":
        c.kill()
    refusal = next(error for key in count() if (error := put(a, key)))
    assert re.search("the majority needs, [bc], is full", refusal)
    delete_as_advised(hosts, a, " ".join(b.status()["weaknesses"]))
    hosts.write(a, new="1")


def test_large_deletes_are_refused_before_they_overfill_the_disk(
    hosts: Hosts, disks: Disks
) -> None:
    [node] = hosts.cluster("a")
    disks.sizes[node.data_dir] = 48 * MB
    next(key for key in count() if put(node, key))
    deletes = {"then": [{"delete": str(key).ljust(900, "k")} for key in range(6000)]}
    refusal = node.ask("POST", "/txn", deletes)["error"]
    assert "not enough space to log this many deletes" in refusal

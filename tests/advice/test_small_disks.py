"""Nodes on small or full disks: garbage is freed, others go on, and advice works."""

import re
import shutil
from collections import Counter
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pathlib import Path

    from tests.advice.hosts import Host, Hosts

pytestmark = [pytest.mark.slow, pytest.mark.medium]

MB = 1 << 20
VALUE = "x" * (MB // 2)


class Disks:
    """A disk for each data directory. Overfilling one fails the test."""

    def __init__(self) -> None:
        self.sizes: dict[Path, int] = {}
        #: What other programs use of each disk.
        self.others: Counter[Path] = Counter()
        self.least_free = 0

    def usage(self, directory: Path) -> SimpleNamespace:
        total = self.sizes.get(directory, 1000 * MB)
        used = sum(file.stat().st_size for file in directory.iterdir())
        free = total - used - self.others[directory]
        self.least_free = min(self.least_free, free)
        return SimpleNamespace(total=total, free=free)

    def fill(self, host: Host, leaving: int) -> None:
        """Let another program fill a disk, and wait until the node has noticed."""
        self.others[host.data_dir] += self.usage(host.data_dir).free - leaving
        host.reports("the disk is full")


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
    disks.others[node.data_dir] = 950 * MB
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


def etcd(host: Host, method: str, **fields: object) -> dict:
    return host.ask("POST", f"/v3/{method}", fields)


def wait(hosts: Hosts, seconds: float) -> None:
    hosts.world.run_until(hosts.world.now + seconds)


@pytest.mark.parametrize("free", [3 * MB, MB // 4])
def test_last_megabytes_of_two_followers_serve_renewals_and_deletes(
    hosts: Hosts, disks: Disks, free: int
) -> None:
    a, b, c = hosts.cluster()
    etcd(a, "lease/grant", ID=1, TTL=60)
    disks.fill(b, leaving=free)
    disks.fill(c, leaving=free)
    # Between checkpoints at the usual interval, these would overfill the disks.
    for _ in range(400):
        assert etcd(a, "lease/keepalive", ID=1)["result"]["TTL"] == "60"
    assert "is full" in put(a, 99)
    assert "error" not in a.ask("DELETE", "/key/kept")


def test_last_megabyte_of_a_leader_serves_renewals(hosts: Hosts, disks: Disks) -> None:
    [node] = hosts.cluster("a")
    etcd(node, "lease/grant", ID=1, TTL=60)
    disks.fill(node, leaving=MB)
    for _ in range(20):
        assert "result" in etcd(node, "lease/keepalive", ID=1)
    assert "is full" in put(node, 0)


def test_leader_without_any_space_stops_renewing_before_a_write_fails(
    hosts: Hosts, disks: Disks
) -> None:
    [node] = hosts.cluster("a")
    etcd(node, "lease/grant", ID=1, TTL=60)
    disks.fill(node, leaving=0)
    assert "result" in etcd(node, "lease/keepalive", ID=1)
    assert any("error" in etcd(node, "lease/keepalive", ID=1) for _ in range(300))


def test_full_follower_uses_its_last_space_if_deleting_keys_cannot_help(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    disks.fill(c, leaving=MB // 2)
    hosts.write(a, late="1")
    a.kill()
    hosts.change(b, "DELETE", "/key/kept")
    assert c.ask("GET", "/key/late?level=linearizable") == {"late": "1"}


def test_full_follower_keeps_room_to_recover_until_the_majority_needs_it(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    disks.sizes[c.data_dir] = 16 * MB
    for key in range(160):
        hosts.write(a, **{str(key): "x" * 100_000})
        wait(hosts, 1)
        if "c has no room for the leader's entries" in str(a.status()):
            break
    c.reports("delete keys until")
    b.kill()
    assert "error" not in a.ask("DELETE", "/key/kept")


def test_small_snapshot_is_refused_if_it_would_overfill_the_disk(
    hosts: Hosts, disks: Disks
) -> None:
    [node] = hosts.cluster("a")
    assert put(node, 0) is None
    node.start()
    hosts.until_healthy(node)
    disks.fill(node, leaving=MB // 4)
    assert "the snapshot needs 0.5 MB" in node.ask("POST", "/snapshot")["error"]


def test_no_message_advises_deleting_keys_if_that_cannot_help(
    hosts: Hosts, disks: Disks
) -> None:
    a, _, c = hosts.cluster()
    load(a, 2)
    disks.fill(c, leaving=0)
    hosts.write(a, missed="1")
    a.reports("c has no room for the leader's entries")
    refusal = c.ask("POST", "/snapshot")["error"]
    assert "deleting keys would not free enough" in refusal
    assert not re.search("delete (more )?keys", f"{a.status()} {c.status()} {refusal}")


def test_new_leader_serves_reads_although_its_followers_have_no_space(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    disks.fill(b, leaving=0)
    disks.fill(c, leaving=0)
    a.start()
    for node in a, b, c:
        read = partial(node.ask, "GET", "/key/kept?level=linearizable")
        hosts.until(lambda read=read: read() == {"kept": "1"}, "a fresh read")


def test_leader_stays_although_its_followers_decline_every_entry(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    term = a.status()["term"]
    # The disks count bytes and not blocks, and a marker file may grow by a digit.
    disks.fill(b, leaving=100)
    disks.fill(c, leaving=100)
    # The first few still fit into the followers' write-ahead logs.
    deletes = (a.ask("DELETE", "/key/absent") for _ in range(300))
    assert "outcome_unknown" in (each.get("code") for each in deletes)
    assert "no room even for deletes" in a.ask("DELETE", "/key/kept")["error"]
    wait(hosts, 10)
    for node in a, b, c:
        assert node.ask("GET", "/key/kept?level=linearizable") == {"kept": "1"}
    assert (a.status()["term"], a.status()["failures_tolerated"]) == (term, 0)
    disks.others.clear()
    hosts.until_healthy(a, b, c)


def test_full_follower_forwards_writes_and_refuses_reads_in_time(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    disks.fill(c, leaving=0)
    hosts.write(a, missed="1")
    # The first read arrives before the node knows that it will not catch up.
    for method, most_seconds in ("kv/range", 4), ("kv/range", 0.1), ("kv/put", 0.1):
        began = hosts.world.now
        error = etcd(c, method, key="YQ==").get("error", "")
        assert ("because its disk is full" in error) is (method == "kv/range")
        assert hosts.world.now - began < most_seconds
    assert c.ask("GET", "/backup")["code"] == "stale"
    c.reports("Never delete the node's own files")
    disks.others.clear()
    hosts.until_healthy(a, b, c)


def test_full_follower_that_is_the_last_survivor_serves_what_it_has(
    hosts: Hosts, disks: Disks
) -> None:
    a, b, c = hosts.cluster()
    disks.fill(c, leaving=0)
    hosts.write(a, missed="1")
    hosts.until(lambda: c.ask("GET", "/key/kept").get("code") == "stale", "a refusal")
    assert c.ask("GET", "/key/kept?freshness=1h") == {"kept": "1"}
    a.kill()
    b.kill()
    hosts.until(lambda: c.ask("GET", "/key/kept") == {"kept": "1"}, "a local read")


def test_lock_waiter_at_a_full_follower_does_not_hold_up_the_others(
    hosts: Hosts, disks: Disks
) -> None:
    a, _, c = hosts.cluster()
    for lease in 1, 2, 3:
        etcd(a, "lease/grant", ID=lease, TTL=600)
    held = etcd(a, "lock/lock", name="YQ==", lease=1)
    waiting = c.begin("POST", "/v3/lock/lock", {"name": "YQ==", "lease": 2})
    wait(hosts, 1)
    disks.fill(c, leaving=0)
    hosts.write(a, missed="1")
    hosts.until(lambda: waiting, "the waiter is refused")
    assert waiting[0].status in (503, 504)
    etcd(a, "lock/unlock", key=held["key"])
    assert "key" in etcd(a, "lock/lock", name="YQ==", lease=3)


def test_large_deletes_are_refused_before_they_overfill_the_disk(
    hosts: Hosts, disks: Disks
) -> None:
    [node] = hosts.cluster("a")
    disks.sizes[node.data_dir] = 48 * MB
    next(key for key in count() if put(node, key))
    deletes = {"then": [{"delete": str(key).ljust(900, "k")} for key in range(6000)]}
    refusal = node.ask("POST", "/txn", deletes)["error"]
    assert "not enough space to log this many deletes" in refusal

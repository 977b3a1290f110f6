"""A node's default quota, and what it reports as the data approaches its quota."""

from math import inf
from types import SimpleNamespace

import pytest
from attrs import evolve
from twisted.internet.task import Clock

from hraftd.common.markers import MarkerFile
from hraftd.node.resources.memory import MemoryLimit, memory_limit
from hraftd.node.resources.quota_limit import QuotaLimit, default_quota
from hraftd.node.resources.quota_monitor import QuotaMonitor
from hraftd.node.status import NodeAddress, NodeStatus
from tests.node.startup import SETTINGS, events

__all__ = ["events"]

GIB = 1 << 30
DEFAULT = 206 << 20


class Store:
    data_bytes = object_bytes = extra_bytes = 0

    @property
    def total_bytes(self):
        return self.data_bytes + self.object_bytes


def start(directory, size, *, quota=None, is_new=False, others=(), extra=0, memory=GIB):
    """
    Return a monitor, and the store and the clock that it watches.

    :param others: whether each of the other members enforces a quota.
    :param extra: the part of the size that is due to non-ASCII keys.
    """

    async def ask_members():
        return [
            NodeStatus(me=NodeAddress("other"), quota_bytes=1 if has_quota else None)
            for has_quota in others
        ]

    server = SimpleNamespace(cluster_id=None if is_new else "c", has_caught_up=False)
    server.health = server.configuration = server
    server.server_id, server.servers = "me", ["me", *others]
    store, clock = Store(), Clock()
    settings = evolve(SETTINGS, data_dir=directory, quota=quota)
    server.spelling = settings.spelling
    memory_limit = MemoryLimit(memory, "/memory.max")
    limit = QuotaLimit(settings, memory_limit, server, store)

    class Enforcement:
        @property
        def is_full(self):
            return store.data_bytes - limit.exempt_bytes() >= limit.limit()

    monitor = QuotaMonitor(
        limit, memory_limit, server, store, clock, Enforcement(), ask_members
    )
    monitor.startService()
    # The data appears only as the node applies its log.
    clock.advance(1)
    store.data_bytes, store.extra_bytes, server.has_caught_up = size, extra, True
    clock.advance(1)
    return monitor, store, clock


def test_default_follows_from_the_memory() -> None:
    assert default_quota(GIB) == DEFAULT
    assert default_quota(128 << 20) == 16 << 20


def test_node_with_too_little_memory_warns_at_its_start(tmp_path, events) -> None:
    start(tmp_path, 0, memory=384 << 20)
    assert not [event for event in events if "run out of memory" in event]
    start(tmp_path, 0, memory=383 << 20)
    assert "give it at least 384 MiB" in events.pop()


def test_default_holds_across_restarts_once_the_data_was_within_it(tmp_path) -> None:
    assert start(tmp_path, DEFAULT)[0]._limit.limit() == DEFAULT
    assert start(tmp_path, 2 * DEFAULT)[0]._limit.limit() == DEFAULT


def test_data_from_before_the_default_only_causes_a_warning(tmp_path, events) -> None:
    for _ in range(2):
        monitor, store, _ = start(tmp_path, DEFAULT + 1)
        assert monitor._limit.limit() == inf
        assert "not enforced" in monitor.warnings()[0] == events.pop()
    store.data_bytes = DEFAULT
    assert monitor._limit.limit() == DEFAULT


def test_new_member_enforces_its_default_if_another_member_has_a_quota(
    tmp_path,
) -> None:
    size = 2 * DEFAULT
    assert (
        start(tmp_path, size, is_new=True, others=[False, False])[0]._limit.limit()
        == inf
    )
    # An operator may be setting --quota on one node after another.
    assert start(tmp_path, size, others=[False, True])[0]._limit.limit() == inf
    assert (
        start(tmp_path, size, is_new=True, others=[False, True])[0]._limit.limit()
        == DEFAULT
    )
    assert start(tmp_path, size)[0]._limit.limit() == DEFAULT


def test_replicated_object_causes_a_warning_but_no_refusal() -> None:
    monitor, store, _ = start(None, 0, quota=1000)
    store.object_bytes = 3000
    [warning] = monitor.warnings()
    assert warning.startswith("the quota is 300% full")
    assert "calls are never refused" in warning


def test_only_the_default_quota_grows_with_the_memory(tmp_path) -> None:
    [default] = start(tmp_path, DEFAULT)[0].warnings()
    [chosen] = start(None, 1000, quota=1000)[0].warnings()
    assert "or else with more memory" in default
    assert "memory" not in chosen


def test_object_is_not_blamed_if_the_keys_fill_the_quota() -> None:
    monitor, store, _ = start(None, 800, quota=1000)
    store.object_bytes = 100
    assert "Before writes are refused" in monitor.warnings()[0]


def test_quota_that_the_user_sets_always_holds(tmp_path) -> None:
    assert start(tmp_path, 2 * DEFAULT, quota=DEFAULT)[0]._limit.limit() == DEFAULT
    monitor, *_ = start(tmp_path, 2 * DEFAULT, quota=inf)
    assert (monitor._limit.limit(), monitor.warnings()) == (inf, [])


def test_quota_beyond_the_memory_holds_but_causes_warnings(events) -> None:
    monitor, store, clock = start(None, DEFAULT, quota=8 * GIB)
    assert (monitor._limit.limit(), monitor.warnings()) == (8 * GIB, [])
    assert events[-1].endswith(f"set --quota to {DEFAULT}")
    store.data_bytes += 1
    clock.advance(1)
    assert "may run out of memory" in monitor.warnings()[0] == events[-1]
    events.clear()
    start(None, 0, quota=DEFAULT)
    assert not any("run out" in event for event in events)


def test_log_warns_at_80_percent_and_when_full_without_flooding(events) -> None:
    _, store, clock = start(None, 799, quota=1000)
    started = "the memory limit is 1.1 GB, from /memory.max; the quota is 1.0 kB"
    assert events == [started]
    events.clear()
    for store.data_bytes in [800, 1000, 0] * 20:
        clock.advance(1)
    nearly, full, over = events
    assert nearly.startswith(
        "the quota is 80% full: the data takes 800 bytes of 1.0 kB"
    )
    assert full.startswith("the quota is full")
    assert "within the quota again" in over


@pytest.mark.parametrize(
    "files",
    [
        {"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n"},
        {"sys/fs/cgroup/memory.max": "1000\n"},
        {
            "proc/self/cgroup": "0::/a.slice/b.service\n",
            "sys/fs/cgroup/a.slice/memory.max": "1000\n",
            "sys/fs/cgroup/a.slice/b.service/memory.max": "max\n",
            "sys/fs/cgroup/other/memory.max": "5\n",
        },
        {
            "proc/self/cgroup": "5:cpu:/x\n4:memory:/docker/1\n0::/\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
        },
        {
            "proc/self/cgroup": "9:memory:/ecs/task/container\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
            "sys/fs/cgroup/memory/memory.stat": "\nhierarchical_memory_limit 1000\n",
        },
        {"sys/fs/cgroup/memory.max": "2000\n", "sys/fs/cgroup/memory.high": "1000\n"},
    ],
    ids=["container", "no proc", "parent", "version 1", "hidden parent", "throttle"],
)
def test_memory_is_the_lowest_limit_of_the_cgroup(tmp_path, files) -> None:
    assert 100 << 20 < memory_limit(tmp_path).size < 1 << 50
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(text.encode())
    size, source = memory_limit(tmp_path)
    assert size == 1000
    assert "1000" in files[source.removeprefix("/")]


def test_memory_of_an_lxc_container_is_in_meminfo(tmp_path) -> None:
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/meminfo").write_text("MemTotal:    2048 kB\nMemFree:  1 kB\n")
    assert memory_limit(tmp_path) == (2 << 20, "/proc/meminfo")


def test_upgraded_node_exempts_non_ascii_keys_until_they_fit(tmp_path) -> None:
    data = {"size": 2 * GIB, "extra": 3 * GIB // 2, "quota": GIB}
    for _ in range(2):
        monitor, store, clock = start(tmp_path, **data)
        assert monitor._limit.exempt_bytes() == data["extra"]
        assert "does not count yet" in monitor.warnings()[0]
    store.data_bytes, store.extra_bytes = GIB, GIB // 4
    assert "the quota is 100% full" in monitor.warnings()[0]
    store.data_bytes, store.extra_bytes = GIB // 2, GIB // 4
    clock.advance(1)
    assert monitor._limit.exempt_bytes() == 0
    assert "the quota is full" in start(tmp_path, **data)[0].warnings()[0]


def test_markers_are_retried_until_they_are_saved_and_no_longer(tmp_path, monkeypatch):
    directory = tmp_path / "unwritable"
    _, _, clock = start(directory, 0, is_new=True)
    directory.mkdir()
    clock.advance(1)
    assert all(MarkerFile(directory, it).is_present() for it in ("quota", "key-sizes"))
    writes = []
    monkeypatch.setattr(MarkerFile, "write", lambda marker: writes.append(marker.path))
    clock.advance(1)
    assert writes == []


@pytest.mark.parametrize(("is_new", "extra"), [(True, GIB), (False, 0)])
def test_node_without_such_keys_from_before_exempts_none(tmp_path, is_new, extra):
    monitor, store, _ = start(tmp_path, 2 * GIB, quota=GIB, is_new=is_new, extra=extra)
    store.extra_bytes = GIB
    assert monitor._limit.exempt_bytes() == 0

"""Nodes stay within their planned memory, however old they are and however they end."""

import re
import sys
from contextlib import contextmanager
from random import Random
from threading import Timer
from typing import TYPE_CHECKING

import pytest

from hraftd.security.directory import make_directory
from tests.integration.memory_loads import (
    MIB,
    PATIENCE,
    during_stalled_backup,
    etcd_puts,
    idempotent_transactions,
    memory_of,
    puts,
    send_all,
    take_snapshot,
    turn_watchers_over,
)
from tests.tools.nodes import leader_among, until_caught_up
from tests.tools.processes import ROOT, until

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="peaks are read from /proc"),
]

#: The manual's least memory.
LEAST = 384 * MIB


def with_memory(size: int) -> list[str]:
    return [sys.executable, "-m", "tests.tools.with_memory", str(size)]


def memory_in_manifest() -> int:
    manifest = (ROOT / "conf/kubernetes.yaml").read_text("utf-8")
    [gibibytes] = re.findall(r"limits: \{memory: (\d+)Gi\}", manifest)
    return int(gibibytes) << 30


def write_long_log(node: NodeProcess) -> None:
    """Write 300 MB, but only a megabyte of data."""
    send_all(node, puts("large/", count=3000, keys=10, size=100_000), at_once=8)


@pytest.mark.release
def test_node_that_was_killed_with_a_long_log_starts_in_little_memory(
    processes: ProcessCluster,
) -> None:
    node = processes.start("node0", prefix=with_memory(LEAST))
    until(node.leads)
    # The backup has to be larger than the sockets' buffers.
    send_all(node, puts("data/", count=200, keys=200, size=100_000), at_once=8)

    def write_and_kill() -> None:
        write_long_log(node)
        node.kill()

    during_stalled_backup(node, write_and_kill)
    until_caught_up([node.start(PATIENCE)], PATIENCE)
    assert node.get("large/0") == "x" * 100_000
    assert memory_of(node) < LEAST / 2


class Peaks:
    """The highest memory of any run of a cluster's nodes, which it kills at random."""

    def __init__(self, nodes: Sequence[NodeProcess], limit: int) -> None:
        self._nodes = nodes
        self._limit = limit
        self._rng = Random(limit)
        self._highest = 0

    def kill(self, node: NodeProcess) -> None:
        self._highest = max(self._highest, memory_of(node))
        node.kill()

    @contextmanager
    def killing_other_than(self, spared: NodeProcess) -> Iterator[None]:
        """Kill a node at a random moment of the block, and restart it afterwards."""
        node = self._rng.choice([it for it in self._nodes if it is not spared])
        timer = Timer(self._rng.uniform(0.5, 5), self.kill, [node])
        timer.start()
        try:
            yield
        finally:
            timer.join()
        node.start(PATIENCE)

    def check(self, after: str) -> None:
        until_caught_up(self._nodes, PATIENCE)
        self._highest = max(self._highest, *map(memory_of, self._nodes))
        print(f"{self._highest // MIB} MiB after {after}")
        assert self._highest < self._limit, f"too much memory after {after}"


@pytest.mark.release
@pytest.mark.timeout(3600)  # On two busy cores, even the small case takes 12 minutes.
@pytest.mark.parametrize("is_full", [False, True], ids=["least", "manifest"])
def test_aged_cluster_stays_within_its_memory(
    processes: ProcessCluster, tmp_path: Path, is_full: bool
) -> None:
    memory = memory_in_manifest() if is_full else LEAST
    make_directory(tmp_path / "secure")
    options = ["--secure", str(tmp_path / "secure"), "--insecure-too"]
    options += ["--on-follower", "forward", "--election-timeout", "3s"]
    nodes = processes.cluster(3, prefix=with_memory(memory), options=options)
    first, second, third = nodes
    peaks = Peaks(nodes, memory)

    def fill_histories() -> None:
        with peaks.killing_other_than(second):
            send_all(second, etcd_puts(count=32_000, size=1000))

    if is_full:
        keys = int(0.97 * first.status()["quota_bytes"]) // 10_170
        send_all(first, puts("data/", count=keys, keys=keys, size=10_000))
    send_all(second, idempotent_transactions(135_000))
    fill_histories()
    peaks.check("filling the histories")

    turn_watchers_over(second, watchers=200, rounds=50)
    peaks.check("a turnover of watchers")

    leader = leader_among(nodes)
    lagging = third if leader is not third else first

    def write_and_kill() -> None:
        write_long_log(leader)
        peaks.kill(leader)

    with lagging.suspended():
        during_stalled_backup(leader, write_and_kill)
    leader.start(PATIENCE)
    peaks.check("a start with a long log")

    with lagging.suspended():
        leader = leader_among([it for it in nodes if it is not lagging])
        write_long_log(leader)
        take_snapshot(leader)
    peaks.check("a member has lagged")

    fill_histories()
    peaks.check("filling the histories again")
    backup = second.ask("GET", "/backup", timeout=PATIENCE).body
    with peaks.killing_other_than(second):
        assert second.ask("POST", "/restore", backup, PATIENCE).status == 200
    peaks.check("a restore during which a node was killed")
    assert second.ask("POST", "/restore", backup, PATIENCE).status == 200
    peaks.check("another restore")

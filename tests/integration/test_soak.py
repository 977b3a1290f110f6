"""The soak test passes on a healthy cluster, notices faults, and cleans up."""

from __future__ import annotations

import re
import signal
import sys
from contextlib import closing
from importlib.util import find_spec
from typing import TYPE_CHECKING

import pytest

from tests.faults.cluster import Cluster
from tests.soak.monitor import Monitor, are_replicas_equal
from tests.soak.record import IN_DOUBT_SECONDS, Record, Write
from tests.tools.nodes import Connection, until_caught_up, write
from tests.tools.processes import Program, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import Processes

pytestmark = pytest.mark.release

OLD, NEW, DELETE = Write("k", "old"), Write("k", "new"), Write("k", None)

needs_load = pytest.mark.skipif(
    sys.platform != "linux" or not find_spec("aetcd"),
    reason="needs Linux, and pip install '.[bench]'",
)

#: Other tests may keep the machine busy.
BUSY = "--election-timeout", "2s"

#: Runs a node that stores "wrong" in place of "right".
FAULTY = (
    sys.executable,
    "-c",
    "import sys; from hraftd.kv.records import OrderedRecords as Records; "
    "put_all = Records.put_all; "
    "Records.put_all = lambda self, keys, records: "
    "put_all(self, keys, [each.replace(b'right', b'wrong') for each in records]); "
    "from hraftd.__main__ import main; del sys.argv[0]; main()",
)


@pytest.mark.parametrize(
    ("last", "stored", "is_lost"),
    [
        (NEW, {"k": "new"}, False),
        (NEW, {"k": "old"}, True),
        (NEW, {}, True),
        (DELETE, {}, False),
        (DELETE, {"k": "old"}, True),
        (Write("k", "new", expires=1), {}, False),
        (Write("k", "new", expires=3), {}, True),
    ],
)
def test_record_accepts_only_the_last_acknowledged_write(
    last: Write, stored: dict[str, str], is_lost: bool
) -> None:
    record = Record()
    record.acknowledge(OLD)
    record.acknowledge(last)
    assert bool(record.check(stored, now=2)) == is_lost


def test_write_in_doubt_may_take_effect_once_and_for_a_limited_time() -> None:
    record = Record()
    record.doubt(OLD, now=0)
    record.doubt(DELETE, now=0)
    record.acknowledge(NEW)
    assert not record.check({"k": "old"}, now=1)
    record.acknowledge(NEW)
    assert record.check({"k": "old"}, now=IN_DOUBT_SECONDS)
    assert record.check({}, now=IN_DOUBT_SECONDS)


def test_monitor_fails_when_a_node_exits(processes: Processes) -> None:
    node = processes.start("node0")
    until(node.leads, "it leads")
    monitor = Monitor([node])
    monitor.poll()
    node.kill()
    with pytest.raises(AssertionError, match="node0 has exited"):
        monitor.poll()


@needs_load
def test_replica_that_differs_fails_the_run(tmp_path: Path) -> None:
    from tests.soak.run import Soak

    cluster = Cluster(tmp_path, seed=1, options=BUSY)
    try:
        *correct, faulty = nodes = cluster.cluster(3)
        faulty.stop()
        faulty.prefix = FAULTY
        faulty.start()
        # The load never reads this key, so only a comparison can find the difference.
        write(nodes, key="right")
        until_caught_up(nodes)
        assert are_replicas_equal(correct)
        assert not are_replicas_equal(nodes)
        run = Soak(cluster, seed=1, fault_seconds=0)
        with pytest.raises(AssertionError, match=r"node2 differs from the majority"):
            run.run(seconds=120, pause=120, operations=())
    finally:
        cluster.end()


@pytest.fixture
def soak(tmp_path: Path) -> Iterator[Program]:
    program = Program(tmp_path, environment={"TMPDIR": str(tmp_path)})
    yield program
    if program.is_running:
        program.send(signal.SIGTERM)
        program.ended()
    print(program.log)


def start(soak: Program, *options: str) -> Connection:
    """Start the soak test; return a connection to the node that it never restarts."""
    soak.line = [sys.executable, "-m", "tests.soak", *BUSY, *options]
    soak.launch()
    found = until(lambda: re.search(r"nodes at localhost:(\d+)", soak.log), "it starts")
    return Connection(int(found[1]))


@needs_load
def test_healthy_cluster_passes_and_ctrl_c_cleans_up(soak: Program) -> None:
    start(soak, "--seconds", "10", "--pause", "0")
    assert soak.ended(180) == 0
    assert re.search(r"writes/s [1-9]\d* native, [1-9]\d* gRPC", soak.log)
    assert "kill_leader" in soak.log

    soak.log_file.unlink()
    connection = start(soak)
    soak.send(signal.SIGINT)
    assert soak.ended() == 130
    assert not list(soak.directory.glob("hraftd-soak-*"))
    with pytest.raises(ConnectionRefusedError):
        connection.ask("GET", "/status")


@needs_load
def test_replaced_member_comes_back_from_its_old_disk(soak: Program) -> None:
    operations = "replace_member", "old_disk_after_outage"
    start(soak, "--seconds", "30", "--pause", "0", "--operations", *operations)
    assert soak.ended(300) == 0
    assert "old_disk_after_outage" in soak.log


@needs_load
def test_unexpected_alarm_fails_the_run(soak: Program) -> None:
    start(soak, "--quota", "1MB", "--pause", "3600")
    assert soak.ended(180) == 1
    assert re.search(r"FAILED: alarm of node\d: the quota", soak.log)


@needs_load
def test_write_that_disappears_fails_the_run(soak: Program) -> None:
    path = "/key/soak/native0/000000050?forward"
    with closing(start(soak)) as connection:
        until(
            lambda: connection.ask("DELETE", path).content.get("deleted"), "it exists"
        )
    assert soak.ended() == 1
    assert "FAILED: lost a write: soak/native0/000000050 should be" in soak.log

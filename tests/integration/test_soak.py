"""The soak test passes on a healthy cluster, notices faults, and cleans up."""

from __future__ import annotations

import re
import signal
import sys
from contextlib import closing
from importlib.util import find_spec
from itertools import count
from typing import TYPE_CHECKING

import pytest

from tests.soak.monitor import Monitor, replica
from tests.soak.record import IN_DOUBT_SECONDS, Record, Write
from tests.tools.nodes import Connection, write
from tests.tools.processes import Program, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import Processes

OLD, NEW, DELETE = Write("k", "old"), Write("k", "new"), Write("k", None)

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


def test_monitor_counts_alarms_and_fails_when_a_node_exits(
    processes: Processes,
) -> None:
    node = processes.start("node0", options=("--quota", "1MB"))
    until(node.leads, "it leads")
    monitor, keys = Monitor([node]), map(str, count())
    monitor.poll()
    assert not monitor.alarms
    value = "x" * 200_000
    until(lambda: node.set(**{next(keys): value}).status != 200, "it is full")
    monitor.poll()
    assert any(alarm.startswith("node0: the quota") for alarm in monitor.alarms)
    node.kill()
    with pytest.raises(AssertionError, match="node0 has exited"):
        monitor.poll()


def test_monitor_fails_when_a_replica_differs(processes: Processes) -> None:
    first, second = processes.cluster(2)
    faulty = processes.start("node2", join=[first.http], prefix=FAULTY)
    until(faulty.is_voter, "it has joined")
    write([first, second], key="right")
    second.learns("key", "right")
    assert [value for _, value, _ in replica(second)] == ["right"]
    until(lambda: "differs from the majority" in faulty.log, "it is outvoted", 120)
    with pytest.raises(AssertionError, match=r"node2: .* differs from the majority"):
        Monitor([faulty]).poll()
    # Otherwise the fixture would fail the test for this difference.
    for node in processes.nodes:
        node.kill()
        node.log_file.unlink()


@pytest.fixture
def soak(tmp_path: Path) -> Iterator[Program]:
    if sys.platform != "linux" or not find_spec("aetcd"):
        pytest.skip("needs Linux, and pip install '.[bench]'")
    program = Program(tmp_path, environment={"TMPDIR": str(tmp_path)})
    yield program
    if program.is_running:
        program.send(signal.SIGTERM)
        program.ended()
    print(program.log)


def start(soak: Program, *options: str) -> Connection:
    """Start the soak test; return a connection to the node that it never restarts."""
    soak.line = [sys.executable, "-m", "tests.soak", *options]
    soak.launch()
    found = until(lambda: re.search(r"nodes at localhost:(\d+)", soak.log), "it starts")
    return Connection(int(found[1]))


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


def test_write_that_disappears_fails_the_run(soak: Program) -> None:
    path = "/key/soak/native0/000000050?forward"
    with closing(start(soak)) as connection:
        until(
            lambda: connection.ask("DELETE", path).content.get("deleted"), "it exists"
        )
    assert soak.ended() == 1
    assert "FAILED: lost a write: soak/native0/000000050 should be" in soak.log

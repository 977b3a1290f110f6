"""A blocked log does not stall a node, and log files can be rotated."""

import json
import os
import re
import select
import signal
import sys
from contextlib import closing, suppress
from typing import TYPE_CHECKING

import pytest

from hraftd.node.logs.log_writer import MAX_LINES
from tests.tools.nodes import TERMINATED, Connection, ended_with_one_line
from tests.tools.processes import command, until

from .faulty import log_to

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        sys.platform == "win32", reason="needs named pipes, terminals and signals"
    ),
]


@pytest.fixture
def full_pipe(tmp_path: Path) -> Iterator[tuple[str, int]]:
    """Return the name of a full pipe, and a descriptor to read it."""
    name = str(tmp_path / "pipe")
    os.mkfifo(name)
    descriptor = os.open(name, os.O_RDWR | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        while True:
            os.write(descriptor, b"x" * 512)
    yield name, descriptor
    os.close(descriptor)


def reader(descriptor: int) -> Callable[[], str]:
    """Return a function that returns everything read from a descriptor so far."""
    pieces: list[bytes] = []

    def read() -> str:
        while select.select([descriptor], [], [], 0)[0]:
            pieces.append(os.read(descriptor, 65536))
        return b"".join(pieces).decode()

    return read


def is_served_and_stops(node: NodeProcess) -> None:
    """Check that a node whose log is blocked answers, writes, and stops."""
    assert node.ask("GET", "/healthz").status == 200
    assert node.set(foo="bar").status == 200
    node.stop()


def test_blocked_log_output_drops_lines_and_reports_the_count(
    processes: ProcessCluster, full_pipe: tuple[str, int]
) -> None:
    """The node keeps running while nobody reads its log."""
    name, descriptor = full_pipe
    node = processes.prepare("node0")
    log_to(node, name)
    node.start()
    until(node.leads, "it leads")
    with closing(Connection(node.http_port)) as connection:
        for _ in range(MAX_LINES + 100):
            # Logs a line. The answer shows that it was received before the next one.
            node.send(signal.SIGHUP)
            assert connection.ask("GET", "/healthz").status == 200
    read = reader(descriptor)

    def is_told() -> re.Match[str] | None:
        return re.search(r"warn: the log .* lines dropped: (\d+)\n", read())

    assert int(until(is_told, "it is told")[1]) >= 100
    node.send(signal.SIGUSR2)
    until(lambda: "Server Shut Down." in read(), "the last line arrives")
    assert read().count("lines dropped") == 1
    assert node.ended() == TERMINATED


def test_paused_terminal_does_not_pause_the_node(processes: ProcessCluster) -> None:
    """Ctrl-S pauses only the output."""
    # Windows has no such module.
    from termios import TCOOFF, TCOON, tcflow

    here, there = os.openpty()
    node = processes.prepare("node0")
    log_to(node, os.ttyname(there))
    node.start()
    read = reader(here)
    until(lambda: "leads term" in read(), "it leads")
    # The same as Ctrl-S, which the terminal may notice later.
    tcflow(there, TCOOFF)
    node.send(signal.SIGHUP)
    assert node.ask("GET", "/healthz").status == 200
    assert "SIGHUP" not in read()
    tcflow(there, TCOON)
    until(lambda: "SIGHUP" in read(), "the line appears")

    tcflow(there, TCOOFF)
    is_served_and_stops(node)
    os.close(here)
    os.close(there)


def test_node_keeps_running_after_its_terminal_is_closed(
    processes: ProcessCluster,
) -> None:
    here, there = os.openpty()
    node = processes.prepare("node0")
    log_to(node, os.ttyname(there))
    node.start()
    os.close(there)
    os.close(here)
    until(node.leads, "it leads")
    is_served_and_stops(node)


def test_log_file_is_rotated_by_sighup_and_sigusr1(processes: ProcessCluster) -> None:
    """
    ``logrotate`` moves the log file and sends SIGHUP. On SIGUSR1, the node rotates the
    file itself.
    """
    node = processes.prepare("node0")
    file, old = node.directory / "file", node.directory / "old"
    _, *arguments = node.arguments()
    options = ["-n", "--pidfile=", f"--logfile={file}"]
    node.line = [command("twistd"), *options, "hraftd", *arguments]
    node.start()
    until(node.leads, "it leads")
    file.rename(old)
    node.send(signal.SIGHUP)
    until(file.exists, "there is a new one")
    node.send(signal.SIGUSR1)
    until((node.directory / "file.1").exists, "there is another one")
    node.stop()
    assert " created cluster " in old.read_text()
    assert file.read_text().endswith(" Server Shut Down.\n")
    assert node.log == ""


def test_audit_log_is_reopened_after_rotation(processes: ProcessCluster) -> None:
    """It also contains the last write before a shutdown."""
    node = processes.start("node0", options=["--audit-log", "audit"])
    file, old = node.directory / "audit", node.directory / "old"
    until(node.leads, "it leads")
    assert node.set(first="secret").status == 200
    until(lambda: "first" in file.read_text(), "the line is there")
    file.rename(old)
    node.send(signal.SIGHUP)
    until(file.exists, "there is a new one")
    assert node.set(second="secret").status == 200
    node.stop()
    lines = [json.loads(line) for path in (old, file) for line in path.open()]
    assert [(line["keys"], line["outcome"]) for line in lines] == [
        (["first"], "done"),
        (["second"], "done"),
    ]
    assert re.fullmatch(r"[\d-]{10}T[\d:]{8}\.\d{3}Z", lines[0]["time"])
    assert "secret" not in old.read_text() + file.read_text()


def test_failed_start_is_logged_at_any_log_level(processes: ProcessCluster) -> None:
    node = processes.start("node0", options=["--log-level", "critical"])
    second = processes.prepare("node1", options=node.options)
    second.http_port = node.http_port
    second.launch()
    assert "cannot listen" in ended_with_one_line(second)

"""SIGTERM: the end in order, in two seconds, with everything that was answered."""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from contextlib import ExitStack, closing, suppress
from threading import Thread
from typing import TYPE_CHECKING

import pytest

from tests.nodes import TERMINATED, Connection, leader_among
from tests.other_processes import ctrl_c, is_running
from tests.processes import command, until

from .faulty import own_processes, start_with

if TYPE_CHECKING:
    from tests.nodes import Answer, Node, Processes

posix = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has hardly any signals, and no daemons"
)

#: Seconds in which a node promises to stop.
STOP_SECONDS = 2.0


def test_alone_and_told_twice(processes: Processes) -> None:
    """
    A cluster of one has nobody else to remember: all is on its own disk when it stops.

    An impatient operator, who says it again meanwhile, does no harm. The write-ahead
    log is part of the database then.
    """
    node = processes.start("node0")
    until(node.leads, "it leads")
    assert node.set(foo="bar").status == 200
    node.terminate()
    until(lambda: "shutting down" in node.log, "it stops")
    with suppress(ProcessLookupError):
        node.terminate()
    assert node.ended() == TERMINATED
    assert [file.name for file in node.data_dir.iterdir()] == ["hraftd.sqlite3"]
    assert "Traceback" not in node.log
    node.start()
    node.learns("foo", "bar")

    # Ctrl-C is the same, but for the signal.
    ctrl_c(node.pid)
    assert node.ended() == (0 if sys.platform == "win32" else -signal.SIGINT)


@posix
def test_started_in_the_background(processes: Processes) -> None:
    """
    A shell lets what it starts in the background ignore Ctrl-C; then it is ignored, and
    SIGTERM still ends the node.
    """
    node = processes.prepare(
        "node0",
        popen={"preexec_fn": lambda: signal.signal(signal.SIGINT, signal.SIG_IGN)},
    )
    node.start()
    until(node.leads, "it leads")
    node.send(signal.SIGINT)
    assert node.set(foo="bar").status == 200
    node.terminate()
    assert node.ended() == TERMINATED


def test_without_a_quorum(processes: Processes) -> None:
    """
    What cannot be committed holds up the end by no more than it may, and whoever
    waits for it hears that its outcome is unknown.
    """
    nodes = processes.cluster(2)
    leader = leader_among(nodes)
    [other] = [node for node in nodes if node is not leader]
    other.kill()
    answers: list[Answer | OSError] = []
    index = leader.status()["last_log_index"]

    def wait_for_it() -> None:
        try:
            answers.append(leader.set(foo="bar"))
        except OSError as error:
            answers.append(error)

    writer = Thread(target=wait_for_it)
    writer.start()
    until(lambda: leader.status()["last_log_index"] > index or answers, "it is there")
    began = time.monotonic()
    leader.terminate()
    assert leader.ended() == TERMINATED
    assert time.monotonic() - began < STOP_SECONDS
    writer.join()
    [answer] = answers
    assert not isinstance(answer, OSError), answer
    assert answer.status in (503, 504)
    assert answer.status == 503 or answer.content["outcome"] == "unknown"


def test_clients_that_do_not_care(processes: Processes) -> None:
    """Idle connections, and those that never read, do not hold up the end."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    value = "x" * 1_000_000
    assert node.set(big=value).status == 200
    idle = Connection(node.http_port)
    assert idle.ask("GET", "/status").status == 200
    with closing(socket.create_connection(("127.0.0.1", node.http_port))) as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.sendall(b"GET /key/big HTTP/1.1\r\nHost: x\r\n\r\n" * 20)
        began = time.monotonic()
        node.terminate()
        assert node.ended() == TERMINATED
        assert time.monotonic() - began < STOP_SECONDS
    idle.close()


def stops_in_time(node: Node) -> None:
    """Check that a node that is told to stop does so as soon as it promises."""
    began = time.monotonic()
    node.terminate()
    assert node.ended() == TERMINATED
    assert time.monotonic() - began < STOP_SECONDS


def test_dns_server_that_does_not_answer(processes: Processes) -> None:
    """A look-up cannot be cancelled, and a stop does not wait for it."""
    node = processes.prepare("node0", join=["db0.example:1", "db1.example:1"])
    start_with(
        node,
        "import socket, time\n"
        "socket.getaddrinfo = lambda *_, **__: print('looking') or time.sleep(60)",
    )
    node.start()
    until(lambda: "looking" in node.log, "it looks a name up")
    stops_in_time(node)


def test_disk_that_hangs(processes: Processes) -> None:
    """A save that never ends does not hold up the end. What was answered is there."""
    node = processes.prepare("node0")
    start_with(
        node,
        "import os, time\n"
        "from hraftd.storage.database_file import DatabaseFile\n"
        "write = DatabaseFile.execute\n"
        "DatabaseFile.execute = lambda *args: (\n"
        "    time.sleep(60) if os.path.exists('stuck') else write(*args))",
    )
    node.start()
    until(node.leads, "it leads")
    assert node.set(before="1").status == 200
    (node.directory / "stuck").touch()
    answers: list[int] = []

    def wait_for_it() -> None:
        """Make a write, which nobody can commit."""
        with suppress(OSError):
            answers.append(node.set(after="2").status)

    writer = Thread(target=wait_for_it)
    writer.start()
    until(
        lambda: node.status()["last_log_index"] > node.status()["commit_index"],
        "the write waits for the disk",
    )
    stops_in_time(node)
    writer.join()
    assert answers[0] in (503, 504), "the outcome is unknown"
    assert "shutdown has not finished" in node.log
    node.line = ()
    node.start()
    until(lambda: node.get("before") == "1", "it was on the disk")


@posix
def test_followers_that_hang(processes: Processes) -> None:
    """A leader that can hand over to nobody gives up in time."""
    nodes = processes.cluster(3)
    leader = leader_among(nodes)
    with ExitStack() as stack:
        for node in nodes:
            if node is not leader:
                stack.enter_context(node.standing_still())
        stops_in_time(leader)


@posix
def test_pid_file_of_a_killed_node(processes: Processes) -> None:
    """
    ``twistd`` starts again although its pid file names a process that runs: here this
    very test, and in a container the new node itself, which is process 1 as before.
    """
    node = processes.prepare("node0")
    _, *arguments = node.arguments()
    node.line = [command("twistd"), "-n", "hraftd", *arguments]
    pid_file = node.directory / "twistd.pid"
    node.directory.mkdir()
    pid_file.write_text(str(os.getpid()))
    node.start()
    assert pid_file.read_text() == str(node.pid)
    assert "removed the stale pid file" in node.log

    second = processes.prepare("node1", folder="node0")
    _, *arguments = second.arguments()
    second.line = [command("twistd"), "-n", "hraftd", *arguments]
    second.launch()
    assert second.ended() == 1, "the pid file of a node that runs is not stale"
    assert "Another twistd server is running" in node.log
    node.kill()

    node.line = [*own_processes(), *node.line]
    for _ in range(2):
        node.start()
        assert pid_file.read_text() == "1"
        node.kill()


@posix
def test_daemon(processes: Processes) -> None:
    """
    ``twistd`` without ``-n`` forks: the database is opened behind that, and works.

    It stops by the process id that it has left.
    """
    node = processes.prepare("node0")
    pid_file = node.directory / "pid"
    log_file = node.directory / "daemon.log"
    node.line = [
        command("twistd"),
        *(f"--pidfile={pid_file}", f"--logfile={log_file}", "hraftd"),
        *("--id", "node0", "--haddr", node.http, "--raddr", node.raft),
        str(node.data_dir),
    ]
    node.launch()
    # The first process ends when its child has started.
    assert node.ended() == 0, node.log
    pid = int(pid_file.read_text())
    try:
        until(lambda: node.status().get("role") == "leader", "the daemon leads itself")
        assert node.set(foo="bar").status == 200

        node.launch()
        assert node.ended() == 1, "twistd sees its pid file"
        second = processes.prepare("second", folder="second")
        second.line = [
            command("twistd"),
            *("--pidfile=second.pid", "--logfile=second.log", "hraftd"),
            *("--id", "node0", "--haddr", second.http, "--raddr", second.raft),
            str(node.data_dir),
        ]
        second.launch()
        assert second.ended() == 1, "the daemon's directory is in use"
        log = second.directory / "second.log"
        until(lambda: "in use by another process" in log.read_text(), "it says why")
        assert not (second.directory / "second.pid").exists()
        assert node.get("foo") == "bar"
    finally:
        os.kill(pid, signal.SIGTERM)
    until(lambda: not pid_file.exists(), "the daemon stops")
    log = log_file.read_text()
    assert "Traceback" not in log

    node.line = ()
    until(lambda: not is_running(pid), "its process has ended")
    node.start()
    node.learns("foo", "bar")


@posix
def test_daemon_that_cannot_start(processes: Processes, trio: list[Node]) -> None:
    """Whoever started the daemon hears that it failed, and no pid file is left."""
    node = processes.prepare("node0")
    node.line = [
        command("twistd"),
        *("--pidfile=pid", "--logfile=daemon.log", "hraftd"),
        *("--id", "node0", "--haddr", trio[0].http, "--raddr", node.raft),
        str(node.data_dir),
    ]
    node.launch()
    assert node.ended() == 1
    assert "cannot listen" in node.log
    # Twisted's daemon tells who started it before it puts its things in order.
    until(lambda: not (node.directory / "pid").exists(), "no pid file is left")
    log = node.directory / "daemon.log"
    address = f"127.0.0.1:{trio[0].http_port}"
    until(lambda: address in log.read_text(), "the log says why")
    assert "Traceback" not in log.read_text()

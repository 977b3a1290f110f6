"""
SIGTERM: a clean shutdown that keeps all acknowledged writes.

The obstacles in these tests outlast every deadline, so a node that exits has not waited
for them. ``tests/cli/test_stop_timeout.py`` checks the five seconds on a virtual clock.
"""

import os
import signal
import socket
import sys
from contextlib import ExitStack, closing, suppress
from threading import Thread
from typing import TYPE_CHECKING

import pytest

from tests.integration.lifecycle import PATIENT
from tests.tools.nodes import TERMINATED, Connection, leader_among
from tests.tools.other_processes import ctrl_c, is_running
from tests.tools.processes import command, until

from .faulty import own_processes, start_with

if TYPE_CHECKING:
    from tests.tools.nodes import Answer, NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

posix = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has hardly any signals, and no daemons"
)


def test_single_node_keeps_its_data_after_a_second_termination_signal(
    processes: ProcessCluster,
) -> None:
    """
    A cluster of one has no other copy, so everything must be on its disk.

    A second signal from an impatient operator does no harm. Afterwards, the write-ahead
    log has been merged into the database.
    """
    node = processes.start("node0")
    until(node.leads, "it leads")
    assert node.set(foo="bar").status == 200
    node.terminate()
    until(lambda: "shutting down" in node.log, "it stops")
    with suppress(ProcessLookupError):
        node.terminate()
    assert node.ended() == TERMINATED
    assert node.database_files() == ["hraftd.sqlite3"]
    assert "Traceback" not in node.log
    node.start()
    node.learns("foo", "bar")

    # Ctrl-C has the same effect, apart from the signal.
    ctrl_c(node.pid)
    assert node.ended() == (0 if sys.platform == "win32" else -signal.SIGINT)


@posix
def test_background_node_ignores_ctrl_c_but_stops_on_sigterm(
    processes: ProcessCluster,
) -> None:
    """A shell starts background jobs with Ctrl-C ignored; the node respects that."""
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


def test_write_without_a_quorum_does_not_delay_shutdown(
    processes: ProcessCluster,
) -> None:
    """The waiting client is told that the outcome is unknown."""
    nodes = processes.cluster(2, prefix=PATIENT)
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
    leader.stop()
    writer.join()
    [answer] = answers
    assert not isinstance(answer, OSError), answer
    assert answer.status in (503, 504)
    assert answer.status == 503 or answer.content["outcome"] == "unknown"


def test_idle_and_non_reading_clients_do_not_delay_shutdown(
    processes: ProcessCluster,
) -> None:
    node = processes.start("node0", prefix=PATIENT)
    until(node.leads, "it leads")
    value = "x" * 1_000_000
    assert node.set(big=value).status == 200
    idle = Connection(node.http_port)
    assert idle.ask("GET", "/status").status == 200
    with closing(socket.create_connection(("127.0.0.1", node.http_port))) as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.sendall(b"GET /key/big HTTP/1.1\r\nHost: x\r\n\r\n" * 20)
        # Once the first byte has arrived, the node is writing more than fits.
        assert deaf.recv(1)
        assert idle.ask("GET", "/status").status == 200
        node.stop()
    idle.close()


def test_hanging_dns_lookup_does_not_delay_shutdown(processes: ProcessCluster) -> None:
    """A lookup cannot be cancelled, so the node must not wait for it."""
    node = processes.prepare("node0", join=["db0.example:1", "db1.example:1"])
    start_with(
        node,
        "import socket, time\n"
        "socket.getaddrinfo = lambda *_, **__: print('looking') or time.sleep(3600)",
    )
    node.start()
    until(lambda: "looking" in node.log, "it looks a name up")
    node.stop()


def test_hung_disk_does_not_delay_shutdown(processes: ProcessCluster) -> None:
    """Acknowledged writes are still there afterwards."""
    node = processes.prepare("node0")
    start_with(
        node,
        "import os, time\n"
        "from hraftd.storage.database_file import DatabaseFile\n"
        "write = DatabaseFile.execute\n"
        "DatabaseFile.execute = lambda *args: (\n"
        "    time.sleep(3600) if os.path.exists('stuck') else write(*args))",
    )
    node.start()
    until(node.leads, "it leads")
    assert node.set(before="1").status == 200
    (node.directory / "stuck").touch()
    answers: list[int] = []

    def wait_for_it() -> None:
        """Send a write that cannot be committed."""
        with suppress(OSError):
            answers.append(node.set(after="2").status)

    writer = Thread(target=wait_for_it)
    writer.start()
    until(
        lambda: node.status()["last_log_index"] > node.status()["commit_index"],
        "the write waits for the disk",
    )
    node.stop()
    writer.join()
    assert answers[0] in (503, 504), "the outcome is unknown"
    assert "shutdown has not finished" in node.log
    node.line = ()
    node.start()
    until(lambda: node.get("before") == "1", "it was on the disk")


@posix
def test_leader_stops_when_no_follower_can_take_over(processes: ProcessCluster) -> None:
    nodes = processes.cluster(3, prefix=PATIENT)
    leader = leader_among(nodes)
    with ExitStack() as stack:
        for node in nodes:
            if node is not leader:
                stack.enter_context(node.suspended())
        leader.stop()


@posix
def test_stale_pid_file_does_not_prevent_a_restart(processes: ProcessCluster) -> None:
    """
    ``twistd`` starts even though its pid file names a running process. Here that is the
    test itself; in a container it is the new node, which is process 1 again.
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
    assert second.ended() == 1, "a running node's pid file is not stale"
    assert "Another twistd server is running" in node.log
    node.kill()

    node.line = [*own_processes(), *node.line]
    for _ in range(2):
        node.start()
        assert pid_file.read_text() == "1"
        node.kill()


@posix
def test_node_runs_as_a_daemon_and_stops_by_its_pid_file(
    processes: ProcessCluster,
) -> None:
    """``twistd`` without ``-n`` forks, and the database is opened after the fork."""
    node = processes.prepare("node0")
    pid_file = node.directory / "pid"
    log_file = node.directory / "daemon.log"
    node.line = [
        command("twistd"),
        *(f"--pidfile={pid_file}", f"--logfile={log_file}", "hraftd"),
        *("--id", "node0", "--haddr", node.http, "--raddr", node.raft),
        str(node.data_dir),
    ]
    advised = node.line
    node.line = [word.replace(str(log_file), "-") for word in advised]
    node.launch()
    assert node.ended() == 1
    assert "specify a file with --logfile, or run in the foreground" in node.log
    node.line.insert(1, "--nodaemon")
    until(node.start().leads, "it leads in the foreground")
    until(lambda: "leads term" in node.log, "it logs to standard output")
    node.stop()

    node.line = advised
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
def test_failed_daemon_start_is_reported_and_leaves_no_pid_file(
    processes: ProcessCluster, trio: list[NodeProcess]
) -> None:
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
    # Twisted's daemon reports the failure to its parent before it cleans up.
    until(lambda: not (node.directory / "pid").exists(), "no pid file is left")
    log = node.directory / "daemon.log"
    address = f"127.0.0.1:{trio[0].http_port}"
    until(lambda: address in log.read_text(), "the log says why")
    assert "Traceback" not in log.read_text()

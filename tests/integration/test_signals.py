"""Signals that operators, terminals and supervisors send to real nodes."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from hraftd.node.signals import STOPPING
from tests.cli.real import free_base
from tests.tools.nodes import TERMINATED
from tests.tools.other_processes import is_running
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, Program, command, environment, until

from .faulty import children_of, own_processes, start_with

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        sys.platform == "win32", reason="Windows has hardly any signals"
    ),
]


def test_non_terminating_signals_leave_the_node_running(
    processes: ProcessCluster,
) -> None:
    """The term is unchanged, so the node has not even restarted."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    term = node.status()["term"]
    for name in ("HUP", "USR1", "TTOU", "PIPE", "WINCH", "CONT"):
        node.send(getattr(signal, f"SIG{name}"))
        assert node.set(after=name).status == 200
    assert node.status()["term"] == term


def test_node_resumes_after_ctrl_z(processes: ProcessCluster) -> None:
    # The signal has no effect in the process group of a session leader.
    node = processes.start("node0", popen={"process_group": 0})
    until(node.leads, "it leads")
    node.send(signal.SIGTSTP)
    pid, options = node.pid, os.WUNTRACED | os.WNOHANG
    until(lambda: os.WIFSTOPPED(os.waitpid(pid, options)[1]), "it is suspended")
    node.send(signal.SIGCONT)
    until(node.leads, "it leads again")
    assert node.set(foo="bar").status == 200


def test_hraftd_etcd_stops_on_sigint_as_a_background_job(tmp_path: Path) -> None:
    urls = [
        f"--listen-{it}-urls=http://localhost:{free_port()}"
        for it in ("client", "peer")
    ]
    ignoring = ["sh", "-c", 'trap "" INT; exec "$@"', "sh"]
    program = Program(tmp_path, line=[*ignoring, command("hraftd-etcd"), *urls])
    with program.running():
        until(lambda: "ready to serve" in program.log, "it is ready")
        program.send(signal.SIGINT)
        program.ended()
    assert not (tmp_path / "default.etcd/hraftd.sqlite3-wal").exists()


@pytest.mark.parametrize("name", [name for name in STOPPING if hasattr(signal, name)])
def test_terminating_signals_cause_a_clean_shutdown(
    processes: ProcessCluster, name: str
) -> None:
    """The write-ahead log is merged, which happens only in a clean shutdown."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    assert node.set(foo="bar").status == 200
    node.send(getattr(signal, name))
    assert node.ended() == TERMINATED
    assert f"stopping on {name}" in node.log
    assert node.database_files() == ["hraftd.sqlite3"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("is_in_container", [False, True])
def test_signal_during_startup_exits_without_a_traceback(
    processes: ProcessCluster, number: signal.Signals, is_in_container: bool
) -> None:
    """
    A node that is still reading its data exits at once, even as process 1, which
    ignores signals by default.
    """
    node = processes.prepare("node0")
    start_with(
        node,
        "import time\n"
        "from hraftd.storage.database import Database\n"
        "Database.open = lambda self, **_: print('opening') or time.sleep(60)",
    )
    if is_in_container:
        assert node.line is not None
        node.line = [*own_processes(), *node.line]
    node.launch()
    until(lambda: "opening" in node.log, "it starts")
    if is_in_container:
        [child] = children_of(node.pid)
        os.kill(child, number)
        assert node.ended() == 128 + number
    else:
        node.send(number)
        assert node.ended() == -number
    assert "Traceback" not in node.log


def test_node_shuts_down_cleanly_when_running_as_pid_1(
    processes: ProcessCluster,
) -> None:
    """``docker stop`` depends on this."""
    node = processes.prepare("node0")
    node.line = [*own_processes(), *node.arguments()]
    node.start()
    until(node.leads, "it leads")
    [child] = children_of(node.pid)
    os.kill(child, signal.SIGTERM)
    # Only SIGKILL from outside can make process 1 die from a signal.
    assert node.ended() == 0
    assert node.database_files() == ["hraftd.sqlite3"]


@pytest.mark.parametrize("is_paused", [False, True])
def test_closing_the_terminal_stops_a_dev_cluster(
    tmp_path: Path, is_paused: bool
) -> None:
    """All nodes of ``hraftd dev`` exit, even if it was paused."""
    import fcntl
    import termios

    here, there = os.openpty()
    dev = subprocess.Popen(
        [command("hraftd"), "dev", "--port", str(free_base()), "--nodes", "2"],
        cwd=tmp_path,
        env=environment({}),
        stdin=there,
        stdout=there,
        stderr=there,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
    )
    os.close(there)
    text = ""
    while "Ctrl-C stops it" not in text:
        text += os.read(here, 4096).decode()
    pids = [int(pid) for pid in re.findall(r"process (\d+)", text)]
    assert len(pids) == 2
    if is_paused:
        os.write(here, b"\x13")
    os.close(here)
    try:
        dev.wait(DEADLINE)
        until(lambda: not any(map(is_running, pids)), "no node is left")
    finally:
        for pid in (dev.pid, *pids):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

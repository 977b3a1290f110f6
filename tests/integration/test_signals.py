"""Signals that operators, terminals and supervisors send to real nodes."""

from __future__ import annotations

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
from tests.nodes import TERMINATED
from tests.other_processes import is_running
from tests.processes import DEADLINE, command, environment, until

from .faulty import children_of, own_processes, start_with
from .test_stopping import STOP_SECONDS

if TYPE_CHECKING:
    from pathlib import Path

    from tests.nodes import Processes

pytestmark = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has hardly any signals"
)


def test_those_that_stop_nothing(processes: Processes) -> None:
    """The node goes on in the same term: it has not even restarted."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    term = node.status()["term"]
    for name in ("HUP", "USR1", "TTOU", "PIPE", "WINCH", "CONT"):
        node.send(getattr(signal, f"SIG{name}"))
        assert node.set(after=name).status == 200
    assert node.status()["term"] == term


def test_ctrl_z(processes: Processes) -> None:
    """A node can be suspended, and goes on afterwards."""
    # The signal has no effect in the group of a session's first process.
    node = processes.start("node0", popen={"process_group": 0})
    until(node.leads, "it leads")
    node.send(signal.SIGTSTP)
    pid, options = node.pid, os.WUNTRACED | os.WNOHANG
    until(lambda: os.WIFSTOPPED(os.waitpid(pid, options)[1]), "it is suspended")
    node.send(signal.SIGCONT)
    until(node.leads, "it leads again")
    assert node.set(foo="bar").status == 200


@pytest.mark.parametrize("name", [name for name in STOPPING if hasattr(signal, name)])
def test_those_that_stop_in_order(processes: Processes, name: str) -> None:
    """All of them merge the write-ahead log, which only an orderly stop does."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    assert node.set(foo="bar").status == 200
    node.send(getattr(signal, name))
    assert node.ended() == TERMINATED
    assert f"stopping on {name}" in node.log
    assert [file.name for file in node.data_dir.iterdir()] == ["hraftd.sqlite3"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("is_in_container", [False, True])
def test_stopped_while_it_starts(
    processes: Processes, number: signal.Signals, is_in_container: bool
) -> None:
    """
    A node that still reads its data ends at once, without a traceback; also if it is
    process 1, which ignores signals by default.
    """
    node = processes.prepare("node0")
    start_with(
        node,
        "import time\n"
        "from hraftd.storage.database import Database\n"
        "Database.open = lambda self: print('opening') or time.sleep(60)",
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


def test_process_1(processes: Processes) -> None:
    """``docker stop`` works: the first process of a container stops in order too."""
    node = processes.prepare("node0")
    node.line = [*own_processes(), *node.arguments()]
    node.start()
    until(node.leads, "it leads")
    [child] = children_of(node.pid)
    os.kill(child, signal.SIGTERM)
    # Nothing but SIGKILL from outside can end it by a signal.
    assert node.ended(STOP_SECONDS) == 0
    assert [file.name for file in node.data_dir.iterdir()] == ["hraftd.sqlite3"]


@pytest.mark.parametrize("is_paused", [False, True])
def test_closed_terminal_of_a_cluster(tmp_path: Path, is_paused: bool) -> None:
    """With the terminal of ``hraftd dev``, all its nodes end, also if it was paused."""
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

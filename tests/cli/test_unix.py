"""Commands in a script that is interrupted, as PID 1, and without ``/proc``."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import CONDITION_FAILED
from tests.client.conftest import address, processes
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, environment, until

from . import real

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Start = Callable[..., subprocess.Popen[bytes]]

__all__ = ["address", "processes"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"),
]

HIDE_PROC = "mount -t tmpfs tmpfs /proc"

#: A program that runs a command in a new session on the given terminal.
LOGIN = (
    "import os, sys; os.login_tty(os.open(sys.argv[1], os.O_RDWR)); "
    "os.execvp(sys.argv[2], sys.argv[2:])"
)


def unshare(*options: str) -> list[str]:
    """Return a prefix that runs a command in new namespaces, or skip the test."""
    line = ["unshare", "--map-root-user", "--mount", *options]
    if (
        not shutil.which("unshare")
        or real.run_line([*line, *HIDE_PROC.split()]).returncode
    ):
        pytest.skip("cannot create namespaces")
    return line


def as_init(before: str) -> list[str]:
    """Return a prefix that runs a command as PID 1, after a line of shell code."""
    container = unshare("--pid", "--fork", "--kill-child")
    return [*container, "sh", "-ec", f'{before}\nexec "$@"', "sh"]


def children(pid: int) -> list[int]:
    """Return the children of a process's main thread, including zombies."""
    text = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    return [int(child) for child in text.split()]


@pytest.fixture
def start() -> Iterator[Start]:
    started: list[subprocess.Popen[bytes]] = []

    def start(*line: str) -> subprocess.Popen[bytes]:
        started.append(
            subprocess.Popen(line, cwd=ROOT, env=environment({}), stdin=subprocess.PIPE)
        )
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.parametrize(
    ("command", "has_proc"),
    [("lock", True), ("run --allow-empty --env", True), ("lock", False)],
)
def test_ctrl_c_stops_the_calling_script(
    start: Start, address: str, tmp_path: Path, command: str, has_proc: bool
) -> None:
    started, after = tmp_path / "started", tmp_path / "after"
    code = f"import time; open({str(started)!r}, 'w').close(); time.sleep(600)"
    name = f"{tmp_path.name}/"
    line = real.command(*command.split(), name, "--endpoint", address, "--")
    script = f"{shlex.join([*line, sys.executable, '-c', code])}\ntouch {after}"
    shell = ["bash", "-c", script]
    if not has_proc:
        shell = [*unshare(), "bash", "-c", f"{HIDE_PROC}\n{script}"]
    keyboard, device = os.openpty()
    try:
        bash = start(sys.executable, "-c", LOGIN, os.ttyname(device), *shell)
        until(started.exists, "the program runs")
        os.write(keyboard, b"\x03")
        bash.wait(DEADLINE)
    finally:
        os.close(keyboard)
        os.close(device)
    assert not after.exists()
    # No lock is left behind.
    assert real.run("get", name, "--endpoint", address).returncode == CONDITION_FAILED


#: The thread that waits for signals does not run until the main thread waits for it.
STARVED_THREAD = """
import os, signal, sys
from types import SimpleNamespace
from hraftd.cli.programs.signals import Signals

sys.setswitchinterval(600)
signals = Signals(SimpleNamespace(callFromThread=lambda *_: None))
signals.install()
signals.flush()
assert not signals.was_interrupted
os.kill(os.getpid(), signal.SIGINT)
signals.flush()
assert signals.was_interrupted
"""


def test_ctrl_c_is_recorded_although_its_thread_is_starved() -> None:
    ran = real.run_line([sys.executable, "-c", STARVED_THREAD])
    assert (ran.returncode, ran.stderr) == (0, "")


def test_status_130_without_ctrl_c_is_passed_on(address: str) -> None:
    line = "lock", "130", "--endpoint", address, "--", "sh", "-c", "exit 130"
    assert real.run(*line).returncode == 130


def test_pid_1_exits_with_130_after_ctrl_c(address: str) -> None:
    line = real.command("lock", "init", "--endpoint", address, "--", "sh", "-c")
    ran = real.run_line([*as_init(""), *line, "kill -INT 1; exec sleep 600"])
    assert (ran.returncode, ran.stderr) == (130, "")


@pytest.mark.parametrize(
    "command",
    [
        "watch a/",
        "watch a/ -- true",
        "lock reaper -- sleep 600",
        "run --env a/ -- sleep 600",
        "node",
    ],
)
def test_pid_1_reaps_orphans(
    start: Start, address: str, tmp_path: Path, command: str
) -> None:
    arguments = ["--endpoint", address, *command.split()]
    if command == "node":
        arguments = ["--id", "a", "--haddr", f"localhost:{free_port()}"]
        arguments += ["--raddr", f"localhost:{free_port()}", str(tmp_path / "data")]
    # Two children that hraftd has not started. Each exits when it has read a line.
    ready = tmp_path / "ready"
    before = f"exec 3<&0; read a <&3 & read b <&3 & touch {ready}"
    container = start(*as_init(before), *real.command(*arguments))
    until(ready.exists, "the container runs")
    [init] = children(container.pid)
    orphans = set(children(init)[:2])
    assert container.stdin is not None
    # The first exits while hraftd is starting, and the second once it is running.
    for remaining in (1, 0):
        os.write(container.stdin.fileno(), b"\n")
        until(
            lambda count=remaining: len(orphans & {*children(init)}) == count,
            "the orphan is reaped",
        )
    assert container.poll() is None


@pytest.mark.parametrize("init", [[], ["timeout", "600"]], ids=["hraftd", "no reaper"])
def test_lock_stops_leftovers_without_proc(address: str, init: list[str]) -> None:
    line = real.command("lock", f"proc{len(init)}", "--endpoint", address, "--", "sh")
    ran = real.run_line([*as_init(HIDE_PROC), *init, *line, "-c", "sleep 600 & exit 7"])
    assert ran.returncode == 7
    assert (
        ran.stderr == "hraftd lock: stopping processes that the command left running\n"
    )


def test_lock_stops_a_daemon_if_proc_belongs_to_another_namespace(
    address: str, tmp_path: Path
) -> None:
    started = tmp_path / "started"
    os.mkfifo(started)
    script = f"setsid sh -c 'echo >{started}; exec sleep 600' & read x <{started}"
    line = real.command("lock", "foreign", "--endpoint", address, "--", "sh", "-c")
    ran = real.run_line([*as_init(""), "timeout", "600", *line, script])
    assert ran.returncode == 0
    assert "stopping processes that the command left running (PID" in ran.stderr


def test_command_can_prompt_on_the_terminal_without_proc(
    start: Start, address: str
) -> None:
    line = real.command("lock", "prompt", "--endpoint", address, "--", "sh", "-c")
    prompt = shlex.join([*line, 'read x </dev/tty; exit "$x"'])
    shell = [*unshare(), "sh", "-c", f"{HIDE_PROC}\n{prompt} </dev/null"]
    keyboard, device = os.openpty()
    try:
        session = start(sys.executable, "-c", LOGIN, os.ttyname(device), *shell)
        os.write(keyboard, b"7\n")
        assert session.wait(DEADLINE) == 7
    finally:
        os.close(keyboard)
        os.close(device)


def test_secure_node_works_without_proc(start: Start, tmp_path: Path) -> None:
    secure, http = str(tmp_path / "secure"), f"localhost:{free_port()}"
    assert real.run("secure", secure).returncode == 0
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    line = real.command("--id", "a", "--secure", secure, "--haddr", http)
    line += ["--raddr", f"localhost:{free_port()}", str(tmp_path / "data")]
    node = start(*as_init(f"{HIDE_PROC}; export TMPDIR={temporary}"), *line)

    def accepts_a_write() -> bool:
        assert node.poll() is None
        ran = real.run("set", "a", "b", "--endpoint", http, "--secure", secure)
        return ran.returncode == 0

    until(accepts_a_write, "the node accepts a write")
    assert not list(temporary.iterdir())

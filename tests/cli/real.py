"""Run this checkout's commands as real processes."""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from hraftd.lab.plan import Plan, is_free
from tests.tools.other_processes import ctrl_c
from tests.tools.ports import free_port, reserved_ports
from tests.tools.processes import DEADLINE, ROOT, Program, environment, until

if TYPE_CHECKING:
    from collections.abc import Sequence


def command(*arguments: str) -> list[str]:
    if arguments[:1] == ("user",) and "--endpoint" not in arguments:
        # Whatever listens at the default address is none of the test's business.
        arguments += "--endpoint", f"127.0.0.1:{free_port()}"
    return [sys.executable, "-m", "hraftd", *arguments]


def run_line(line: Sequence[str], **more: Any) -> subprocess.CompletedProcess[str]:
    options = {"cwd": ROOT, "env": environment({}), "timeout": DEADLINE, **more}
    return subprocess.run(line, capture_output=True, text=True, check=False, **options)


def run(*arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
    return run_line(command(*arguments), input=given)


def free_base() -> int:
    """Return a base port such that all of a cluster's ports are free."""
    while True:
        # Stay below the ports of single nodes (tests/tools/ports.py), which other
        # processes may be starting right now. The Raft ports are 1000 higher. All of
        # them stay below the ports in the manual, which terminal.py replaces in any
        # output.
        ports = reserved_ports(range(2_000, 9_900, 10))
        plan = Plan(3, random.SystemRandom().choice(ports))
        if all(
            is_free(place.http_port) and is_free(place.raft_port)
            for place in plan.node_plans()
        ):
            return plan.port


class Process(Program):
    """A long-running command, as if started in its own terminal."""

    def __init__(self, *arguments: str) -> None:
        self._folder = TemporaryDirectory()
        super().__init__(
            Path(self._folder.name),
            line=command(*arguments),
            popen={"cwd": ROOT, "start_new_session": True},
        )
        self.launch()

    @property
    def text(self) -> str:
        """The command's output so far."""
        return self.log.removesuffix("\n")

    @property
    def lines(self) -> list[str]:
        return self.text.splitlines()

    def says(self, text: str) -> None:
        until(
            lambda: text in self.text or not self.is_running, f"{text!r} in {self.text}"
        )
        assert text in self.text, self.text

    def ctrl_c(self) -> None:
        """Send Ctrl-C to the whole process group, as a terminal does."""
        if sys.platform == "win32":
            ctrl_c(self.pid)
        else:
            os.killpg(self.pid, signal.SIGINT)

    def end(self) -> None:
        self.kill()
        self._folder.cleanup()

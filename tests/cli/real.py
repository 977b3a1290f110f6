"""Commands as processes, of this checkout."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from hraftd.lab.plan import Plan, is_free
from tests.other_processes import ctrl_c
from tests.ports import own_share
from tests.processes import DEADLINE, ROOT, Program, environment, until

if TYPE_CHECKING:
    from collections.abc import Sequence


def command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "hraftd", *arguments]


def run_line(line: Sequence[str], **more: Any) -> subprocess.CompletedProcess[str]:
    options = {"cwd": ROOT, "env": environment({}), "timeout": DEADLINE, **more}
    return subprocess.run(line, capture_output=True, text=True, check=False, **options)


def run(*arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
    return run_line(command(*arguments), input=given)


def free_base() -> int:
    """Return a port from which on a cluster finds all that it needs."""
    while True:
        # Below those of single nodes (tests/ports.py), which other processes
        # may be starting at this moment. The Raft ports are a thousand higher.
        # All stay below the manual's ports, which terminal.py replaces in any output.
        ports = own_share(range(2_000, 9_900, 10))
        plan = Plan(3, random.SystemRandom().choice(ports))
        if all(
            is_free(place.http_port) and is_free(place.raft_port)
            for place in plan.places()
        ):
            return plan.port


class Process(Program):
    """A command that goes on, as in a terminal of its own."""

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
        """What it has written so far."""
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
        """Do what a terminal does then: it tells all of the group."""
        if sys.platform == "win32":
            ctrl_c(self.pid)
        else:
            os.killpg(self.pid, signal.SIGINT)

    def end(self) -> None:
        self.kill()
        self._folder.cleanup()

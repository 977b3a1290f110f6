"""
Running programs in separate processes, and waiting for their effects.

All of them run the source in this checkout, whatever is installed. Nodes are in
:mod:`tests.tools.nodes`.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import define, field

from tests.tools.other_processes import OWN_CONSOLE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

ROOT = Path(__file__).parents[2]

#: Seconds to wait for a condition before the test fails. This is far longer than
#: anything takes, so that a busy machine causes no failures.
DEADLINE = 60.0

#: Seconds between two polls of a condition, at first and at most. A poll of a node's
#: status takes about two milliseconds of processor time, so long waits slow down.
PAUSE = 0.02
_LONGEST_PAUSE = 0.1


def until(
    condition: Callable[[], Any], what: str = "it", seconds: float = DEADLINE
) -> Any:
    """Wait for a condition, and return its true value."""
    began = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - began
        assert waited < seconds, f"timed out waiting for: {what}"
        time.sleep(min(max(PAUSE, waited / 20), _LONGEST_PAUSE))
    return value


def command(name: str) -> str:
    """Return the path of a command that is installed beside this Python."""
    found = shutil.which(name, path=str(Path(sys.executable).parent))
    assert found is not None, (
        f"there is no {name} beside {sys.executable}: pip install '.[test]'"
    )
    return found


def environment(more: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of a program that runs this checkout."""
    ours = {
        name: value
        for name, value in os.environ.items()
        # A node refuses settings that it does not know, such as those of these tests.
        # Nor may it notify the service manager that runs the tests.
        if not name.startswith(("HRAFTD_", "NOTIFY_SOCKET"))
    }
    return {**ours, "PYTHONPATH": str(ROOT), **more}


@define(eq=False)
class Program:
    """A program, and its process while it runs."""

    #: Its working directory, which also holds its log.
    directory: Path
    line: Sequence[str] = field(default=(), kw_only=True)
    environment: Mapping[str, str] = field(factory=dict, kw_only=True)
    #: More arguments for :class:`subprocess.Popen`.
    popen: Mapping[str, Any] = field(factory=dict, kw_only=True)
    process: subprocess.Popen[bytes] | None = field(default=None, init=False)

    @property
    def log_file(self) -> Path:
        """The file with the output of all its runs."""
        return self.directory / "log"

    @property
    def log(self) -> str:
        """Its output so far."""
        with suppress(FileNotFoundError):
            return self.log_file.read_text("utf-8", "replace")
        return ""

    def arguments(self) -> list[str]:
        return list(self.line)

    def launch(self) -> None:
        """Start a process, without waiting for it."""
        assert not self.is_running, f"{self.arguments()} is already running"
        self.directory.mkdir(parents=True, exist_ok=True)
        options = {"cwd": self.directory, **OWN_CONSOLE, **self.popen}
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                self.arguments(),
                env=environment(self.environment),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                **options,
            )

    @property
    def is_running(self) -> bool:
        """Whether there is a process, and it has not ended."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def send(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def ended(self, seconds: float = DEADLINE) -> int:
        """Wait for the process to exit; return its status, or minus the signal."""
        assert self.process is not None
        return self.process.wait(seconds)

    def kill(self) -> None:
        """Kill the process without warning, as a machine failure would."""
        if self.process is not None:
            self.process.kill()
            self.ended()

    @contextmanager
    def running(self) -> Iterator[Program]:
        """Run the program during the context, and then print its output."""
        self.launch()
        try:
            yield self
        finally:
            self.send(signal.SIGTERM)
            self.ended()
            print(f"--- {self.line[0]}\n{self.log}")

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Suspend the process during the context, without its knowledge."""
        self.send(signal.SIGSTOP)
        try:
            yield
        finally:
            self.send(signal.SIGCONT)

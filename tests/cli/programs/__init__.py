"""``hraftd lock``, ``hraftd run``, and ``hraftd watch`` with a command."""

import sys
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import frozen

from tests.tools.other_processes import is_running, kill
from tests.tools.processes import until

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs a subreaper")


def python(code: str) -> list[str]:
    """Return a command line that runs some Python."""
    return [sys.executable, "-S", "-c", code]


@frozen
class Job:
    """Runs ``job.py``, and reads the journal that all its processes write."""

    directory: Path

    def line(self, *features: str) -> list[str]:
        script = Path(__file__).with_name("job.py")
        return [sys.executable, "-S", str(script), str(self.directory), *features]

    def events(self, kind: str) -> list[str]:
        """Return the details of all events of a kind."""
        files = sorted(self.directory.glob(f"*.{kind}"))
        return [file.read_text("utf-8") for file in files]

    def wait_for(self, kind: str, count: int = 1) -> list[str]:
        until(lambda: len(self.events(kind)) >= count, f"{count} times {kind}")
        return self.events(kind)

    def running(self) -> list[int]:
        return [pid for pid in map(int, self.events("pid")) if is_running(pid)]

    def finish(self, run: int = 1) -> None:
        """Let the main process of a run exit with status 7."""
        (self.directory / f"finish-{run}").touch()

    def clean_up(self) -> None:
        for pid in self.running():
            with suppress(OSError):
                kill(pid)

"""Runs a worker for each file, and ends those that take too much time or memory."""

import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, Popen
from tempfile import TemporaryDirectory

import psutil  # type: ignore[import-untyped]
from attrs import frozen
from msgspec import DecodeError, json

from hraftd.course.grading import worker
from hraftd.course.grading.worker import RESULTS_FILE, STUCK_FILE, Result, Task

_POLL_SECONDS = 0.1
_MEBIBYTE = 2**20


@frozen
class Limits:
    """The seconds for each step, the memory for each file, and the files at once."""

    seconds: int
    mebibytes: int
    jobs: int


class _Job:
    """A worker, and the results that it has reported so far."""

    def __init__(self, file: Path, task: Task, limits: Limits) -> None:
        self._steps = task.steps
        self._limits = limits
        self.results: list[Result] = []
        self._directory = TemporaryDirectory(ignore_cleanup_errors=True)
        arguments = str(file.absolute()), json.encode(task).decode()
        self._process = Popen(
            [sys.executable, "-B", "-m", worker.__name__, *arguments],
            cwd=self._directory.name,
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=DEVNULL,
        )
        #: The worker, and each descendant that has been seen.
        self._family = set[psutil.Process]()
        self._step_started = time.monotonic()

    @property
    def is_done(self) -> bool:
        return len(self.results) >= len(self._steps)

    def poll(self) -> None:
        """Collect new results, or fail the current step and skip the others."""
        # In this order, no result is overlooked that comes just before an exit.
        status = self._process.poll()
        for line in self._read(RESULTS_FILE).splitlines()[len(self.results) :]:
            with suppress(DecodeError):  # The line is still being written.
                result = json.decode(line, type=Result)
                # A worker that has been forked reports each step twice.
                if not self.is_done and result.step == self._steps[len(self.results)]:
                    self.results.append(result)
                    self._step_started = time.monotonic()
        if not self.is_done and (failure := self._find_failure(status)):
            step, *later = self._steps[len(self.results) :]
            self.results.append(Result(step, "failed", *failure))
            self.results += [Result(step, "skipped") for step in later]

    def _read(self, name: str) -> bytes:
        with suppress(OSError):
            return Path(self._directory.name, name).read_bytes()
        return b""

    def _find_failure(self, status: int | None) -> tuple[str, str] | None:
        """Return the rule and the reason, if the worker cannot or may not go on."""
        limits = self._limits
        if self._read(STUCK_FILE):
            return "stuck", "A call of the server does not return."
        if status is not None:
            return "exit", f"The process ended early, with status {status}."
        if self._measure_memory() > limits.mebibytes * _MEBIBYTE:
            return "memory", f"The process used over {limits.mebibytes} MiB (--memory)."
        if time.monotonic() - self._step_started > limits.seconds:
            return "time", f"The step took over {limits.seconds} s (--timeout)."
        return None

    def _measure_memory(self) -> int:
        """Return the resident bytes. Only Linux would enforce a resource limit."""
        with suppress(psutil.Error):
            root = psutil.Process(self._process.pid)
            self._family |= {root, *root.children(recursive=True)}
        self._family = {process for process in self._family if process.is_running()}
        total = 0
        for process in self._family:
            with suppress(psutil.Error):
                total += process.memory_info().rss
        return total

    def close(self) -> None:
        self._process.kill()
        for process in self._family:
            with suppress(psutil.Error):
                process.kill()
        self._process.wait()
        self._directory.cleanup()


def mark_files(
    folder: Path,
    results: dict[Path, list[Result]],
    task: Task,
    limits: Limits,
    on_progress: Callable[[int], None],
) -> None:
    """
    Fill in the results of each file as they arrive, so that they outlast Ctrl-C.

    :param on_progress: called now and then, with the number of results so far.
    """
    waiting = deque(results)
    running = dict[Path, _Job]()
    try:
        while waiting or running:
            while waiting and len(running) < limits.jobs:
                file = waiting.popleft()
                running[file] = _Job(folder / file, task, limits)
            time.sleep(_POLL_SECONDS)
            for file, job in list(running.items()):
                job.poll()
                results[file] = job.results
                if job.is_done:
                    running.pop(file).close()
            on_progress(sum(map(len, results.values())))
    finally:
        for job in running.values():
            job.close()

"""
A thread that writes the log, so that the reactor never waits for a terminal or a disk.

A write blocks while the terminal is paused with Ctrl-S, the reader of a pipe is stuck,
or a disk hangs. A write fails, and is retried, while a disk is full or a pipe has no
reader. Meanwhile, lines wait in a bounded buffer. When the buffer is full the oldest
lines are dropped, because the last lines before an exit are the most useful. The
dropped lines are replaced by one line that says how many there were.

Lines can be logged from any thread, and from signal handlers, which may interrupt this
module's code at any point. A signal handler could deadlock if it had to acquire a lock,
so the writer uses the reentrant :class:`~queue.SimpleQueue` instead.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Event, Thread, current_thread
from time import monotonic
from typing import TYPE_CHECKING

from attrs import evolve, frozen
from twisted.logger import Logger

if TYPE_CHECKING:
    from collections.abc import Callable

_log = Logger()

#: The maximum number of buffered lines, and the maximum length of a line. Only
#: tracebacks are long, so the buffer rarely exceeds a few hundred kilobytes.
MAX_LINES = 1_000
MAX_LENGTH = 8_192

#: The total time in seconds that the process may wait for the log during startup, and
#: again during shutdown.
WAIT_SECONDS = 0.2

#: Seconds after which a failed write is retried, unless a new line comes first.
RETRY_SECONDS = 1.0


@frozen
class LogLine:
    """One log record, which may span several lines."""

    #: The time of day, in seconds since 1970.
    time: float
    #: The name of a :class:`~twisted.logger.LogLevel`.
    level: str
    text: str


class LogOutput:
    """
    A log destination, used by the writer's thread.

    Its methods may raise :exc:`OSError`.
    """

    #: The name of this log in messages.
    name = "the log"

    #: The line that replaces dropped lines; it is formatted with their number.
    missing = "the log could not be written; number of lines dropped: {}"

    #: The maximum number of lines in a batch, and the seconds to wait for a batch to
    #: fill.
    at_once = 1
    gathers = 0.0

    #: Whether long lines are shortened. If not, their source must limit them.
    shortens = True

    def write(self, *lines: LogLine) -> None:
        """
        Write log lines; this may block.

        :raises ValueError: if the lines are rejected. They are then dropped.
        """

    def reopen(self) -> None:
        """Reopen the log file by name, if the destination is a file."""

    def rotate(self) -> None:
        """Rename the log file and start a new one, if the destination is a file."""

    def close(self) -> None:
        """Close the destination, if it is a file. A later write opens it again."""


class LogWriter:
    """
    Writes lines in the order in which they were added.

    Before the reactor starts and after it stops, :meth:`add` blocks until the line is
    written. This ensures that the last lines are written before the process exits, and
    that no thread is running when ``twistd`` forks. The total time spent blocking is
    limited to :data:`WAIT_SECONDS` during startup, and again during shutdown.
    """

    def __init__(self, output: LogOutput, max_lines: int = MAX_LINES) -> None:
        self._output = output
        self._max_lines = max_lines
        self._lines: deque[LogLine] = deque()
        #: How many lines were dropped, and how many of those the log has reported.
        #: Python does not switch threads in the middle of ``+=``.
        self.missing = self._reported = 0
        #: Operations for the thread to perform on the output before the next line.
        self._requests: deque[Callable[[], None]] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        #: Set at shutdown, to stop waiting for batches to fill.
        self._finishing = Event()
        self._thread: Thread | None = None
        self._callers_wait = True
        self._wait_budget = WAIT_SECONDS
        self._is_closing = False
        #: Whether the latest write has failed.
        self._is_failing = False

    def add(self, line: LogLine) -> None:
        """Queue a line. If too many lines are queued, drop the oldest one."""
        if len(line.text) > MAX_LENGTH and self._output.shortens:
            # Keep both ends: the last line of a traceback names the error.
            half = MAX_LENGTH // 2
            line = evolve(line, text=f"{line.text[:half]} [...] {line.text[-half:]}")
        self._lines.append(line)
        self._drop_excess()
        self._wake()

    def _drop_excess(self) -> None:
        # The writer's thread may be removing the last line right now.
        with suppress(IndexError):
            while len(self._lines) > self._max_lines:
                self._lines.popleft()
                self.missing += 1

    def reopen(self) -> None:
        self._requests.append(self._output.reopen)
        self._wake()

    def rotate(self) -> None:
        self._requests.append(self._output.rotate)
        self._wake()

    def set_nonblocking(self) -> None:
        """Make :meth:`add` non-blocking; call this once the reactor is running."""
        self._callers_wait = False
        self._wake()

    def finish(self) -> None:
        """Flush the buffer for shutdown, and make :meth:`add` blocking again."""
        self._callers_wait = True
        self._wait_budget = WAIT_SECONDS
        self._finishing.set()
        self._wake()

    def close(self) -> None:
        """Like :meth:`finish`, but also close the destination after the last line."""
        self._is_closing = True
        self.finish()

    def _wake(self) -> None:
        if self._thread is current_thread():
            # The writer itself logged this, and it checks for lines before it waits.
            return
        while True:
            if self._thread is None or not self._thread.is_alive():
                # A process does not wait for a daemon thread when it ends.
                self._thread = Thread(target=self._run, name="hraftd log", daemon=True)
                self._thread.start()
            elif self._wakeups.empty():
                self._wakeups.put(None)
            if not self._callers_wait or self._wait_budget <= 0:
                return
            began = monotonic()
            self._thread.join(self._wait_budget)
            self._wait_budget -= monotonic() - began
            if self._is_failing or (not self._lines and not self._requests):
                return

    def _run(self) -> None:
        while True:
            with suppress(IndexError):
                while True:
                    self._run_requests()
                    self._write(self._next())
                    if self._is_failing:
                        break
            if self._callers_wait:
                if self._is_closing:
                    self._output.close()
                return
            with suppress(Empty):
                self._wakeups.get(timeout=RETRY_SECONDS if self._is_failing else None)
            self._finishing.wait(self._output.gathers)

    def _run_requests(self) -> None:
        while self._requests:
            try:
                self._requests.popleft()()
            except OSError as error:
                _log.error("cannot reopen the log file: {error}", error=error)

    def _next(self) -> list[LogLine]:
        lines = [self._lines.popleft()]
        with suppress(IndexError):
            while len(lines) < self._output.at_once:
                lines.append(self._lines.popleft())
        return lines

    def _write(self, lines: list[LogLine]) -> None:
        dropped = self.missing - self._reported
        try:
            if dropped:
                missing = self._output.missing.format(dropped)
                self._output.write(evolve(lines[0], level="warn", text=missing))
                self._reported += dropped
            self._output.write(*lines)
        except OSError as error:
            self._lines.extendleft(reversed(lines))
            self._drop_excess()
            if not self._is_failing:
                _log.warn(
                    "cannot write {name} ({error}); buffering up to {count} lines in "
                    "memory",
                    name=self._output.name,
                    error=error,
                    count=self._max_lines,
                )
            self._is_failing = True
            return
        except ValueError:
            self.missing += len(lines)
        if self._is_failing:
            self._is_failing = False
            _log.info("{name} is writable again", name=self._output.name)

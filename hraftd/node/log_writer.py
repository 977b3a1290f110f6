"""
A thread that writes the log, so that the reactor never waits for a terminal or a disk.

A write blocks while somebody has paused the terminal with Ctrl-S, while the reader of a
pipe is stuck, and while a disk hangs. It fails while a disk is full or a pipe has no
reader, and is then retried. Meanwhile lines wait in a bounded buffer. When it is full,
the oldest ones are dropped, since the last lines before an end are worth more. The log
then says how many are missing, in their place.

Lines come from any thread, and from signal handlers, which may interrupt this module at
any point. So there is no lock here: such a handler could wait for it for ever.
:class:`~queue.SimpleQueue` is made for this.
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

#: How many lines may wait, and how many characters a line may have. Only tracebacks are
#: long, so the buffer rarely has more than some hundred kilobytes.
MAX_LINES = 1_000
MAX_LENGTH = 8_192

#: Seconds for which the process waits for the log, in all: once while it starts, and
#: once while it ends.
PATIENCE = 0.2

#: Seconds after which a failed write is retried, unless a new line comes first.
RETRY_SECONDS = 1.0


@frozen
class LogLine:
    """A line of the log, or several if the text has line breaks."""

    #: The time of day, in seconds since 1970.
    time: float
    #: The name of a :class:`~twisted.logger.LogLevel`.
    level: str
    text: str


class LogOutput:
    """Where the log is written, by the writer's thread; may raise :exc:`OSError`."""

    #: What messages call it.
    name = "the log"

    #: What stands where lines are missing, with their number.
    missing = "the log could not be written; lines missing here: {}"

    #: How many lines it takes at once, and for how many seconds they may gather.
    at_once = 1
    gathers = 0.0

    def write(self, *lines: LogLine) -> None:
        """Write lines; may block. :exc:`ValueError` if it cannot have such lines."""

    def reopen(self) -> None:
        """Open the log file again under its name, if there is a file."""

    def rotate(self) -> None:
        """Rename the log file and begin a new one, if there is a file."""


class LogWriter:
    """
    Writes lines in the order in which they were added.

    Before the reactor runs, and after it has stopped, :meth:`add` waits until the line
    is written, but no longer than :data:`PATIENCE` in all. So the last lines arrive
    before the process ends, and ``twistd`` forks while there is no thread.
    """

    def __init__(self, output: LogOutput, max_lines: int = MAX_LINES) -> None:
        self._output = output
        self._max_lines = max_lines
        self._lines: deque[LogLine] = deque()
        #: How many lines were dropped, and of how many the log has said so. Python
        #: interrupts no thread in the middle of ``+=``.
        self.missing = self._told = 0
        #: What the thread does with the output before it writes the next line.
        self._requests: deque[Callable[[], None]] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        #: Set when lines need not gather any more.
        self._ends = Event()
        self._thread: Thread | None = None
        self._is_patient = True
        self._patience = PATIENCE
        #: Whether the latest write has failed.
        self._is_failing = False

    def add(self, line: LogLine) -> None:
        """Add a line. If too many are waiting, drop the oldest one."""
        if len(line.text) > MAX_LENGTH:
            # The end of a traceback says what has happened.
            half = MAX_LENGTH // 2
            line = evolve(line, text=f"{line.text[:half]} [...] {line.text[-half:]}")
        self._lines.append(line)
        self._drop_excess()
        self._wake()

    def _drop_excess(self) -> None:
        # The thread may be taking the last one at this moment.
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

    def never_wait(self) -> None:
        """Let no caller wait from now on; call this when the reactor runs."""
        self._is_patient = False
        self._wake()

    def finish(self) -> None:
        """Wait for the lines that are left, and for each further one; see the class."""
        self._is_patient = True
        self._patience = PATIENCE
        self._ends.set()
        self._wake()

    def _wake(self) -> None:
        if self._thread is current_thread():
            # It has logged something itself, and looks for lines before it waits.
            return
        while True:
            if self._thread is None or not self._thread.is_alive():
                # A process does not wait for a daemon thread when it ends.
                self._thread = Thread(target=self._run, name="hraftd log", daemon=True)
                self._thread.start()
            elif self._wakeups.empty():
                self._wakeups.put(None)
            if not self._is_patient or self._patience <= 0:
                return
            began = monotonic()
            self._thread.join(self._patience)
            self._patience -= monotonic() - began
            if self._is_failing or (not self._lines and not self._requests):
                return

    def _run(self) -> None:
        while True:
            with suppress(IndexError):
                while True:
                    self._answer_requests()
                    self._write(self._next())
                    if self._is_failing:
                        break
            if self._is_patient:
                return
            with suppress(Empty):
                self._wakeups.get(timeout=RETRY_SECONDS if self._is_failing else None)
            self._ends.wait(self._output.gathers)

    def _answer_requests(self) -> None:
        while self._requests:
            try:
                self._requests.popleft()()
            except OSError as error:
                _log.error("cannot open the log file again: {error}", error=error)

    def _next(self) -> list[LogLine]:
        lines = [self._lines.popleft()]
        with suppress(IndexError):
            while len(lines) < self._output.at_once:
                lines.append(self._lines.popleft())
        return lines

    def _write(self, lines: list[LogLine]) -> None:
        dropped = self.missing - self._told
        try:
            if dropped:
                missing = self._output.missing.format(dropped)
                self._output.write(evolve(lines[0], level="warn", text=missing))
                self._told += dropped
            self._output.write(*lines)
        except OSError as error:
            self._lines.extendleft(reversed(lines))
            self._drop_excess()
            if not self._is_failing:
                _log.warn(
                    "cannot write {name} ({error}); up to {count} lines wait in memory",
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
            _log.info("{name} can be written again", name=self._output.name)

"""The thread that writes the log: nobody waits, and missing lines are counted."""

from __future__ import annotations

from threading import Event, Thread
from time import monotonic

from hraftd.node import log_writer
from hraftd.node.log_writer import LogLine, LogOutput, LogWriter
from tests.processes import until


class Output(LogOutput):
    """Keeps what is written, and can block or fail."""

    def __init__(self) -> None:
        self.written: list[str] = []
        self.is_free = Event()
        self.is_free.set()
        self.is_full = False

    def write(self, line: LogLine) -> None:
        self.is_free.wait(10)
        if self.is_full:
            raise OSError("no space left")
        self.written.append(line.text)

    def reopen(self) -> None:
        self.written.append("(opened again)")

    def rotate(self) -> None:
        raise OSError("no permission")


def new() -> tuple[Output, LogWriter]:
    output = Output()
    return output, LogWriter(output)


def line(text: object) -> LogLine:
    return LogLine(0.0, "info", str(text))


def test_waits_before_the_reactor_runs() -> None:
    """
    A line is written when ``add`` returns, and no thread is left that a fork would
    lose.
    """
    output, writer = new()
    for number in range(3):
        writer.add(line(number))
        assert output.written[-1] == str(number)
        assert writer._thread is not None
        assert not writer._thread.is_alive()


def test_never_waits_while_the_reactor_runs() -> None:
    """
    With a blocked output callers go on. The oldest lines are dropped; their number is
    logged once, in their place.
    """
    output, writer = new()
    writer.never_wait()
    output.is_free.clear()
    writer.add(line("first"))
    until(lambda: not writer._lines, "the thread is writing it")
    began = monotonic()
    for number in range(log_writer.MAX_LINES + 250):
        writer.add(line(number))
    assert monotonic() - began < 2
    assert len(writer._lines) == log_writer.MAX_LINES
    output.is_free.set()
    writer.finish()
    first, missing, *rest = output.written
    assert first == "first"
    assert missing == "the log could not be written; lines missing here: 250"
    assert rest == [str(number) for number in range(250, log_writer.MAX_LINES + 250)]


def test_end_with_a_blocked_output() -> None:
    """An end waits a moment altogether, not for each line."""
    output, writer = new()
    writer.never_wait()
    output.is_free.clear()
    began = monotonic()
    writer.add(line("stuck"))
    writer.finish()
    for number in range(20):
        writer.add(line(number))
    assert monotonic() - began < 10 * log_writer.PATIENCE
    assert not output.written
    output.is_free.set()


def test_lines_wait_while_the_output_fails() -> None:
    """Only those that do not fit into the buffer are missing."""
    output = Output()
    writer = LogWriter(output, max_lines=3)
    output.is_full = True
    for number in range(4):
        writer.add(line(number))
    output.is_full = False
    writer.add(line("room again"))
    assert output.written == [
        "the log could not be written; lines missing here: 2",
        *("2", "3", "room again"),
    ]


def test_reopens_between_two_lines() -> None:
    """What was logged before goes to the old file."""
    output, writer = new()
    writer.add(line("before"))
    writer.reopen()
    writer.rotate()
    writer.add(line("after"))
    assert output.written == ["before", "(opened again)", "after"]


def test_long_line() -> None:
    """The middle of an endless line is left out."""
    output = Output()
    LogWriter(output).add(line("a" * 100_000 + "the reason"))
    [written] = output.written
    assert len(written) < log_writer.MAX_LENGTH + 10
    assert written.startswith("aaa")
    assert written.endswith("the reason")


def test_lines_of_several_threads() -> None:
    """Every line arrives, whichever thread has logged it."""
    output, writer = new()
    writer.never_wait()
    threads = [
        Thread(target=lambda: [writer.add(line("x")) for _ in range(200)])
        for _ in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    writer.finish()
    assert output.written == ["x"] * 800

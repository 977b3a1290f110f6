"""The log writer thread: callers do not block, and dropped lines are counted."""

from threading import Event, Thread

import pytest

from hraftd.node.logs import log_writer
from hraftd.node.logs.log_writer import LogLine, LogOutput, LogWriter
from tests.tools.processes import DEADLINE, until

pytestmark = pytest.mark.usefixtures("patient_log_writer")


class Output(LogOutput):
    """Keeps what is written, and can block or fail."""

    def __init__(self) -> None:
        self.written: list[str] = []
        self.is_free = Event()
        self.is_free.set()
        self.is_full = False

    def write(self, line: LogLine) -> None:
        self.is_free.wait(DEADLINE)
        if self.is_full:
            raise OSError("no space left")
        self.written.append(line.text)

    def reopen(self) -> None:
        self.written.append("(opened again)")

    def rotate(self) -> None:
        raise OSError("no permission")

    def close(self) -> None:
        self.written.append("(closed)")


def new() -> tuple[Output, LogWriter]:
    output = Output()
    return output, LogWriter(output)


def line(text: object) -> LogLine:
    return LogLine(0.0, "info", str(text))


def record_waits(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Make each wait for a thread time out at once; return the list of the timeouts."""
    waits: list[float] = []
    monkeypatch.setattr(Thread, "join", lambda _, timeout: waits.append(timeout))
    monkeypatch.setattr(log_writer, "monotonic", lambda: sum(waits))
    return waits


def test_writes_are_synchronous_before_the_reactor_runs() -> None:
    """The line is written when ``add`` returns, and a fork has no thread to lose."""
    output, writer = new()
    for number in range(3):
        writer.add(line(number))
        assert output.written[-1] == str(number)
        assert writer._thread is not None
        assert not writer._thread.is_alive()


def test_blocked_output_does_not_block_callers_while_the_reactor_runs() -> None:
    """The oldest lines are dropped, and one line with their count replaces them."""
    output, writer = new()
    writer.set_nonblocking()
    output.is_free.clear()
    writer.add(line("first"))
    until(lambda: not writer._lines, "the thread is writing it")
    with pytest.MonkeyPatch.context() as monkeypatch:
        waits = record_waits(monkeypatch)
        for number in range(log_writer.MAX_LINES + 250):
            writer.add(line(number))
    assert waits == []
    assert len(writer._lines) == log_writer.MAX_LINES
    output.is_free.set()
    writer.finish()
    first, missing, *rest = output.written
    assert first == "first"
    assert missing == "the log could not be written; number of lines dropped: 250"
    assert rest == [str(number) for number in range(250, log_writer.MAX_LINES + 250)]


def test_shutdown_waits_only_briefly_for_a_blocked_output() -> None:
    """The time limit applies to the whole shutdown, not to each line."""
    output, writer = new()
    writer.set_nonblocking()
    output.is_free.clear()
    writer.add(line("stuck"))
    with pytest.MonkeyPatch.context() as monkeypatch:
        waits = record_waits(monkeypatch)
        writer.finish()
        for number in range(20):
            writer.add(line(number))
    assert sum(waits) == log_writer.WAIT_SECONDS
    assert not output.written
    output.is_free.set()


def test_lines_are_buffered_while_the_output_fails() -> None:
    """Only the lines that do not fit into the buffer are lost."""
    output = Output()
    writer = LogWriter(output, max_lines=3)
    output.is_full = True
    for number in range(4):
        writer.add(line(number))
    output.is_full = False
    writer.add(line("room again"))
    assert output.written == [
        "the log could not be written; number of lines dropped: 2",
        *("2", "3", "room again"),
    ]


def test_lines_logged_before_a_reopen_go_to_the_old_file() -> None:
    output, writer = new()
    writer.add(line("before"))
    writer.reopen()
    writer.rotate()
    writer.add(line("after"))
    assert output.written == ["before", "(opened again)", "after"]


def test_very_long_line_is_shortened_in_the_middle() -> None:
    output = Output()
    LogWriter(output).add(line("a" * 100_000 + "the reason"))
    [written] = output.written
    assert len(written) < log_writer.MAX_LENGTH + 10
    assert written.startswith("aaa")
    assert written.endswith("the reason")


@pytest.mark.parametrize(("excess", "shortens"), [(0, True), (1, False)])
def test_line_stays_whole_if_it_fits_or_its_output_needs_all_of_it(
    excess: int, shortens: bool
) -> None:
    output, writer = new()
    output.shortens = shortens
    writer.add(line(text := "a" * (log_writer.MAX_LENGTH + excess)))
    assert output.written == [text]


def test_output_is_closed_after_the_last_line() -> None:
    output, writer = new()
    writer.add(line("first"))
    writer.set_nonblocking()
    writer.add(line("last"))
    writer.close()
    assert output.written == ["first", "last", "(closed)"]


def test_lines_from_several_threads_are_all_written() -> None:
    output, writer = new()
    writer.set_nonblocking()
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

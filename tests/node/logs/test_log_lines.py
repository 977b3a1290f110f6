"""The format of log lines, and where the ``twistd`` options send them."""

import io
import json
import os
import re
import sys
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import ILogObserver, Logger, LogLevel
from zope.interface.verify import verifyObject

from hraftd.node.logs.log_lines import (
    FileOutput,
    LogLines,
    StreamOutput,
    SyslogOutput,
    as_json,
    output_for,
    output_named,
    refusal_as_json,
)
from hraftd.node.logs.log_writer import LogLine, LogWriter

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.usefixtures("patient_log_writer")

moves_open_files = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows moves and deletes no file that is open"
)

TWISTD = {"nodaemon": 1, "debug": False, "syslog": 0, "logfile": None, "prefix": "x"}


def logged(tmp_path: Path, level: str, log: Callable[[Logger], object]) -> str:
    """Call ``log`` with a logger, and return the contents of the log file."""
    file = tmp_path / "log"
    observer = LogLines([LogWriter(FileOutput(file))], level)
    verifyObject(ILogObserver, observer)
    log(Logger(observer=observer))
    return file.read_text("utf-8")


@pytest.mark.parametrize(("ours", "theirs"), [("warn", "warn"), ("critical", "fatal")])
def test_json_has_one_line_for_each_record(ours: str, theirs: str) -> None:
    text = 'a "traceback"\n\tof nöde\u2028\udc80'
    [line] = as_json(LogLine(1_800_000_000.25, ours, text)).encode("ascii").splitlines()
    fields = json.loads(line)
    assert datetime.fromisoformat(fields.pop("ts")).timestamp() == 1_800_000_000.25
    assert fields == {"level": theirs, "msg": text}


@pytest.mark.parametrize("target", ["stdout", "stderr", "log"])
def test_json_records_are_separate_lines_at_every_destination(
    target: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "log"
    output = output_named(str(file) if target == "log" else target, as_json)
    output.write(LogLine(0, "info", "first"), LogLine(0, "warn", "second"))
    out, err = capfd.readouterr()
    text = file.read_text() if target == "log" else out if target == "stdout" else err
    assert [json.loads(it)["msg"] for it in text.splitlines()] == ["first", "second"]


def test_refusal_to_start_is_a_fatal_json_record() -> None:
    line = refusal_as_json("no\nway")
    fields = json.loads(line)
    assert (fields["level"], fields["msg"], line[-1]) == ("fatal", "no\nway", "}")


def test_log_line_has_a_timestamp_and_omits_the_level_for_info(
    tmp_path: Path,
) -> None:
    text = logged(tmp_path, "info", lambda log: log.info("{id} leads", id="nöde"))
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[+-]\d{4} nöde leads\n", text)
    text = logged(tmp_path, "info", lambda log: log.warn("careful"))
    assert text.splitlines()[1].endswith("00 warn: careful")


@pytest.mark.parametrize("level", [level.name for level in LogLevel.iterconstants()])
def test_lines_below_the_chosen_level_are_not_logged(
    tmp_path: Path, level: str
) -> None:
    names = [level.name for level in LogLevel.iterconstants()]

    def log_all(log: Logger) -> None:
        for name in names:
            log.emit(LogLevel.levelWithName(name), f"this is {name}")

    found = re.findall(r"this is (\w+)", logged(tmp_path, level, log_all))
    assert found == names[names.index(level) :]


def test_traceback_lines_are_indented(tmp_path: Path) -> None:
    """That way, only the first line of an event begins with a timestamp."""

    def fail(log: Logger) -> None:
        try:
            raise ZeroDivisionError("no")
        except ZeroDivisionError:
            log.failure("it failed")

    first, *rest = logged(tmp_path, "info", fail).splitlines()
    assert first.endswith(" critical: it failed")
    assert any("ZeroDivisionError: no" in one for one in rest)
    assert all(one.startswith("\t") for one in rest)


def test_twistd_options_choose_the_log_destination(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The default is stdout in the foreground, and ``twistd.log`` otherwise."""
    monkeypatch.chdir(tmp_path)
    for options in ({}, {"logfile": "-"}, {"nodaemon": 0, "debug": True}):
        assert isinstance(output_for({**TWISTD, **options}), StreamOutput)
    assert isinstance(output_for({**TWISTD, "logfile": "my.log"}), FileOutput)
    assert Path("my.log").exists()
    if os.name != "nt":
        assert isinstance(output_for({**TWISTD, "nodaemon": 0}), FileOutput)
        assert Path("twistd.log").exists()
        assert isinstance(output_for({**TWISTD, "syslog": 1}), SyslogOutput)
        with pytest.raises(ValueError, match="cannot log to standard output"):
            output_for({**TWISTD, "nodaemon": 0, "logfile": "-"})
    with pytest.raises(OSError, match="nowhere"):
        output_for({**TWISTD, "logfile": "nowhere/log"})


@moves_open_files
def test_lines_go_to_a_moved_file_until_it_is_reopened(tmp_path: Path) -> None:
    file = tmp_path / "log"
    output = FileOutput(file)
    output.write(LogLine(0, "info", "first"))
    file.rename(tmp_path / "old")
    output.write(LogLine(0, "info", "second"))
    output.reopen()
    output.write(LogLine(0, "info", "third"))
    assert [one.split()[-1] for one in (tmp_path / "old").open()] == ["first", "second"]
    assert [one.split()[-1] for one in file.open()] == ["third"]


@moves_open_files
def test_rotation_starts_a_new_file_even_if_the_old_one_was_moved(
    tmp_path: Path,
) -> None:
    file = tmp_path / "log"
    output = FileOutput(file)
    output.write(LogLine(0, "info", "first"))
    output.rotate()
    output.write(LogLine(0, "info", "second"))
    assert "first" in (tmp_path / "log.1").read_text()
    file.unlink()
    output.rotate()
    output.write(LogLine(0, "info", "third"))
    assert file.read_text().endswith(" third\n")


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such permissions")
@pytest.mark.parametrize(("old", "new"), [(0o640, 0o640), (0o644, 0o600)])
def test_rotation_keeps_permissions_unless_everyone_has_access(
    tmp_path: Path, old: int, new: int
) -> None:
    file = tmp_path / "log"
    output = FileOutput(file)
    file.chmod(old)
    output.rotate()
    output.close()
    assert file.stat().st_mode & 0o777 == new


def test_failed_rotation_is_retried_when_the_next_line_is_written(
    tmp_path: Path,
) -> None:
    """Rotation can fail when there is no descriptor for the new file."""
    file = tmp_path / "log"
    output = FileOutput(file)
    output._file._file.close()
    output.write(LogLine(0, "info", "again"))
    assert file.read_text().endswith(" again\n")


def test_logging_does_not_fail_if_stdout_is_closed() -> None:
    """If it was closed before startup, the lines are simply dropped."""
    StreamOutput(None).write(LogLine(0, "info", "x"))


class Trickle(io.RawIOBase):
    """A non-blocking pipe that accepts only a few bytes at a time, or none."""

    def __init__(self) -> None:
        self.taken = b""
        self.calls = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int | None:
        """Accept up to seven bytes on every second call."""
        self.calls += 1
        if self.calls % 2:
            return None
        self.taken += bytes(data[:7])
        return len(data[:7])


@pytest.mark.medium
@pytest.mark.parametrize("is_terminal", [True, False])
def test_line_is_written_completely_despite_short_writes(is_terminal: bool) -> None:
    """A terminal gets escapes for the characters that it cannot encode."""
    pipe = Trickle()
    pipe.isatty = lambda: is_terminal
    stream = io.TextIOWrapper(io.BufferedWriter(pipe), encoding="ascii")
    StreamOutput(stream).write(LogLine(0, "error", "nöde"))
    word = b"n\\xf6de" if is_terminal else "nöde".encode()
    assert pipe.taken.endswith(b" error: " + word + os.linesep.encode())


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no syslog")
def test_syslog_gets_the_level_as_priority_and_one_message_per_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    import syslog

    sent: list[tuple[int, str]] = []
    monkeypatch.setattr(syslog, "syslog", lambda *line: sent.append(line))
    SyslogOutput("hraftd").write(LogLine(0, "warn", "two\nlines"))
    assert sent == [(syslog.LOG_WARNING, "two"), (syslog.LOG_WARNING, "  lines")]
    SyslogOutput("hraftd", as_json).write(LogLine(0, "warn", "two\nlines"))
    assert [json.loads(text)["msg"] for _, text in sent[2:]] == ["two\nlines"]

"""
The format and destination of a node's log messages.

Each line has the time, the level (unless it is info) and the message, as text or as a
JSON object. The options of ``twistd`` select the destination: the standard output, a
file or syslog.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, cast

from twisted.logger import ILogObserver, Logger, LogLevel, eventAsText, formatTime
from zope.interface import implementer

from hraftd.common.log_escaping import escape_event
from hraftd.common.paths import exists
from hraftd.common.redaction import redact
from hraftd.node.logs.log_files import (
    RotatingFile,
    UnseekableFile,
    open_log_file,
    standard_stream_lock,
    write_all,
)
from hraftd.node.logs.log_writer import LogLine, LogOutput, LogWriter

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from twisted.logger import LogEvent

#: Returns the text that is written for a record, with its line break.
type LogFormat = Callable[[LogLine], str]


@implementer(ILogObserver)
class LogLines:
    """A Twisted log observer that formats events and passes them to writers."""

    def __init__(self, writers: Sequence[LogWriter], level: str) -> None:
        #: One for each destination, so that a blocked one cannot hold up the others.
        self.writers = writers
        self._level = LogLevel.levelWithName(level)

    def __call__(self, event: LogEvent) -> None:
        level = event.get("log_level", LogLevel.info)
        # The reason why a node cannot start is printed to stderr, so never filter that.
        is_printed = event.get("log_namespace") == "stderr"
        if level < self._level and not is_printed:
            return
        escape_event(event)
        # Format it now: the objects in the event may change before the writer runs.
        text = eventAsText(event, includeTimestamp=False, includeSystem=False).rstrip()
        if text:
            text = redact(text)
            for writer in self.writers:
                writer.add(LogLine(event["log_time"], level.name, text))


def as_text(line: LogLine) -> str:
    """Format a record for people, indenting all lines but the first."""
    level = "" if line.level == "info" else f"{line.level}: "
    text = line.text.replace("\n", "\n\t")
    return f"{formatTime(line.time)} {level}{text}\n"


def as_json(line: LogLine) -> str:
    """Format a record as one line of ASCII, with etcd's fields and levels."""
    fields = {
        "level": "fatal" if line.level == "critical" else line.level,
        "ts": formatTime(line.time, "%Y-%m-%dT%H:%M:%S.%f%z").replace("+0000", "Z"),
        "msg": line.text,
    }
    return json.dumps(fields, separators=(",", ":")) + "\n"


def refusal_as_json(reason: str) -> str:
    """Return the line, without a line break, for a start that fails before the log."""
    # The event supplies the time, as it does for every other line.
    events: list[LogEvent] = []
    Logger(observer=cast("ILogObserver", events.append)).critical()
    line = LogLine(events[0]["log_time"], "critical", reason)
    return as_json(line).rstrip()


def output_for(twistd: Mapping[str, Any], log_format: LogFormat = as_text) -> LogOutput:
    """
    Return the log destination selected by the ``twistd`` options.

    :raises OSError: if the log file cannot be opened.
    :raises ValueError: if a daemon is told to log to the standard output.
    """
    if twistd.get("syslog"):
        return SyslogOutput(twistd["prefix"], log_format)
    name = twistd.get("logfile")
    # There are no daemons on Windows.
    is_daemon = os.name != "nt" and not (twistd["nodaemon"] or twistd["debug"])
    if name == "-" and is_daemon:
        raise ValueError(
            "a daemon cannot log to standard output; specify a file with --logfile, "
            "or run in the foreground with --nodaemon"
        )
    if name == "-" or not (name or is_daemon):
        return StreamOutput(sys.stdout, log_format)
    return FileOutput(Path(name or "twistd.log").absolute(), log_format)


def output_named(target: str, log_format: LogFormat = as_text) -> LogOutput:
    """Return ``stdout``, ``stderr`` or a file as a destination, or raise OSError."""
    streams = {"stdout": sys.stdout, "stderr": sys.stderr}
    if target in streams:
        return StreamOutput(streams[target], log_format)
    return FileOutput(Path(target).absolute(), log_format)


class StreamOutput(LogOutput):
    """Writes the log to a standard stream."""

    def __init__(self, stream: IO[str] | None, log_format: LogFormat = as_text) -> None:
        """
        Write directly to the unbuffered file that underlies a text stream.

        The stream's buffer is bypassed because a blocked write would hold the buffer's
        lock. Python acquires that lock at exit, so the process would hang.

        :param stream: the stream, or ``None`` if it is closed.
        """
        self._format = log_format
        # Files and pipes get UTF-8, on Windows too.
        is_terminal = stream is not None and stream.isatty()
        self._encoding = getattr(stream, "encoding", "") if is_terminal else "utf-8"
        buffer = getattr(stream, "buffer", None)
        # An unbuffered stream, as with python -u, exposes the raw file directly.
        self._file = getattr(buffer, "raw", buffer)

    def write(self, *lines: LogLine) -> None:
        if self._file is None:
            return
        text = "".join(map(self._format, lines)).replace("\n", os.linesep)
        with standard_stream_lock:
            write_all(self._file, text.encode(self._encoding, "backslashreplace"))


class FileOutput(LogOutput):
    """Writes the log to a file; like ``twistd``, rotates a regular file at 1 MB."""

    max_bytes = 1_000_000

    def __init__(self, path: Path, log_format: LogFormat = as_text) -> None:
        self._path = path
        self._format = log_format
        self._file = self._open()

    def _open(self) -> RotatingFile | UnseekableFile:
        return open_log_file(self._path, self.max_bytes)

    def as_text(self, line: LogLine) -> str:
        return self._format(line)

    def write(self, *lines: LogLine) -> None:
        text = "".join(map(self.as_text, lines))
        try:
            self._file.write(text)
        except ValueError:
            # The file is closed, because reopening it failed during rotation.
            self._file = self._open()
            self._file.write(text)

    def reopen(self) -> None:
        """Reopen the file by name, after another program has moved it away."""
        if isinstance(self._file, UnseekableFile) and self._file.is_at_path():
            # Closing a pipe would signal end-of-file to its reader.
            return
        # The old file stays open if this fails.
        file = self._open()
        self._file.close()
        self._file = file

    def rotate(self) -> None:
        if exists(self._path):
            self._file.rotate()
        else:
            self.reopen()

    def close(self) -> None:
        self._file.close()


class SyslogOutput(LogOutput):
    """Writes the log to syslog, mapping each level to a priority."""

    def __init__(self, prefix: str, log_format: LogFormat = as_text) -> None:
        # Windows has no such module.
        import syslog

        syslog.openlog(prefix, 0, syslog.LOG_USER)
        self._write = syslog.syslog
        self._format = log_format
        self._priorities = {
            "debug": syslog.LOG_DEBUG,
            "info": syslog.LOG_INFO,
            "warn": syslog.LOG_WARNING,
            "error": syslog.LOG_ERR,
            "critical": syslog.LOG_CRIT,
        }

    def write(self, *lines: LogLine) -> None:
        for line in lines:
            # Syslog has its own time and priority, so text needs neither.
            whole = line.text if self._format is as_text else self._format(line).strip()
            for text in whole.replace("\n", "\n  ").splitlines():
                self._write(self._priorities[line.level], text)

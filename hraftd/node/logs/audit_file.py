"""
The audit log file, which has one JSON object per line.

If a write to the file fails, the node logs the error and retries every second. Lines
are queued in memory meanwhile, and also while a pipe has no reader. Those that are
still queued when the node stops are lost.
"""

from __future__ import annotations

from functools import lru_cache
from time import gmtime, strftime, time
from typing import TYPE_CHECKING

from hraftd.node.listening import CannotStart
from hraftd.node.logs.log_files import UnseekableFile
from hraftd.node.logs.log_lines import FileOutput
from hraftd.node.logs.log_writer import LogLine, LogWriter
from hraftd.node.web.access.audit import AuditLog

if TYPE_CHECKING:
    from pathlib import Path

#: How many lines may be buffered: enough for a few seconds at a node's highest write
#: rate. A line is about 200 bytes, unless it names many keys.
MAX_LINES = 20_000


class AuditFile(FileOutput):
    """A log file with one JSON object per line; a timestamp is added to each object."""

    max_bytes = 100_000_000
    missing = '{{"missing": {}}}'
    name = "the audit log"
    #: Writing lines one by one would make the reactor wait for the GIL.
    at_once = 1_000
    gathers = 0.05
    #: A shortened line would not be valid JSON.
    shortens = False

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        if isinstance(self._file, UnseekableFile):
            # A write of up to 4 KiB to a pipe is atomic, even if there are other
            # writers.
            self.at_once = 16

    def as_text(self, line: LogLine) -> str:
        seconds, milliseconds = divmod(int(line.time * 1000), 1000)
        return f'{{"time": "{_time(seconds)}.{milliseconds:03}Z", {line.text[1:]}\n'


@lru_cache(1)
def _time(seconds: int) -> str:
    return strftime("%Y-%m-%dT%H:%M:%S", gmtime(seconds))


def open_audit_log(path: Path) -> tuple[AuditLog, LogWriter]:
    """Return the audit log and its writer, or raise :exc:`CannotStart`."""
    try:
        writer = LogWriter(AuditFile(path.absolute()), MAX_LINES)
    except OSError as error:
        raise CannotStart(f"--audit-log: {error}") from error
    writer.set_nonblocking()

    def add(text: str) -> None:
        writer.add(LogLine(time(), "info", text))

    return AuditLog(add, lambda: writer.missing), writer

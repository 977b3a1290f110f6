"""The file of the audit log, which has a JSON object in each line."""

from __future__ import annotations

from functools import lru_cache
from time import gmtime, strftime, time
from typing import TYPE_CHECKING

from hraftd.node.listening import CannotStart
from hraftd.node.log_files import Stream
from hraftd.node.log_lines import FileOutput
from hraftd.node.log_writer import LogLine, LogWriter
from hraftd.web.audit import AuditLog

if TYPE_CHECKING:
    from pathlib import Path

#: How many lines may wait for the disk: those of some seconds with as many writes as a
#: node can take. They have 200 bytes each, unless they name many keys.
MAX_LINES = 20_000


class AuditFile(FileOutput):
    """Writes lines that are JSON objects, and puts the time into each."""

    max_bytes = 100_000_000
    missing = '{{"missing": {}}}'
    name = "the audit log"
    #: One by one, they would keep the reactor waiting for Python's lock.
    at_once = 1_000
    gathers = 0.05

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        if isinstance(self._file, Stream):
            # Up to 4 KiB reach a pipe in one piece, even if it has other writers.
            self.at_once = 16

    def as_text(self, line: LogLine) -> str:
        seconds, milliseconds = divmod(int(line.time * 1000), 1000)
        return f'{{"time": "{_time(seconds)}.{milliseconds:03}Z", {line.text[1:]}\n'


@lru_cache(1)
def _time(seconds: int) -> str:
    return strftime("%Y-%m-%dT%H:%M:%S", gmtime(seconds))


def open_audit_log(path: Path) -> tuple[AuditLog, LogWriter]:
    """Return the audit log of a node that starts, and what writes it in a thread."""
    try:
        writer = LogWriter(AuditFile(path.absolute()), MAX_LINES)
    except OSError as error:
        raise CannotStart(f"--audit-log: {error}") from error
    writer.never_wait()

    def add(text: str) -> None:
        writer.add(LogLine(time(), "info", text))

    return AuditLog(add, lambda: writer.missing), writer

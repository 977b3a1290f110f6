"""The audit log file: every line is a JSON object with a timestamp."""

import json
import os
import sys
from contextlib import closing
from threading import Thread
from typing import TYPE_CHECKING

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.listening import CannotStart
from hraftd.node.logs.audit_file import AuditFile, open_audit_log
from hraftd.node.logs.log_files import UnseekableFile
from hraftd.node.logs.log_lines import StreamOutput
from hraftd.node.logs.log_writer import LogLine, LogWriter
from tests.faults.disks import SmallDisk, why_no_small_disk
from tests.tools.nodes import NodeProcess
from tests.tools.processes import until

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.usefixtures("patient_log_writer")
def test_lines_have_utc_timestamps_and_dropped_lines_are_counted(
    tmp_path: Path,
) -> None:
    file = tmp_path / "audit"
    writer = LogWriter(AuditFile(file), 2)
    writer._wake = lambda: None  # type: ignore[method-assign]
    for number in range(5):
        writer.add(LogLine(1e9 + 0.5, "info", json.dumps({"index": number})))
    assert writer.missing == 3
    del writer._wake
    writer.finish()
    time = {"time": "2001-09-09T01:46:40.500Z"}
    assert [json.loads(line) for line in file.open()] == [
        {**time, "missing": 3},
        {**time, "index": 3},
        {**time, "index": 4},
    ]


def test_full_disk_leaves_no_partial_line(tmp_path: Path) -> None:
    """Writing resumes once there is space again."""
    if (missing := why_no_small_disk()) is not None:
        pytest.skip(missing)
    with closing(SmallDisk(tmp_path / "small", "1m")) as disk:
        output = AuditFile(disk.path / "audit")
        line = LogLine(0, "info", json.dumps({"text": "x" * 1000}))
        output.write(line)
        with pytest.raises(OSError, match="No space"):
            output.write(*[line] * 2000)
        disk.fill()
        with pytest.raises(OSError, match="No space"):
            output.write(*[line] * 10)
        disk.free()
        output.write(line)
        lines = (disk.path / "audit").read_text().splitlines()
    assert [json.loads(line)["text"] for line in lines] == ["x" * 1000] * 2


def numbered(number: int) -> LogLine:
    return LogLine(0, "info", json.dumps({"index": number, "text": "x" * 100}))


@pytest.mark.medium
def test_lines_are_buffered_until_a_full_disk_has_space_again(tmp_path: Path) -> None:
    """They are then written even if no further request arrives."""
    if (missing := why_no_small_disk()) is not None:
        pytest.skip(missing)
    with closing(SmallDisk(tmp_path / "small", "1m")) as disk, capturedLogs() as events:
        file = disk.path / "audit"
        _, writer = open_audit_log(file)
        disk.fill()
        for number in range(2000):
            writer.add(numbered(number))
        until(lambda: events, "the node's log reports the failure")
        assert "cannot write the audit log" in formatEvent(events[0])
        disk.free()
        until(lambda: file.read_text().count("\n") >= 2000, "all lines are written")
        writer.finish()
        lines = file.read_text().splitlines()
    assert [json.loads(line)["index"] for line in lines] == list(range(2000))


@pytest.mark.medium
@pytest.mark.skipif(sys.platform == "win32", reason="needs named pipes")
def test_lines_are_buffered_while_a_named_pipe_has_no_reader(tmp_path: Path) -> None:
    """Signals neither close nor rename the pipe."""
    pipe = tmp_path / "audit"
    os.mkfifo(pipe)
    _, writer = open_audit_log(pipe)
    writer.add(numbered(1))
    with pipe.open() as reader:
        assert json.loads(reader.readline())["index"] == 1
        writer.reopen()
        writer.add(numbered(1))
        assert json.loads(reader.readline())["index"] == 1
    with capturedLogs() as events:
        writer.rotate()
        writer.add(numbered(2))
        until(lambda: events, "the write has failed")
    with pipe.open() as reader:
        assert json.loads(reader.readline())["index"] == 2
    writer.finish()
    assert list(tmp_path.iterdir()) == [pipe]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs /dev/stdout")
def test_audit_log_can_share_stdout_with_the_main_log(tmp_path: Path) -> None:
    node = NodeProcess(
        tmp_path, "node0", options=["--inmem", "--audit-log", "/dev/stdout"]
    )
    try:
        until(node.start().leads, "it leads")
        node.set(a="1")
        until(lambda: '"keys": ["a"]' in node.log, "the write is audited")
        node.stop()
    finally:
        node.kill()
    assert "created cluster" in node.log
    [line] = (line for line in node.log.splitlines() if '"keys"' in line)
    assert json.loads(line)["outcome"] == "done"


@pytest.mark.skipif(sys.platform == "win32", reason="there a pipe is different")
def test_long_lines_on_a_shared_pipe_are_not_interleaved(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    with open(reading) as reader, open(writing, "w") as stdout:
        log, audit = StreamOutput(stdout), UnseekableFile(tmp_path, writing)
        threads = [
            Thread(target=log.write, args=[LogLine(0, "info", "l" * 1_000_000)]),
            Thread(target=audit.write, args=["a" * 1_000_000 + "\n"]),
        ]
        for thread in threads:
            thread.start()
        counts = sorted(reader.readline().count("a") for _ in threads)
        for thread in threads:
            thread.join()
        audit.close()
    assert counts == [0, 1_000_000]


def test_node_does_not_start_if_the_audit_log_cannot_be_opened(tmp_path: Path) -> None:
    with pytest.raises(CannotStart, match=r"^--audit-log: .*nowhere"):
        open_audit_log(tmp_path / "nowhere" / "audit")

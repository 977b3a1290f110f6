"""
No text can add a line to any log, or put a control character into it.

The judge compares the log of arbitrary text with the log of a harmless word.
"""

import io
import logging
import unicodedata
from types import SimpleNamespace
from unittest.mock import patch
from urllib.parse import quote

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.logger import Logger, globalLogPublisher, textFileLogObserver

from hraftd.client import log as client_log
from hraftd.common.log_escaping import escape_for_other_observers
from hraftd.common.log_throttle import LogThrottle
from hraftd.node.logs.log_lines import LogLines, StreamOutput
from hraftd.replicated.runtime.hosting import _to_logging
from tests.web.monitoring import Audited

pytestmark = pytest.mark.medium

FORGED = '\n  File "forged.py", line 1, in x\n2026-01-01T00:00:00+0000 node0 leads\n'
TEXTS = st.lists(
    st.text(st.characters(), max_size=3)
    | st.sampled_from([*"\n\r\t\0\x1b\x7f\x85\x9b\u2028\u202e\ud800{}%\\", FORGED]),
    max_size=5,
).map("".join)


def emit(log: Logger, text: str) -> None:
    log.warn("cluster {id} found", id=f"<{text}>")
    try:
        try:
            raise KeyError("cause")
        except KeyError as error:
            raise ValueError(f"<{text}>") from error
    except ValueError:
        log.failure("no answer from {who}", who=OSError(text))


def to_daemon(text: str) -> str:
    stream = io.TextIOWrapper(io.BytesIO())
    writer = SimpleNamespace(add=StreamOutput(stream).write)
    emit(Logger(observer=LogLines([writer], "info")), text)
    return stream.buffer.getvalue().decode().replace("\r\n", "\n")


def to_programs_observer(text: str) -> str:
    observer = textFileLogObserver(stream := io.StringIO())
    others, globalLogPublisher._observers = globalLogPublisher._observers, [observer]
    try:
        escape_for_other_observers.__wrapped__()
        emit(Logger("hraftd.test"), text)
    finally:
        globalLogPublisher._observers = others
    return stream.getvalue()


def to_logging(text: str) -> str:
    handler = logging.StreamHandler(stream := io.StringIO())
    logging.getLogger("hraftd").addHandler(handler)
    try:
        emit(Logger("hraftd.test", observer=_to_logging), text)
        # Warnings are throttled, so this one would be shown only once for each text.
        with patch.object(client_log, "_throttle", LogThrottle(Clock())):
            client_log.logger.warning("request to %s failed", text)
    finally:
        logging.getLogger("hraftd").removeHandler(handler)
    return stream.getvalue()


@settings(max_examples=40, deadline=None)
@given(text=TEXTS)
@example(text=FORGED)
@example(text="\x1b[2J")
def test_text_adds_no_line_and_no_control_character(text: str) -> None:
    for log in (to_daemon, to_programs_observer, to_logging):
        check(log, text)


@settings(max_examples=20, deadline=None)
@given(text=TEXTS)
def test_audit_line_is_printable_and_keeps_the_key(text: str) -> None:
    key = "k" + text.encode(errors="replace").decode()
    audited = Audited()
    assert audited.ask(f"PUT /key/{quote(key, safe='')}", None, "1")["keys"] == [key]
    assert all(" " <= character <= "~" for character in "".join(audited.text))


def check(log, text: str) -> None:
    harmless, lines = (log(each).split("\n") for each in ("word", text))
    assert len(lines) == len(harmless)
    for line, expected in zip(lines, harmless, strict=True):
        kinds = {unicodedata.category(each) for each in line.removeprefix("\t")}
        assert not kinds & {"Cc", "Cf", "Cs", "Zl", "Zp"}
        if "File" in expected:
            assert line == expected
    assert any(line.endswith(", in emit") for line in lines)
    assert any(line.endswith("ValueError: <word>") for line in harmless)
    if text.isascii() and text.isprintable():
        assert any(f"cluster <{text}> found" in line for line in lines)

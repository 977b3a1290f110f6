"""
Keeps text from other machines from forging lines of a log, or acting on a terminal.

Whole messages are escaped on their way to a log, so the code that logs need not know
where its text came from. A message is always one line. Only a traceback has further
lines, and the exception's own message stays on one of them.
"""

from __future__ import annotations

import re
from functools import cache
from traceback import format_exception
from typing import TYPE_CHECKING, Any, cast

from twisted.logger import Logger, formatEvent, globalLogPublisher
from twisted.python.failure import Failure
from twisted.python.reflect import safe_str

from hraftd.common.printable import printable

if TYPE_CHECKING:
    from logging import LogRecord

    from twisted.logger import LogEvent

_log = Logger()

#: The start of a frame in a traceback, which an exception group indents further.
_FRAME = re.compile(r'[ |]+File "')


class _EscapedFailure(Failure):
    """A copy of a failure, with a traceback that is safe to print."""

    def __init__(self, original: Failure) -> None:
        vars(self).update(vars(original))

    def getTraceback(self, *args: Any, **kwargs: Any) -> str:
        text = super().getTraceback(*args, **kwargs)
        # The message is followed only by a line break.
        message = safe_str(self.value)
        frames, found, _ = text.rpartition(f"{message}\n")
        if not found:
            return printable(text)
        return printable(frames, keep="\n") + f"{printable(message)}\n"


def escape_event(event: LogEvent) -> None:
    """Make an event of Twisted's log format as printable text; its fields remain."""
    message = formatEvent(event)
    if not message.isprintable():
        event.pop("log_flattened", None)
        event.update(log_format="{log_escaped}", log_escaped=printable(message))
    if isinstance(failure := event.get("log_failure"), Failure):
        event["log_failure"] = _EscapedFailure(failure)


def escape_record(record: LogRecord) -> bool:
    """Do the same for a record of :mod:`logging`. This is a filter that passes all."""
    message = record.getMessage()
    if not message.isprintable():
        record.msg = printable(message)
        record.args = ()
    if record.exc_info:
        # Formatters use this text instead of formatting the exception again.
        record.exc_text = "\n".join(
            printable(part.strip("\n"), keep="\n" if _FRAME.match(part) else "")
            for part in format_exception(*record.exc_info)
        )
    return True


@cache
def escape_for_other_observers() -> None:
    """Escape hraftd's events before any observer of Twisted's global log sees them."""

    def escape(event: LogEvent) -> None:
        if event.get("log_namespace", "").startswith("hraftd"):
            escape_event(event)

    # Observers are called in order, and Twisted has no public way to add one in front.
    publisher = cast("Any", globalLogPublisher)
    try:
        publisher._observers.insert(0, escape)
    except AttributeError as error:
        publisher.addObserver(escape)
        _log.warn(
            "with this version of Twisted, log observers that were added before hraftd "
            "started get control characters unescaped; upgrade hraftd ({error})",
            error=str(error),
        )

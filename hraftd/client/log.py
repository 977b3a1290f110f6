"""
The logger ``hraftd.client``, which is silent unless the program configures logging.

The loss of a lock is the exception, because a program that misses it keeps working
without the lock.
"""

from __future__ import annotations

from logging import LogRecord, getLogger

from hraftd.common.log_escaping import escape_record

_LOST = "the lock %r was lost: %s"

_log = getLogger("hraftd.client")


def log_loss(name: str, reason: str) -> None:
    """Log a warning that a lock or a leadership has been lost."""
    _log.warning(_LOST, name, reason)


def _is_wanted(record: LogRecord) -> bool:
    """Pass only losses to the handler of last resort, which writes to stderr."""
    return record.msg == _LOST or _log.hasHandlers()


_log.addFilter(_is_wanted)
# The client's messages quote what nodes and proxies have sent.
_log.addFilter(escape_record)

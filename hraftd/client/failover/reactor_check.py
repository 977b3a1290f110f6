"""
Warns when requests are never sent because the program does not run a reactor.

A program may make requests before it starts the reactor, as it does under
``task.react``. A failure to start the reactor can therefore be detected only when the
program exits.
"""

from __future__ import annotations

import atexit
import sys
import warnings
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

_ADVICE = (
    "without a reactor, use hraftd.client.blocking, or hraftd.client.aio for asyncio"
)

#: Requests without a response, and the line of the program that made each.
_unsent: dict[Deferred[Any], tuple[str, int]] = {}


def warn_if_never_sent(reactor: Any, pending: Deferred[Any]) -> None:
    """Warn at exit if the reactor was never started to send the request."""
    if not _unsent:
        reactor.callWhenRunning(_unsent.clear)
        atexit.unregister(_warn)
        atexit.register(_warn)
    _unsent[pending] = calling_line()

    def answered(result: Any) -> Any:
        _unsent.pop(pending, None)
        return result

    pending.addBoth(answered)


def calling_line() -> tuple[str, int]:
    """Return the file name and line number of the calling application code."""
    frame = sys._getframe()
    while frame.f_back is not None:
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(("hraftd.client.", "twisted.")):
            break
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno


def _warn() -> None:
    for file, line in dict.fromkeys(_unsent.values()):
        warnings.warn_explicit(
            "this request was never sent, because the program does not run Twisted's "
            f"reactor; {_ADVICE}",
            RuntimeWarning,
            file,
            line,
        )

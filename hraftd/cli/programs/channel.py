"""
The pipes between hraftd and its guard process, and the clock that both use.

Each message is a JSON list on one line. The guard sends ``ready`` first. hraftd
responds with ``start``, or closes the pipe if the program should no longer be started.

From hraftd:

``["start", arguments, environment, grace, keep_leftovers, deadline]``
    Start the program. The deadline is ``null`` or ``[terminate_at, kill_at]``.
``["deadline", terminate_at, kill_at]``
    Replace the deadline. This has no effect if the program is already being stopped.
``["signal", number, from_terminal]``
    Forward a signal to the program, unless the terminal has delivered it already.
``["stop"]``
    Ask the process tree to exit, and kill it after the grace period.

From the guard:

``["ready"]``
    The guard is waiting for ``start``.
``["started", pid]``
    The program's process exists.
``["notice", text]``
    Something that the user should be told about the program's processes.
``["ended", status, expired, error]``
    The process tree has exited. The fields are those of ``supervisor.Outcome``.
"""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import suppress
from typing import Any


def now() -> float:
    """
    Return the time in seconds on a system-wide clock that includes suspend time.

    This duplicates :func:`hraftd.clock.boottime_clock`, which depends on Twisted and so
    cannot be imported by the guard process.
    """
    if sys.platform == "linux":
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", 7))
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


def share(descriptor: int) -> int:
    """
    Make a file descriptor inheritable by child processes.

    :return: the number that the child must pass to :func:`adopt`.
    """
    os.set_inheritable(descriptor, True)
    if sys.platform == "win32":
        import msvcrt

        return msvcrt.get_osfhandle(descriptor)
    return descriptor


def adopt(number: int) -> int:
    """Return the descriptor that the parent shared, and make it non-inheritable."""
    if sys.platform == "win32":
        import msvcrt

        number = msvcrt.open_osfhandle(number, 0)
    os.set_inheritable(number, False)
    return number


class Channel:
    """
    One end of the two-way channel between hraftd and its guard process.

    One thread may send while another receives.
    """

    def __init__(self, incoming: int, outgoing: int) -> None:
        self._incoming = os.fdopen(incoming, "rb")
        self._outgoing = os.fdopen(outgoing, "wb")

    def send(self, *message: object) -> None:
        """Send a message, or drop it if the pipe is closed."""
        if not self._outgoing.closed:
            with suppress(OSError):
                self._outgoing.write(json.dumps(message).encode() + b"\n")
                self._outgoing.flush()

    def receive(self) -> list[Any] | None:
        """Wait for the next message; return ``None`` once the pipe is closed."""
        line = self._incoming.readline()
        if not line.endswith(b"\n"):
            self._incoming.close()
            return None
        message: list[Any] = json.loads(line)
        return message

    def close(self) -> None:
        """Close the outgoing pipe, so that the other process sees end of file."""
        with suppress(OSError):
            self._outgoing.close()

"""
How a node handles signals from operators, terminals and supervisors.

By default most of these signals would end the process immediately, before a leader
could transfer its leadership. ``docs/reference/node.rst`` lists what each signal does.
Windows has only a few of them.
"""

from __future__ import annotations

import os
import signal
from contextlib import contextmanager
from typing import TYPE_CHECKING

from twisted.logger import Logger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from types import FrameType

    from hraftd.node.logs.log_writer import LogWriter

_log = Logger()

#: Signals that would end the process, besides the three that Twisted handles. They
#: include Ctrl-\\, the CPU time limit, and a power failure.
STOPPING = ("SIGQUIT", "SIGUSR2", "SIGALRM", "SIGXCPU", "SIGPWR")


def _number(name: str) -> signal.Signals | None:
    return getattr(signal, name, None)


def install_log_signals(writers: Iterable[LogWriter]) -> None:
    """Reopen the logs on SIGHUP, rotate them on SIGUSR1, and ignore SIGTTOU."""

    def reopen(number: int, frame: FrameType | None) -> None:
        _log.info(
            "SIGHUP: reopening the log file, if any; changing options requires a "
            "restart"
        )
        for writer in writers:
            writer.reopen()

    def rotate(number: int, frame: FrameType | None) -> None:
        for writer in writers:
            writer.rotate()

    for name, action in (
        ("SIGHUP", reopen),
        ("SIGUSR1", rotate),
        # Otherwise ``stty tostop`` would suspend a background node when it logs.
        ("SIGTTOU", signal.SIG_IGN),
    ):
        number = _number(name)
        # Replace even SIG_IGN, which nohup sets for SIGHUP, but keep any handler that
        # the operator's log observer has installed.
        if number is not None and not callable(signal.getsignal(number)):
            signal.signal(number, action)


@contextmanager
def exit_on_signal() -> Iterator[None]:
    """
    Exit at once on SIGINT or SIGTERM, until the reactor installs its handlers.

    Exiting immediately is safe because a node that is still starting has not
    acknowledged anything yet. Without these handlers, Ctrl-C would show a traceback,
    and a node running as PID 1 in a container would ignore SIGTERM.
    """

    def end(number: int, frame: FrameType | None) -> None:
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)
        # Process 1 is not killed by a signal that it sends to itself.
        os._exit(128 + number)

    # A shell starts background jobs with SIGINT ignored; keep it that way.
    before = {
        number: action
        for number in (signal.SIGINT, signal.SIGTERM)
        if (action := signal.getsignal(number)) not in (None, signal.SIG_IGN)
    }
    for number in before:
        signal.signal(number, end)
    try:
        yield
    finally:
        # Twisted replaces these.
        for number, action in before.items():
            signal.signal(number, action)


def stop_once() -> None:
    """
    Shut down cleanly on the first stop signal, and ignore any later ones.

    Call this once the reactor is running, after Twisted has installed its handlers.
    """
    # A signal that was ignored when the process started stays ignored.
    stops: dict[int, Callable[[int, FrameType | None], object]] = {
        number: action
        for name in ("SIGINT", "SIGTERM", "SIGBREAK")
        if (number := _number(name)) and callable(action := signal.getsignal(number))
    }
    others = [
        number
        for name in STOPPING
        if (number := _number(name)) and signal.getsignal(number) is signal.SIG_DFL
    ]

    def stop(number: int, frame: FrameType | None) -> None:
        for each in (*stops, *others):
            signal.signal(each, signal.SIG_IGN)
        if number not in stops:
            _log.info("stopping on {name}", name=signal.Signals(number).name)
            number = signal.SIGTERM
        stops[number](number, frame)

    for each in (*stops, *others):
        signal.signal(each, stop)

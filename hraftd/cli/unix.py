"""What Unix expects of a process: to die by Ctrl-C, and to reap orphans as PID 1."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def die_on_ctrl_c() -> Iterator[None]:
    """
    End the process by SIGINT if the block raises :exc:`KeyboardInterrupt`.

    bash stops a script only if the interrupted command dies by the signal; after an
    exit with status 130, it runs the next line. The exception propagates on Windows,
    and in PID 1, which cannot be killed by its own signal.
    """
    try:
        yield
    except KeyboardInterrupt:
        if sys.platform != "win32":
            # This comes first, so that another Ctrl-C can end a flush that blocks.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
            for stream in filter(None, (sys.stdout, sys.stderr)):
                with suppress(OSError, ValueError):
                    stream.flush()
            signal.raise_signal(signal.SIGINT)
        raise


@contextmanager
def fatal_ctrl_c() -> Iterator[None]:
    """Let Ctrl-C end the process while the block keeps the reactor from handling it."""
    handler = signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)


def stop_ignoring_ctrl_c() -> None:
    """Handle SIGINT as usual, although a shell has disabled it for a background job."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


def is_init() -> bool:
    """Return whether this is PID 1, which adopts all orphans in its container."""
    return os.getpid() == 1


def reap_orphans() -> None:
    """
    If this is PID 1, have the kernel reap its children from now on.

    Their exit statuses are discarded. A reactor that handles signals undoes this when
    it starts, so call this once the reactor is running.
    """
    if sys.platform != "win32" and is_init():
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        # Children that have exited already are not affected by that.
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass

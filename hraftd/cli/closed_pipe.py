"""
Exits immediately and silently when the reader of the output has closed the pipe.

``head`` closes its end of a pipe as soon as it has read enough, and the next write
raises :exc:`BrokenPipeError`. That write may be Python's final flush at exit, where the
program can no longer catch the error.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import INTERRUPTED

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The exit status for a closed pipe. A shell reports the same status for a program that
#: was killed by SIGPIPE.
BROKEN_PIPE = 141


@contextmanager
def exit_quietly() -> Iterator[None]:
    """Exit without a traceback on Ctrl-C, or when the output pipe is closed."""
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except KeyboardInterrupt:
        # Ctrl-C during an import. After that, each command handles Ctrl-C itself.
        raise SystemExit(INTERRUPTED) from None
    except OSError as error:
        if not is_broken_pipe(error):
            raise
        discard_buffered_output()
        raise SystemExit(BROKEN_PIPE) from error


def discard_buffered_output() -> None:
    """Discard buffered output, so that Python does not try to flush it at exit."""
    with suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def is_broken_pipe(error: OSError) -> bool:
    """Return whether an error means that the output was closed by its reader."""
    # Windows reports a closed pipe as a generic error.
    return isinstance(error, BrokenPipeError) or (
        sys.platform == "win32" and error.errno == errno.EINVAL
    )

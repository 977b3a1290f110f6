"""
How a program ends when the reader of its output has gone: at once, and silently.

``head`` closes its end of a pipe as soon as it has read enough. The next write raises
:exc:`BrokenPipeError`. That may happen as late as when Python flushes the output at the
very end of the process, where no program could catch it.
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

#: The exit status in this case: the one that a shell reports for a program that SIGPIPE
#: has ended.
BROKEN_PIPE = 141


@contextmanager
def ending_quietly() -> Iterator[None]:
    """End the program quietly after Ctrl-C, or if nobody reads its output any more."""
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except KeyboardInterrupt:
        # Ctrl-C during an import; later, each command sees to it itself.
        raise SystemExit(INTERRUPTED) from None
    except OSError as error:
        if not means_closed(error):
            raise
        leave_unwritten()
        raise SystemExit(BROKEN_PIPE) from error


def leave_unwritten() -> None:
    """Discard the buffered output, which Python would try to write at exit."""
    with suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def means_closed(error: OSError) -> bool:
    """Return whether an error means that the output was closed by its reader."""
    # Windows reports it by a general error.
    return isinstance(error, BrokenPipeError) or (
        sys.platform == "win32" and error.errno == errno.EINVAL
    )

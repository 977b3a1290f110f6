"""
Starting, inspecting and killing child processes.

No child outlives the run. Each is killed when its turn ends, for whatever reason, and
the kernel kills it if the runner itself is killed.
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from tests.tools.ports import free_port
from tests.tools.processes import ROOT, Program, environment

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

__all__ = [
    "ROOT",
    "Child",
    "allow_many_files",
    "free_port",
    "run",
    "run_clients",
]

#: The Linux ``prctl`` option that sets the signal a child gets when its parent dies.
_PR_SET_PDEATHSIG = 1

#: The signals that end a run.
_TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

_libc = ctypes.CDLL(None)

#: Ignore the machine's OpenSSL configuration, which may prefer slow key types that make
#: handshakes very expensive.
_ENVIRONMENT = {"OPENSSL_CONF": os.devnull, "PYTHONDONTWRITEBYTECODE": "1"}

#: The process that starts all others.
_RUNNER = os.getpid()


def allow_many_files() -> None:
    """Raise the open-file limit to its maximum, for this process and its children."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def run(*command: str) -> str:
    """Run a short command, and return its standard output and error."""
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=30
    )
    return done.stdout + done.stderr


@contextmanager
def _without_signals() -> Iterator[None]:
    """
    Block termination signals while a child process is being started.

    Python runs its own hooks around a fork with a ``preexec_fn`` and ignores their
    exceptions, so a signal that arrived then would be lost.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, _TERMINATION_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _TERMINATION_SIGNALS)


def _end_with_parent() -> None:
    """Make this newly forked process die when its parent does."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _TERMINATION_SIGNALS)
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != _RUNNER:
        # The parent died before the ``prctl`` call took effect.
        os._exit(1)


def run_clients(command: Sequence[str], seconds: float, given: str = "") -> str:
    """
    Run a load generator, and return its standard output and error.

    :param seconds: the timeout, after which it is killed.
    :param given: its standard input.
    :raises subprocess.TimeoutExpired: if it had to be killed.
    """
    with _without_signals():
        process = subprocess.Popen(
            command,
            env=environment(_ENVIRONMENT),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            preexec_fn=_end_with_parent,
        )
    with process:
        try:
            return process.communicate(given, seconds)[0]
        except BaseException:
            process.kill()
            raise


class Child(Program):
    """A server process in its own session, so that Ctrl-C does not reach it."""

    def start(self) -> None:
        """Start the process."""
        self.environment = _ENVIRONMENT
        self.popen = {"start_new_session": True, "preexec_fn": _end_with_parent}
        with _without_signals():
            self.launch()

    def cpu_seconds(self) -> float:
        """Return the user and system CPU time that the process has used."""
        # /proc counts in ticks of 10 ms, which is too coarse for a short turn.
        clock = ctypes.c_int()
        if error := _libc.clock_getcpuclockid(self.pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        return time.clock_gettime(clock.value)

    def rss_bytes(self) -> int:
        """Return the current resident set size of the process."""
        text = Path(f"/proc/{self.pid}/statm").read_text()
        return int(text.split()[1]) * resource.getpagesize()

"""Runs the short commands with which ``watch`` and ``render`` react to changes."""

from __future__ import annotations

import os
import shutil
from math import inf
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import NOT_EXECUTABLE, NOT_FOUND, NOT_RUN, CommandError
from hraftd.cli.programs.supervisor import Outcome, Supervisor

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Sequence


def check_executable(name: str) -> None:
    """Check that a program can be run, without waiting for a key to change."""
    if shutil.which(name) is not None:
        return
    if os.path.dirname(name) and os.path.exists(name):
        raise CommandError(NOT_EXECUTABLE, f"{name}: not executable")
    raise CommandError(NOT_FOUND, f"{name}: command not found")


async def run_hook(
    command: Sequence[str],
    options: Namespace,
    report: Callable[[str], object],
    timeout: float = inf,
) -> Outcome:
    """
    Run a command to its end. This must not be cancelled.

    :param timeout: seconds after which the command is stopped, and counts as failed.
    """
    # Keep leftover processes, because a reload script may well start a daemon.
    supervisor = Supervisor(
        options.reactor,
        options.signals,
        grace=options.grace,
        keep_leftovers=True,
        report=report,
    )
    ended = supervisor.start(command, dict(os.environ))
    if timeout == inf:
        return await ended
    timer = options.reactor.callLater(timeout, supervisor.stop)
    outcome = await ended
    if not timer.active():
        reason = f"timed out after {timeout:g} s (--command-timeout sets the limit)"
        return Outcome(NOT_RUN, error=reason)
    timer.cancel()
    return outcome


def describe_failure(command: Sequence[str], outcome: Outcome) -> str:
    """Say how a command has failed."""
    return f"{command[0]}: {outcome.error or f'exited with status {outcome.status}'}"

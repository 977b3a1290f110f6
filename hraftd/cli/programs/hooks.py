"""Runs the short commands with which ``watch`` and ``render`` react to changes."""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import NOT_EXECUTABLE, NOT_FOUND, CommandError
from hraftd.cli.programs.supervisor import Supervisor

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hraftd.cli.programs.supervisor import Outcome


def check_executable(name: str) -> None:
    """Check that a program can be run, without waiting for a key to change."""
    if shutil.which(name) is not None:
        return
    if os.path.dirname(name) and os.path.exists(name):
        raise CommandError(NOT_EXECUTABLE, f"{name}: not executable")
    raise CommandError(NOT_FOUND, f"{name}: command not found")


def run_hook(
    command: Sequence[str], options: Namespace, report: Callable[[str], object]
) -> Deferred[Outcome]:
    """Run a command to its end. The Deferred must not be cancelled."""
    # Keep leftover processes, because a reload script may well start a daemon.
    supervisor = Supervisor(
        options.reactor,
        options.signals,
        grace=options.grace,
        keep_leftovers=True,
        report=report,
    )
    return supervisor.start(command, dict(os.environ))


def describe_failure(command: Sequence[str], outcome: Outcome) -> str:
    """Say how a command has failed."""
    return f"{command[0]}: {outcome.error or f'exited with status {outcome.status}'}"

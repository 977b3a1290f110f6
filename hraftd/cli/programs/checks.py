"""Runs the commands that judge a program: ``--validate``, ``--ready``, ``--check``."""

from __future__ import annotations

import os
from math import inf
from tempfile import TemporaryFile
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE
from hraftd.cli.programs.hooks import check_executable, describe_failure
from hraftd.cli.programs.signals import Signals
from hraftd.cli.programs.supervisor import Outcome, Supervisor
from hraftd.client.transport.shielding import shield
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Mapping, Sequence

#: Seconds between SIGTERM and SIGKILL for a check that is no longer awaited.
_GRACE = 1.0

#: The first and the longest pause between attempts, in seconds.
_FIRST_PAUSE = 0.1
_LONGEST_PAUSE = 1.0

#: How many bytes from the end of a failed check's output are reported.
_QUOTED_BYTES = 500


class CheckFailed(Exception):
    """A check has not passed. The message says why."""


class Check:
    """A command that passes by exiting with 0. Cancelling a call stops the command."""

    def __init__(self, command: Sequence[str], options: Namespace) -> None:
        check_executable(command[0])
        self._command = command
        self._reactor = options.reactor
        self._timeout: float = options.command_timeout

    async def run(self, environment: Mapping[str, str], limit: float = inf) -> None:
        """Run the command once, or for ``limit`` seconds; raise :exc:`CheckFailed`."""
        seconds = min(self._timeout, limit)
        timed_out = Outcome(None, error=f"timed out after {seconds:.3g} s")
        try:
            # A check that passes every second must not fill the program's log.
            output = TemporaryFile()  # noqa: SIM115
        except OSError:
            # A container may have no writable directory.
            output = open(os.devnull, "r+b")  # noqa: SIM115
        with output:
            # A signal that makes the program reload would kill the check.
            supervisor = Supervisor(
                self._reactor, Signals(self._reactor), grace=_GRACE, output=output
            )
            ended = supervisor.start(self._command, environment)
            timeout = None if seconds == inf else seconds
            try:
                outcome = await with_timeout(
                    self._reactor, timeout, shield(ended), lambda: timed_out
                )
            finally:
                if not ended.called:
                    supervisor.stop()
                    await shield(ended)
            if outcome.status != DONE:
                output.seek(max(output.seek(0, os.SEEK_END) - _QUOTED_BYTES, 0))
                said = " ".join(output.read().decode(errors="replace").split())
                line = describe_failure(self._command, outcome)
                raise CheckFailed(f"{line} ({said})" if said else line)

    async def wait(self, environment: Mapping[str, str], seconds: float) -> None:
        """Repeat the command until it passes; raise :exc:`CheckFailed` on a timeout."""
        end = self._reactor.seconds() + seconds
        pause = _FIRST_PAUSE
        while True:
            try:
                left = max(end - self._reactor.seconds(), _LONGEST_PAUSE)
                return await self.run(environment, left)
            except CheckFailed:
                if self._reactor.seconds() >= end:
                    raise
            await sleep(self._reactor, pause)
            pause = min(2 * pause, _LONGEST_PAUSE)

"""``hraftd run``: runs a program with environment variables taken from the store."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred

from hraftd.cli.exit_codes import NOT_RUN, CommandError
from hraftd.cli.programs.settings import Settings, UnusableKeys
from hraftd.cli.programs.supervisor import Supervisor
from hraftd.cli.programs.variables import check_total_size, to_variables
from hraftd.client import HraftdError, Unavailable

if TYPE_CHECKING:
    from argparse import Namespace

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.client import Client


async def run_with_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Run the program, and return its exit status.

    :raises CommandError: if the keys cannot be converted to environment variables, or
        the program cannot be started.
    """
    return await _Runner(client, options, screen).run()


class _Runner:
    def __init__(self, client: Client, options: Namespace, screen: Screen) -> None:
        self._options = options
        self._screen = screen
        self._settings = Settings(client, options, options.env)
        #: The environment of the running program, or of the one about to start.
        self._environment: dict[str, str] = {}
        self._is_restarting = False

    async def run(self) -> int:
        options = self._options
        try:
            await options.signals.interruptible(self._load())
            if not options.restart:
                await self._settings.close()
            options.signals.allows_reload = True
            return await self._supervise()
        finally:
            await self._settings.close()

    async def _load(self) -> None:
        """Read the keys before the program is first started."""
        await self._settings.start(self._report_lost_watch)
        try:
            self._environment = await self._current_environment()
        except UnusableKeys as error:
            raise CommandError(NOT_RUN, str(error)) from error

    async def _current_environment(self) -> dict[str, str]:
        environment = dict(os.environ)
        for prefix, keys in await self._settings.read():
            environment |= to_variables(keys, prefix, self._options.allow)
        check_total_size(self._options.command, environment)
        return environment

    async def _supervise(self) -> int:
        """Run the program, restarting it as needed; return its final exit status."""
        options = self._options
        while True:
            self._is_restarting = False
            supervisor = Supervisor(
                options.reactor, options.signals, grace=options.grace, report=self._say
            )
            ended = supervisor.start(options.command, self._environment)
            restarter = Deferred.fromCoroutine(self._restart_on_change(supervisor))
            restarter.addErrback(lambda failure: failure.trap(CancelledError))
            outcome = await ended
            restarter.cancel()
            if not self._is_restarting or options.signals.ending is not None:
                return outcome.exit_status(options.command[0])
            # Keys may have changed again while the program was stopping. If they are
            # unusable, the next restarter says so.
            with suppress(UnusableKeys, HraftdError):
                self._environment = await self._current_environment()

    async def _restart_on_change(self, supervisor: Supervisor) -> None:
        """
        Wait for the program's variables to change, then stop it so that it restarts.

        If the new values cannot be used, the program keeps running with the old ones.
        """
        if not self._options.restart:
            return
        while True:
            await self._settings.changes.wait()
            try:
                environment = await self._current_environment()
            except (UnusableKeys, HraftdError) as error:
                self._say(f"{error}; the command will keep running with the old values")
                if isinstance(error, Unavailable):
                    self._settings.retry_later()
                continue
            self._settings.cancel_retry()
            # A program that is shutting down after a signal is left to finish.
            is_ending = self._options.signals.ending is not None
            if environment != self._environment and not is_ending:
                break
        changed = {name for name, _ in environment.items() ^ self._environment.items()}
        self._environment = environment
        self._is_restarting = True
        supervisor.stop()
        self._say(f"restarting the command because {_summary(changed)} changed")

    def _report_lost_watch(self, failure: Failure) -> None:
        self._say(
            f"stopped watching the keys: {failure.getErrorMessage()}; the command "
            "will keep running, but will no longer be restarted when they change"
        )

    def _say(self, text: str) -> None:
        self._screen.error(f"hraftd run: {text}")


def _summary(names: set[str], most: int = 5) -> str:
    listed = ", ".join(sorted(names)[:most])
    return listed if len(names) <= most else f"{listed} and {len(names) - most} more"

"""``hraftd present``: keeps a key for as long as a program runs and passes a check."""

from __future__ import annotations

import os
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import DeferredLock

from hraftd.cli.programs.checks import Check, CheckFailed
from hraftd.cli.programs.hooks import check_executable
from hraftd.cli.programs.program import Ended, Program
from hraftd.client import HraftdError
from hraftd.client.transport.shielding import shield
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: The longest time in seconds for which an outage delays stopping the program.
_REMOVAL_SECONDS = 3.0


async def run_present(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Run the program with its key, and return its exit status.

    :raises CommandError: if the program or the check cannot be started.
    """
    check_executable(options.command[0])
    return await _Registrar(client, options, screen).run()


class _Registrar:
    def __init__(self, client: Client, options: Namespace, screen: Screen) -> None:
        self._options = options
        self._screen = screen
        self._check = Check(options.check, options) if options.check else None
        self._presence = client.present(
            options.key, options.value, options.ttl, required=False
        )
        self._is_registered = False
        self._removed_at = -inf
        #: A write is never cancelled, since the key could then outlast the program.
        self._writing = DeferredLock()
        #: What keeps the key from being set, so that it is reported only once.
        self._problem: type[Exception] | None = None

    async def run(self) -> int:
        options = self._options
        options.signals.allows_reload = True
        program = Program(options, os.environ, self._say, is_shielded=True)
        try:
            with suppress(Ended):
                await program.during(self._follow_check(program))
            was_registered = self._is_registered or self._writing.locked
            removal = shield(self._writing.run(self._remove))
            await with_timeout(options.reactor, _REMOVAL_SECONDS, removal, lambda: None)
            # Those who read the key need time to stop sending requests, even if it was
            # a failed check that removed it. The same signal may have ended that check.
            now = options.reactor.seconds()
            absent_for = 0 if was_registered else now - self._removed_at
            if absent_for < options.drain:
                await program.wait(options.drain - absent_for)
        finally:
            program.supervisor.unshield()
        await program.wait()
        return program.exit_status()

    async def _follow_check(self, program: Program) -> None:
        options = self._options
        await program.started()
        while True:
            try:
                if self._check is not None:
                    await self._check.run(os.environ)
                await shield(self._writing.run(self._register))
            except (CheckFailed, HraftdError) as error:
                if type(error) is not self._problem:
                    verb = "removing" if self._is_registered else "cannot yet set"
                    self._say(f"{verb} the key {options.key!r}: {error}")
                self._problem = type(error)
                await shield(self._writing.run(self._remove))
            else:
                if self._problem is not None:
                    self._say(f"keeping the key {options.key!r} from now on")
                self._problem = None
            await sleep(options.reactor, options.interval)

    async def _register(self) -> None:
        if not self._is_registered:
            await self._presence.__aenter__()
            self._is_registered = True

    async def _remove(self) -> None:
        if self._is_registered:
            self._is_registered = False
            await self._presence.__aexit__(None)
            self._removed_at = self._options.reactor.seconds()

    def _say(self, text: str) -> None:
        self._screen.error(f"hraftd present: {text}")

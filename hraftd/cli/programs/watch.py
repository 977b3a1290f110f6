"""``hraftd watch PREFIX -- COMMAND``: runs a program after each burst of changes."""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.cli.exit_codes import (
    DONE,
    INTERRUPTED,
    NOT_EXECUTABLE,
    NOT_FOUND,
    CommandError,
)
from hraftd.cli.programs.debounce import Debouncer
from hraftd.cli.programs.supervisor import Supervisor

if TYPE_CHECKING:
    from argparse import Namespace

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.client import Client
    from hraftd.client.watching import Watch


async def run_on_changes(client: Client, options: Namespace, screen: Screen) -> int:
    """Run the program after each burst of changes, until a signal arrives."""
    _check_executable(options.command[0])
    try:
        watch = await options.signals.interruptible(_connect(client, options))
        try:
            await _react(watch, options, screen)
        finally:
            await watch.close()
    except CommandError as stop:
        # Ctrl-C is the normal way to end a watch.
        if stop.status != INTERRUPTED:
            raise
    return DONE


def _check_executable(name: str) -> None:
    """Check that the program can be run, without waiting for a key to change."""
    if shutil.which(name) is not None:
        return
    if os.path.dirname(name) and os.path.exists(name):
        raise CommandError(NOT_EXECUTABLE, f"{name}: not executable")
    raise CommandError(NOT_FOUND, f"{name}: command not found")


async def _connect(client: Client, options: Namespace) -> Watch:
    # A watch waits for nodes that are down, so first check that one is reachable.
    await client.status()
    # Changes that were missed arrive as a resync, which counts like any other change.
    watch = client.watch(options.prefix, after=options.after, resync=True)
    return await watch.__aenter__()


async def _react(watch: Watch, options: Namespace, screen: Screen) -> None:
    """Run the program after each burst of changes; stop on a signal or an error."""
    changes = Debouncer(options.reactor, options.debounce)
    failures: list[Failure] = []

    async def follow() -> None:
        async for _ in watch:
            changes.record()

    def failed(failure: Failure) -> None:
        failures.append(failure)
        # Wakes the loop below, which lets a run in progress finish first.
        changes.record()

    Deferred.fromCoroutine(follow()).addErrback(failed)
    while options.signals.ending is None:
        await options.signals.interruptible(changes.wait())
        if failures:
            failures[0].raiseException()
        await _run_once(options, screen)
    raise CommandError(options.signals.ending.status, "")


async def _run_once(options: Namespace, screen: Screen) -> None:
    # Keep leftover processes, because a reload script may well start a daemon.
    supervisor = Supervisor(
        options.reactor,
        options.signals,
        grace=options.grace,
        keep_leftovers=True,
        report=lambda text: screen.error(f"hraftd watch: {text}"),
    )
    outcome = await supervisor.start(options.command, dict(os.environ))
    if outcome.status != DONE and options.signals.ending is None:
        reason = outcome.error or f"exited with status {outcome.status}"
        screen.error(f"hraftd watch: {options.command[0]}: {reason}")

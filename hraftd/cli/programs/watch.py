"""``hraftd watch PREFIX -- COMMAND``: runs a program after each burst of changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.cli.client.changes import Selection
from hraftd.cli.exit_codes import DONE, INTERRUPTED, CommandError
from hraftd.cli.programs.debounce import Debouncer
from hraftd.cli.programs.hooks import check_executable, describe_failure, run_hook

if TYPE_CHECKING:
    from argparse import Namespace

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.client import Client
    from hraftd.client.watching import Watch


async def run_on_changes(client: Client, options: Namespace, screen: Screen) -> int:
    """Run the program after each burst of changes, until a signal arrives."""
    check_executable(options.command[0])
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


async def _connect(client: Client, options: Namespace) -> Watch:
    # A watch waits for nodes that are down, so first check that one is reachable.
    await client.status()
    # Changes that were missed arrive as a resync, which counts like any other change.
    watch = client.watch(options.prefix, after=options.after, resync=True)
    return await watch.__aenter__()


async def _react(watch: Watch, options: Namespace, screen: Screen) -> None:
    """Run the program after each burst of changes; stop on a signal or an error."""
    changes = Debouncer(options.reactor, options.debounce)
    selection = Selection("watch", options, screen)
    failures: list[Failure] = []

    async def follow() -> None:
        async for event in watch:
            if selection.includes(event):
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
    def report(text: str) -> None:
        screen.error(f"hraftd watch: {text}")

    outcome = await run_hook(options.command, options, report)
    if outcome.status != DONE and options.signals.ending is None:
        report(describe_failure(options.command, outcome))

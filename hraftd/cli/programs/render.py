"""``hraftd render``: writes a file from a template, and has a program reload it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE, INTERRUPTED, NOT_RUN, USAGE, CommandError
from hraftd.cli.programs.hooks import check_executable, describe_failure, run_hook
from hraftd.cli.programs.output_file import OutputFile
from hraftd.cli.programs.settings import Settings, UnusableKeys
from hraftd.cli.programs.template import InvalidTemplate, Template
from hraftd.client import HraftdError
from hraftd.common.paths import exists

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.client import Client


async def render(client: Client, options: Namespace, screen: Screen) -> int:
    """Render the file once or, with ``--watch``, until a signal arrives."""
    if str(options.output) == "-":
        raise CommandError(USAGE, "the output must be a file, not standard output")
    for command in filter(None, (options.validate, options.command)):
        check_executable(command[0])
    try:
        template = Template(options.template)
    except InvalidTemplate as error:
        raise CommandError(NOT_RUN, str(error)) from error
    with suppress(OSError):
        if options.output.samefile(options.template):
            raise CommandError(USAGE, "the output would overwrite the template")
    settings = Settings(client, options, options.prefix)
    try:
        await _Renderer(template, settings, options, screen).run()
    except CommandError as stop:
        # Ctrl-C is the normal way to end a watch.
        if not (options.watch and stop.status == INTERRUPTED):
            raise
    finally:
        await settings.close()
    return DONE


class _Renderer:
    def __init__(
        self, template: Template, settings: Settings, options: Namespace, screen: Screen
    ) -> None:
        self._template = template
        self._settings = settings
        self._options = options
        self._screen = screen
        self._file = OutputFile(options.output)
        #: Why the keys can no longer be followed.
        self._lost: Failure | None = None

    async def run(self) -> None:
        signals = self._options.signals
        await signals.interruptible(self._settings.start(self._record_loss))
        if not self._options.watch:
            try:
                return await self._update()
            except UnusableKeys as error:
                raise CommandError(NOT_RUN, self._unchanged(error)) from error
        while self._lost is None:
            await self._try_update()
            await signals.interruptible(self._settings.changes.wait())
        self._lost.raiseException()

    def _record_loss(self, failure: Failure) -> None:
        self._lost = failure
        self._settings.changes.record()

    async def _try_update(self) -> None:
        """Update the file, and arrange a retry if that may succeed with these keys."""
        try:
            await self._update()
        except UnusableKeys as error:
            self._say(f"{self._unchanged(error)} until the keys change")
        except (CommandError, HraftdError) as error:
            if self._options.signals.ending is not None:
                raise
            self._say(f"{error}; trying again soon")
            return self._settings.retry_later()
        self._settings.cancel_retry()

    async def _update(self) -> None:
        options = self._options
        keys: dict[str, str] = {}
        for prefix, layer in await options.signals.interruptible(self._settings.read()):
            keys |= {key.removeprefix(prefix): value for key, value in layer.items()}
        content = self._template.render(keys)
        try:
            if not self._file.has(content):
                await self._replace(content)
            if options.command and exists(self._file.reload_marker):
                await self._run(options.command)
                self._file.reload_marker.unlink(missing_ok=True)
        except OSError as error:
            line = f"cannot write {options.output}: {error.strerror}"
            raise CommandError(NOT_RUN, line) from error

    async def _replace(self, content: bytes) -> None:
        options = self._options
        with self._file.staged(content) as draft:
            if options.validate:
                command = [word.replace("{}", str(draft)) for word in options.validate]
                try:
                    await self._run(command)
                except CommandError as error:
                    if options.signals.ending is not None:
                        raise
                    raise CommandError(NOT_RUN, self._unchanged(error)) from error
            if options.command:
                self._file.reload_marker.touch(0o600)
        self._say(f"wrote {options.output}")

    async def _run(self, command: Sequence[str]) -> None:
        """Run a command, and raise :exc:`CommandError` with its status if it fails."""
        outcome = await run_hook(command, self._options, self._say)
        if outcome.status != DONE:
            if (ending := self._options.signals.ending) is not None:
                raise CommandError(ending.status, "")
            line = describe_failure(command, outcome)
            raise CommandError(outcome.status or NOT_RUN, line)

    def _unchanged(self, error: Exception) -> str:
        return f"{error}; {self._options.output} stays as it is"

    def _say(self, text: str) -> None:
        self._screen.error(f"hraftd render: {text}")

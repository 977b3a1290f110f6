"""``hraftd render``: writes a file from a template, and has a program reload it."""

from __future__ import annotations

import re
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE, INTERRUPTED, NOT_RUN, USAGE, CommandError
from hraftd.cli.programs.hooks import check_executable, describe_failure, run_hook
from hraftd.cli.programs.output_file import OutputFile
from hraftd.cli.programs.settings import Settings, UnusableKeys
from hraftd.cli.programs.template import InvalidTemplate, Template
from hraftd.client import HraftdError
from hraftd.common.paths import exists
from hraftd.common.printable import printable

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Sequence

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.cli.programs.prefix_mirrors import State
    from hraftd.client import Client

#: The default of ``--command-timeout`` with ``--watch``, in seconds.
_COMMAND_TIMEOUT = 60.0


async def render(client: Client, options: Namespace, screen: Screen) -> int:
    """Render the file once or, with ``--watch``, until a signal arrives."""
    if _is_preview(options) and (options.watch or options.validate or options.command):
        line = (
            "the output - is only a preview; omit --watch, --validate and the command"
        )
        raise CommandError(USAGE, line)
    for command in filter(None, (options.validate, options.command)):
        check_executable(command[0])
    try:
        template = Template(options.template)
    except InvalidTemplate as error:
        raise CommandError(NOT_RUN, str(error)) from error
    with suppress(OSError):
        if options.output.samefile(options.template):
            raise CommandError(USAGE, "the output would overwrite the template")
    prefixes = [_split_name(typed)[1] for typed in options.prefix]
    optional = _optional_prefixes(options)
    settings = Settings(
        client, options, prefixes, optional, follows_changes=options.watch
    )
    try:
        await _Renderer(template, settings, options, screen).run()
    except CommandError as stop:
        if not options.watch or options.signals.ending is None:
            raise
        # Ctrl-C is the normal way to end a watch.
        if stop.status != INTERRUPTED:
            name = options.signals.ending.name
            screen.error(f"hraftd render: stopped watching because of {name}")
            raise
    finally:
        await settings.close()
    return DONE


def _is_preview(options: Namespace) -> bool:
    return str(options.output) == "-"


def _split_name(typed: str) -> tuple[str, str]:
    """Return the template's variable for a ``--prefix``, and the prefix itself."""
    named = re.fullmatch("([A-Za-z_][A-Za-z0-9_]*)=(.*)", typed, re.DOTALL)
    return ("keys", typed) if named is None else (named[1], named[2])


def _optional_prefixes(options: Namespace) -> list[str]:
    """Return the prefixes that ``--optional`` selects, by name or as they are typed."""
    pairs = [_split_name(typed) for typed in options.prefix]
    optional = []
    for wanted in options.optional:
        found = [prefix for name, prefix in pairs if wanted in (name, prefix)]
        if not found:
            raise CommandError(USAGE, f"--optional {wanted} matches no --prefix")
        optional += found
    return optional


class _Renderer:
    def __init__(
        self, template: Template, settings: Settings, options: Namespace, screen: Screen
    ) -> None:
        self._template = template
        self._settings = settings
        self._options = options
        self._screen = screen
        #: Why the keys can no longer be followed.
        self._lost: Failure | None = None
        #: Like the file's marker, which stays behind if a symbolic link is switched.
        self._is_reload_due = False

    async def run(self) -> None:
        signals = self._options.signals
        if self._options.watch:
            signals.on_reload = self._read_template_again
        first = await signals.interruptible(self._settings.start(self._record_loss))
        if not self._options.watch:
            try:
                return await self._update(first)
            except UnusableKeys as error:
                raise CommandError(NOT_RUN, self._unchanged(error)) from error
        await self._try_update(first)
        while True:
            await signals.interruptible(self._settings.changes.wait())
            if self._lost is not None:
                self._lost.raiseException()
            await self._try_update()

    def _record_loss(self, failure: Failure) -> None:
        self._lost = failure
        self._settings.changes.record()

    def _read_template_again(self) -> None:
        try:
            self._template = Template(self._options.template)
        except InvalidTemplate as error:
            self._say(f"{error}; the previous template stays in use")
        else:
            self._say(f"read {self._options.template} again")
        self._settings.changes.record()

    async def _try_update(self, state: State | None = None) -> None:
        """Update the file, and arrange a retry if that may succeed with these keys."""
        try:
            if state is None:
                state = await self._options.signals.interruptible(
                    self._settings.state()
                )
            await self._update(state)
        except UnusableKeys as error:
            self._say(f"{self._unchanged(error)} until the keys change")
        except (CommandError, HraftdError) as error:
            if self._options.signals.ending is not None:
                raise
            self._say(f"{error}; trying again soon")
            return self._settings.retry_later()
        self._settings.cancel_retry()

    async def _update(self, state: State) -> None:
        options = self._options
        content = self._template.render(self._variables(state))
        if _is_preview(options):
            self._settings.save(state)
            return self._preview(content.decode())
        try:
            file = OutputFile(options.output)
            if not file.has(content):
                await self._replace(file, content)
            self._settings.save(state)
            if options.command and (self._is_reload_due or exists(file.reload_marker)):
                await self._run(options.command)
                self._is_reload_due = False
                file.reload_marker.unlink(missing_ok=True)
        except OSError as error:
            line = f"cannot write {options.output}: {error.strerror}"
            raise CommandError(NOT_RUN, line) from error

    def _variables(self, state: State) -> dict[str, dict[str, str]]:
        layers = self._settings.read(state)
        variables: dict[str, dict[str, str]] = {}
        for typed, (prefix, layer) in zip(self._options.prefix, layers, strict=True):
            name, _ = _split_name(typed)
            keys = variables.setdefault(name, {})
            keys |= {key.removeprefix(prefix): value for key, value in layer.items()}
        return variables

    def _preview(self, text: str) -> None:
        if self._screen.is_terminal:
            text = printable(text.replace("\r\n", "\n"), keep="\n\t")
        self._screen.exact(text)

    async def _replace(self, file: OutputFile, content: bytes) -> None:
        options = self._options
        with file.staged(content) as draft:
            if options.validate:
                command = [word.replace("{}", str(draft)) for word in options.validate]
                try:
                    await self._run(command)
                except CommandError as error:
                    if options.signals.ending is not None:
                        raise
                    raise CommandError(NOT_RUN, self._unchanged(error)) from error
            if options.command:
                file.reload_marker.touch(0o600)
        self._is_reload_due = True
        self._say(f"wrote {options.output}")

    async def _run(self, command: Sequence[str]) -> None:
        """Run a command, and raise :exc:`CommandError` with its status if it fails."""
        options = self._options
        # Without --watch, the command may be the server itself.
        timeout = options.command_timeout or (
            _COMMAND_TIMEOUT if options.watch else inf
        )
        outcome = await run_hook(command, options, self._say, timeout)
        if outcome.status != DONE:
            if (ending := options.signals.ending) is not None:
                raise CommandError(ending.status, "")
            line = describe_failure(command, outcome)
            raise CommandError(outcome.status or NOT_RUN, line)

    def _unchanged(self, error: Exception) -> str:
        if _is_preview(self._options):
            return str(error)
        return f"{error}; {self._options.output} stays as it is"

    def _say(self, text: str) -> None:
        self._screen.error(f"hraftd render: {text}")

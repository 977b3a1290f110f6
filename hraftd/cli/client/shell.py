"""
``hraftd shell``: runs a sequence of commands in one process.

Commands are typed at a prompt or read from the standard input. hraftd starts only once
and keeps its connections open, so each command takes only as long as its requests.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import partial
from io import TextIOWrapper
from typing import TYPE_CHECKING

from attrs import define

from hraftd.cli.arguments.parsing import new_parser, read_options, runs_program
from hraftd.cli.client.tokenizer import Lines
from hraftd.cli.command_names import suggest_command
from hraftd.cli.commands import COMMANDS
from hraftd.cli.dispatch import ask, new_client, prepare
from hraftd.cli.exit_codes import DONE, FAILED, INTERRUPTED, USAGE, CommandError
from hraftd.cli.unix import reap_orphans
from hraftd.client.threaded.background import background

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator
    from typing import BinaryIO

    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: The size limit of a command in a script: the largest value, with room for quoting.
MAX_COMMAND_BYTES = 16 << 20

#: The commands that the shell offers.
_AVAILABLE = [name for name, command in COMMANDS.items() if command.action]

_PROMPT = "hraftd> "

#: The prompt for a line that continues a quoted string.
_MORE = "> "

_EXIT = (["exit"], ["quit"])

_HELP = """\
Type a command without hraftd before it, such as: set greeting hello
help COMMAND explains one. Quotes work as in a POSIX shell, so put JSON in single
quotes. A line that begins with # is skipped. Ctrl-C interrupts a command; exit or
Ctrl-D ends the shell."""


@define
class _Shell:
    """The state that is shared by all commands of one shell."""

    screen: Screen
    #: Options that are prepended to each command's own.
    options: list[str]
    _client: Client | None = None
    #: The endpoints, timeout and security directory of the current client.
    _client_options: object = None

    def run(self, words: list[str]) -> None:
        """Run one command, and raise :exc:`CommandError` unless its status is 0."""
        match words:
            case ["hraftd", *others]:
                # Lines are often copied from elsewhere.
                self.run(others)
            case ["help"]:
                names = (f"  {name:<9} {COMMANDS[name].summary}" for name in _AVAILABLE)
                for line in (*names, *_HELP.splitlines()):
                    self.screen.line(line)
            case ["help", name] if name in _AVAILABLE:
                new_parser(name).print_help()
            case [name, *arguments] if name in _AVAILABLE:
                try:
                    status = self._run_command(name, arguments)
                except CommandError as stop:
                    line = f"hraftd {name}: {stop.line}" if stop.line else ""
                    raise CommandError(stop.status, line) from None
                if status != DONE:
                    raise CommandError(status, f"hraftd {name}: exit status {status}")
            case [name, *_] if name in COMMANDS:
                raise CommandError(USAGE, f"{name} is not available in this shell")
            case [name, *_]:
                meant = suggest_command(name)
                hint = "try help" if meant is None else f"did you mean {meant}?"
                raise CommandError(USAGE, f"unknown command {name!r}; {hint}")

    def _run_command(self, name: str, arguments: list[str]) -> int:
        try:
            options = read_options(name, [*self.options, *arguments])
        except SystemExit:
            # After --help.
            return DONE
        if runs_program(options):
            # The program would compete with this shell for its input and its signals.
            raise CommandError(
                USAGE, "running external programs is not supported in this shell"
            )
        prepare(name, options, self.screen)
        client = self._client_for(options)
        reactor = background().reactor
        try:
            return background().wait(
                lambda: ask(client, name, options, self.screen, reactor)
            )
        except KeyboardInterrupt:
            if self.screen.is_terminal:
                # Start a new line after the ^C that the terminal echoes.
                self.screen.line("")
            if name == "watch":
                return DONE
            unknown = "; the outcome is unknown" if COMMANDS[name].is_write else ""
            raise CommandError(INTERRUPTED, f"interrupted{unknown}") from None

    def _client_for(self, options: Namespace) -> Client:
        """Return the cached client, or a new one if the connection options changed."""
        client_options = options.endpoint, options.timeout, options.secure
        if self._client is None or client_options != self._client_options:
            self.close()
            self._client = new_client(options, background().reactor)
            self._client_options = client_options
        return self._client

    def close(self) -> None:
        if self._client is not None:
            background().wait(self._client.close)
            self._client = None


def _commands_in(file: BinaryIO) -> Iterator[tuple[int, list[str]]]:
    """
    Yield each command's words, with the line number on which it ends.

    :raises CommandError: if a line is not UTF-8, or a quote is never closed.
    """
    lines = Lines()
    began = size = 0
    # Latin-1 keeps the bytes, and this splits them at LF, CRLF or CR.
    text_file = TextIOWrapper(file, "latin-1", newline="")
    raw_lines = iter(partial(text_file.readline, MAX_COMMAND_BYTES + 1), "")
    for number, raw_line in enumerate(raw_lines, 1):
        line = raw_line.encode("latin-1")
        began = began if lines else number
        size = len(line) + (size if lines else 0)
        if size > MAX_COMMAND_BYTES:
            limit = f"{MAX_COMMAND_BYTES >> 20} MiB"
            raise CommandError(FAILED, f"the command on line {began} exceeds {limit}")
        try:
            text = line.decode("utf-8-sig" if number == 1 else "utf-8")
        except UnicodeDecodeError:
            raise CommandError(FAILED, f"line {number} is not valid UTF-8") from None
        words = lines.add(text)
        if words is not None:
            yield number, words
    if lines:
        raise CommandError(USAGE, f"the quote opened on line {began} is never closed")


def run_shell(options: Namespace, screen: Screen) -> int:
    """
    Run the shell, and return its exit status.

    When reading a script, raise ``CommandError`` as soon as a command fails, unless
    ``--keep-going`` was given.
    """
    reap_orphans()
    given = ["--endpoint", ",".join(options.endpoint), "--timeout", options.timeout]
    if options.secure is not None:
        given += ["--secure", options.secure]
    if options.json:
        given.append("--json")
    shell = _Shell(screen, [str(one) for one in given])
    if sys.stdin is None:
        raise CommandError(USAGE, "standard input is closed")
    try:
        if sys.stdin.isatty():
            return _prompt(shell)
        return _read(shell, keep_going=options.keep_going)
    finally:
        shell.close()


def _read(shell: _Shell, *, keep_going: bool) -> int:
    # The input holds commands, so no command may read a value or a reply from it.
    given, sys.stdin = sys.stdin, None
    first_failure = DONE
    for number, words in _commands_in(given.buffer):
        if words in _EXIT:
            break
        try:
            shell.run(words)
        except CommandError as stop:
            line = f"line {number}: {stop.line}"
            if not keep_going or stop.status == INTERRUPTED:
                raise CommandError(stop.status, line) from None
            shell.screen.error(line)
            first_failure = first_failure or stop.status
    return first_failure


def _prompt(shell: _Shell) -> int:
    with suppress(ImportError):
        _complete()
    lines = Lines()
    while True:
        try:
            words = lines.add(input(_MORE if lines else _PROMPT) + "\n")
            if words is None:
                continue
            if words in _EXIT:
                return DONE
            shell.run(words)
        except CommandError as stop:
            if stop.line:
                shell.screen.error(stop.line)
        except KeyboardInterrupt:
            lines = Lines()
            shell.screen.line("")
        except EOFError:
            shell.screen.line("")
            return DONE


def _complete() -> None:
    """Enable tab completion for commands and their options."""
    import readline

    def complete(text: str, state: int) -> str | None:
        name, *others = [*readline.get_line_buffer().split(), ""]
        if name in _AVAILABLE and text.startswith("-"):
            words = new_parser(name).format_usage().replace("[", " ").split()
        else:
            words = [] if others[:-1] else [*_AVAILABLE, "help", "exit"]
        found = [f"{word.strip('[]')} " for word in words if word.startswith(text)]
        return found[state] if state < len(found) else None

    readline.set_completer(complete)
    readline.set_completer_delims(" ")
    # macOS uses libedit, which has its own syntax for key bindings.
    is_libedit = "libedit" in (readline.__doc__ or "")
    readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")

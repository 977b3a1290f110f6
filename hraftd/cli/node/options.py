"""
Parses the command line that runs a node, and reports any error in one line.

The options and their values belong to :mod:`hraftd.node.options`. This module adds what
only a command line needs: checks for typing mistakes, the environment, and the log.
"""

from __future__ import annotations

import os
import re
import sys
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING

from twisted.logger import LogLevel
from twisted.python import usage

from hraftd.cli.command_names import (
    fix_typographic_dash,
    is_bare_word,
    unknown_command_message,
)
from hraftd.cli.node.usage import NodeUsage
from hraftd.cli.node.variables import check_variables
from hraftd.common.addresses import parse_addresses
from hraftd.common.parsing import parse_boolean
from hraftd.common.printable import printable
from hraftd.common.redaction import redact_setting
from hraftd.common.spelling import NATIVE
from hraftd.node.logs.log_lines import LogFormat, as_json, as_text, refusal_as_json
from hraftd.node.options.conversion import parse_choice, settings_from
from hraftd.node.pid_file import remove_if_stale

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.node.settings import Settings
    from hraftd.node.system import System


def asks_for_json(arguments: Sequence[str]) -> bool:
    """Return whether a command line, which may be invalid, has a log in JSON."""
    formats = re.findall(r"(?:^|\0)--?log-format[=\0]([^\0]*)", "\0".join(arguments))
    return formats[-1:] == ["json"]


class Exit(SystemExit, Exception):
    """
    Exits the process with status 1 and a message for the operator.

    It is also an :exc:`Exception`, so that ``twistd`` catches it, removes the pid file
    and notifies the process that is waiting for the daemon to start.
    """

    def __init__(self, line: str, log_format: LogFormat = as_text) -> None:
        """Prepare the message; pass ``log_format`` if the log is not open yet."""
        super().__init__(printable(redact_setting(line)))
        if log_format is as_json:
            # Python prints this. A log collector may drop any other kind of line.
            self.code = refusal_as_json(str(self))


class Options(NodeUsage):
    """Parses and validates a node's options, and stores them in :attr:`settings`."""

    def __init__(self, system: System | None = None) -> None:
        super().__init__()
        #: What the node is built from, if not the real parts.
        self.system = system
        self.settings: Settings | None = None
        #: The lowest level that is logged.
        self.log_level = LogLevel.info
        self.log_format: LogFormat = as_text
        #: Files, ``stdout`` or ``stderr``, to replace the destination of ``twistd``.
        self.log_targets: Sequence[str] = ()
        self.spelling = NATIVE
        self._command_line: list[str] = []
        self._typed: list[str] = []

    def parseArgs(self, *positional: str) -> None:
        """Store the data directory, or raise :exc:`UsageError` if it looks mistyped."""
        if positional:
            self._check_data_dir_argument(
                positional[0], self._typed[: -len(positional)]
            )
        super().parseArgs(*positional)

    def _check_data_dir_argument(self, word: str, before: Sequence[str]) -> None:
        """
        Check that the first positional argument is plausibly a data directory.

        As in the Go original, any word is accepted, unless it reads as a value for the
        preceding option, or the command line could just as well be a command's.
        """
        there = self.from_rundir(word)
        # A directory named after the id is the default, so that is never a typo.
        if word == self["id"] or not is_bare_word(word) or os.path.isdir(there):
            return
        last = before[-1] if before else ""
        flags = [f"--{name}" for name, *_ in self.optFlags]
        # "-inmem=true" has become "--inmem" by now, but has its value already.
        is_bare = last in self._command_line or last[1:] in self._command_line
        if last in flags and is_bare and _can_parse(parse_boolean, word):
            raise usage.UsageError(
                f"{last} does not take a separate value; use {last}={word}, or "
                f"./{word} for a new data directory of that name"
            )
        follows_join = last.startswith("--join=") or "--join" in before[-2:-1]
        if follows_join and _can_parse(parse_addresses, word):
            raise usage.UsageError(
                f"--join: unexpected {word!r}; separate several addresses with commas, "
                f"as in --join {last.removeprefix('--join=')},{word}"
            )
        # Commands take --secure too, but twistd has no commands.
        options = {each.partition("=")[0] for each in before if each.startswith("--")}
        if options == {"--secure"} and self._is_run_as_hraftd:
            raise usage.UsageError(unknown_command_message(word))

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Parse the command line, or raise :exc:`Exit` with a one-line error."""
        self._command_line = sys.argv[1:] if options is None else options
        try:
            _check_dashes(self._command_line)
            self._typed = self.normalize_go_options(self._command_line)
            usage.Options.parseOptions(self, self._typed)
        except usage.UsageError as error:
            log_format = as_json if asks_for_json(self._command_line) else as_text
            raise Exit(f"hraftd: {error} (see hraftd --help)", log_format) from error

    def postOptions(self) -> None:
        """Set :attr:`settings` and :attr:`log_level`."""
        # Check the environment only under twistd, not in a program that embeds a node.
        if self.parent is not None:
            check_variables(os.environ, self._command_line, self)
        levels = {level.name: level for level in LogLevel.iterconstants()}
        self.log_level = parse_choice(self, "log-level", levels)
        formats = {"text": as_text, "json": as_json}
        self.log_format = parse_choice(self, "log-format", formats)
        self.settings = settings_from(self, self.spelling)
        if self.parent is not None and self.parent.get("pidfile"):
            # Do this before twistd checks the file.
            remove_if_stale(Path(self.parent["pidfile"]))


def _check_dashes(words: Sequence[str]) -> None:
    """Refuse an option that was copied from a document with typographic dashes."""
    for word in takewhile(lambda word: word != "--", words):
        if (meant := fix_typographic_dash(word)) is not None:
            raise usage.UsageError(
                f"{word!r} starts with a typographic dash instead of a hyphen; "
                f"use {meant}"
            )


def _can_parse(parse: Callable[[str], object], text: str) -> bool:
    try:
        parse(text)
    except ValueError:
        return False
    return True

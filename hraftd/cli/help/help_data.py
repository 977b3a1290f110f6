"""
Each command's ``--help`` text as data, for the manual page and shell completions.

The manual page is written by :mod:`hraftd.cli.help.manual`, and the completions by
:mod:`hraftd.cli.help.completion`. The command line of a node is described by
:mod:`hraftd.cli.help.reference`.
"""

from __future__ import annotations

import re
from argparse import SUPPRESS
from typing import TYPE_CHECKING, Any

from attrs import frozen

from hraftd.cli.arguments.parsing import PROGRAM, new_parser
from hraftd.cli.commands import COMMANDS

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The synopsis format of a positional argument, by its ``nargs``.
_ARGUMENTS = {None: "{}", "?": "[{}]", "*": "[{} ...]", "+": "{} ..."}


@frozen
class Parameter:
    """An option or a positional argument."""

    #: Such as ``--null`` and ``-0``; empty for an argument.
    names: tuple[str, ...]
    help: str
    #: The placeholder for the value, such as ``HOST:PORT``; ``None`` for a flag.
    value: str | None = None
    #: All possible values, if there are only a few.
    choices: tuple[str, ...] = ()

    @property
    def is_path(self) -> bool:
        """Whether the value is the name of a file or a directory."""
        return bool(re.search("DIR|FILE", self.value or ""))

    @property
    def brief(self) -> str:
        """The first clause of the help text, short enough for a completion menu."""
        return re.split(r"[.;,] | \[", self.help)[0]


@frozen
class Command:
    """The help data for one command."""

    #: Empty for the command line of a node.
    name: str
    about: str
    #: What is typed after ``hraftd``.
    synopsis: str
    options: tuple[Parameter, ...]
    arguments: tuple[Parameter, ...]
    #: The list of exit statuses.
    epilog: str = ""
    #: A longer description, if there is one.
    text: str = ""

    @property
    def runs_program(self) -> bool:
        """Whether the command accepts a program to run, given after ``--``."""
        return any(one.value == PROGRAM for one in self.arguments)


def commands() -> Iterator[Command]:
    """Yield the help data for each command, in the order of ``COMMANDS``."""
    for name, command in COMMANDS.items():
        about = command.summary
        parser: Any = new_parser(name)
        # There is no public way to ask a parser for its options.
        found = [
            _parameter(action) for action in parser._actions if action.help != SUPPRESS
        ]
        arguments = [
            _ARGUMENTS[action.nargs].format(action.metavar)
            for action in parser._actions
            if not action.option_strings
        ]
        required = [
            f"{action.option_strings[0]} {action.metavar}"
            for action in parser._actions
            if action.option_strings and action.required
        ]
        yield Command(
            name,
            about,
            " ".join((name, "[options]", *required, *arguments)),
            tuple(one for one in found if one.names),
            tuple(one for one in found if not one.names),
            parser.epilog or "",
        )


def _parameter(action: Any) -> Parameter:
    return Parameter(
        tuple(action.option_strings),
        action.help or "",
        action.metavar or (None if action.nargs == 0 else action.dest.upper()),
        tuple(action.choices or ()),
    )

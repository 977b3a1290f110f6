"""
Shell completion scripts for commands, options and their values.

shtab writes them from one ``argparse`` parser, which is built here from the help data,
because a node's options are Twisted's. The scripts are self-contained, so the shell
never has to run hraftd to complete a word.
"""

from __future__ import annotations

from argparse import ZERO_OR_MORE, ArgumentParser
from typing import TYPE_CHECKING, Any

import shtab

from hraftd.cli.arguments.parsing import COMMON, PROGRAM

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hraftd.cli.help.help_data import Command, Parameter


def _add(parser: ArgumentParser, parameters: Iterable[Parameter]) -> None:
    for one in parameters:
        settings: dict[str, Any] = {"help": one.brief.replace("%", "%%")}
        if one.value is None:
            settings["action"] = "store_true"
        else:
            settings |= {"metavar": one.value, "choices": one.choices or None}
        names = one.names or [one.value or ""]
        if one.value == PROGRAM:
            # Its placeholder begins with dashes, which would make it an option.
            names = ["COMMAND"]
            settings |= {"metavar": "COMMAND", "nargs": ZERO_OR_MORE}
        action: Any = parser.add_argument(*names, **settings)
        if one.is_path:
            action.complete = shtab.FILE


def script(shell: str, commands: Sequence[Command]) -> list[str]:
    """
    Return the lines of the script for a shell.

    :param commands: the help data of every command; the first item describes running a
        node.
    """
    node, *others = commands
    # These options may also precede the command.
    common = (it for one in others for it in one.options if it.names[0] in COMMON)
    options = {option.names[-1]: option for option in (*common, *node.options)}
    parser = ArgumentParser("hraftd", add_help=False)
    _add(parser, options.values())
    parsers = parser.add_subparsers()
    for command in others:
        own = parsers.add_parser(command.name, help=command.about, add_help=False)
        _add(own, (*command.options, *command.arguments))
    text = shtab.complete(parser, shell)
    # shtab takes a script that zsh has sourced for one that it has autoloaded.
    text = text.replace("context[-1] == eval", "context[-1] == (eval|file)")
    return text.splitlines()

"""Finds the command in a command line, and suggests one for a mistyped name."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING

from hraftd import __version__
from hraftd.cli.commands import COMMANDS

if TYPE_CHECKING:
    from collections.abc import Sequence

#: Options that may also precede the command, and whether each takes a value.
_GLOBAL_OPTIONS = {
    "--endpoint": True,
    "--endpoints": True,
    "--timeout": True,
    "--secure": True,
    "--json": False,
}

#: What other programs call these commands.
_SYNONYMS = {
    "put": "set",
    "add": "set",
    "del": "delete",
    "rm": "delete",
    "unset": "delete",
    "expire": "ttl",
    "ls": "list",
    "keys": "list",
    "members": "nodes",
    "leader": "status",
    "dump": "backup",
    "load": "restore",
    "exec": "run",
    "flock": "lock",
    "repl": "shell",
    "complete": "completion",
    "man": "manual",
}

#: Words that start a server in other programs. hraftd needs no command for that.
_RUN = frozenset(("start", "serve", "server", "daemon", "up"))

#: The dashes and the minus sign that word processors and web pages substitute for a
#: hyphen.
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"


def split_at_command(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """
    Split the arguments into the leading global options and everything after them.

    The second part is normally a command and its arguments. But ``--secure`` is also a
    node option, so if the command line starts a node, the second part holds the node's
    remaining arguments instead.
    """
    position = 0
    while position < len(arguments):
        option, equals, _ = arguments[position].partition("=")
        if option not in _GLOBAL_OPTIONS:
            break
        position += 2 if _GLOBAL_OPTIONS[option] and not equals else 1
    return list(arguments[:position]), list(arguments[position:])


def find_command_option(before: Sequence[str]) -> str | None:
    """Return the first global option that cannot be used without a command, if any."""
    options = [word.partition("=")[0] for word in before]
    return next(
        (one for one in options if one in _GLOBAL_OPTIONS and one != "--secure"), None
    )


def suggest_command(word: str) -> str | None:
    """Return the command that the user probably meant by ``word``, or ``None``."""
    if word.lower() in _SYNONYMS:
        return _SYNONYMS[word.lower()]
    if not word.isalpha():
        return None
    from difflib import get_close_matches

    found = get_close_matches(word.lower(), COMMANDS, n=1, cutoff=0.75)
    return found[0] if found and found[0] != word else None


def is_bare_word(argument: str) -> bool:
    """Return whether an argument is a plain word rather than an option or a path."""
    return bool(re.fullmatch(rf"[^-./~\\{_DASHES}][^/\\]*", argument))


def unknown_command_message(word: str) -> str:
    """Return the error message for an unknown command, with a suggestion."""
    if (command := suggest_command(word)) is not None:
        hint = f"did you mean {command}?"
    elif word.lower() in _RUN:
        hint = "to run a node, omit the command."
    else:
        hint = "see hraftd --help for a list of commands."
    return (
        f"unknown command {word!r}; {hint} To run a node with a new data directory of "
        f"that name, use {quoted(f'./{word}')}"
    )


def fix_typographic_dash(argument: str) -> str | None:
    """
    Replace an option's leading typographic dash with ``--``.

    :return: the corrected option, or ``None`` if the argument does not start with such
        a dash.
    """
    if argument[:1] not in tuple(_DASHES):
        return None
    return "--" + argument.lstrip(f"-{_DASHES}")


def version_line() -> str:
    """Return the versions of hraftd and of Twisted, without importing Twisted."""
    from importlib.metadata import version

    return f"hraftd {__version__}, Twisted {version('twisted')}"


def quoted(*words: str) -> str:
    """Quote words for the platform's shell; ``cmd.exe`` needs double quotes."""
    if sys.platform == "win32":
        import subprocess

        return subprocess.list2cmdline(words)
    import shlex

    return shlex.join(words)

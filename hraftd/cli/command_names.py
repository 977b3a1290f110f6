"""
The names of all commands, each with a short description for the help.

Whoever types something else is told which command is meant, as far as one can guess.
"""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING

from hraftd import __version__

if TYPE_CHECKING:
    from collections.abc import Sequence

COMMANDS = {
    "get": "show the value of a key",
    "set": "set a key to a value, with a condition if you like",
    "delete": "delete a key, or all keys with a prefix",
    "ttl": "show how long a key will live, or change that",
    "list": "list keys and their values",
    "watch": "show changes as they happen, or run a command after them",
    "lock": "run a command while holding a lock",
    "run": "run a command with keys as environment variables",
    "import": "set keys from a JSON, TOML, YAML or .env file",
    "export": "write the keys with a prefix as JSON",
    "status": "show the state of every member",
    "nodes": "list the members, as one of them sees them",
    "remove": "remove a member; stop its process first",
    "transfer": "transfer leadership to another member",
    "backup": "write all keys to a file",
    "restore": "replace all keys with those of a backup",
    "shell": "run many commands, typed or from the standard input",
    "dev": "run a cluster on this machine to try things with",
    "secure": "make the directory for a secure cluster",
    "user": "add a user to that directory, or change it",
    "recover": "give a stopped node new members after a majority was lost",
    "completion": "write the completion of these commands for a shell",
    "manual": "write the manual page",
}

#: Commands that change something.
CHANGES = frozenset(
    (
        "set",
        "delete",
        "ttl",
        "import",
        "remove",
        "transfer",
        "restore",
        "secure",
        "user",
    )
)

#: Options that may also stand before a command, and whether a value follows.
_BEFORE = {
    "--endpoint": True,
    "--endpoints": True,
    "--timeout": True,
    "--secure": True,
    "--json": False,
}

#: What other programs call these commands.
_ELSEWHERE = {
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

#: What other programs call running a server, for which hraftd needs no command.
_RUN = frozenset(("start", "serve", "server", "daemon", "up"))

#: Dashes, and the sign for minus, that word processors and web pages put in place of a
#: hyphen.
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"


def split_at_command(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """
    Return the options that may stand before a command, and what follows them.

    What follows is a command with its arguments, unless this is the command line of a
    node. A node too may begin with ``--secure``.
    """
    position = 0
    while position < len(arguments):
        option, equals, _ = arguments[position].partition("=")
        if option not in _BEFORE:
            break
        position += 2 if _BEFORE[option] and not equals else 1
    return list(arguments[:position]), list(arguments[position:])


def option_of_commands(before: Sequence[str]) -> str | None:
    """Return the first of these options that a node does not have."""
    options = [word.partition("=")[0] for word in before]
    return next((one for one in options if one in _BEFORE and one != "--secure"), None)


def meant_by(word: str) -> str | None:
    """Return the command that somebody means by another word, if one can guess it."""
    if word.lower() in _ELSEWHERE:
        return _ELSEWHERE[word.lower()]
    if not word.isalpha():
        return None
    from difflib import get_close_matches

    found = get_close_matches(word.lower(), COMMANDS, n=1, cutoff=0.75)
    return found[0] if found and found[0] != word else None


def is_bare_word(argument: str) -> bool:
    """Return whether an argument is a word, and neither an option nor a path."""
    return bool(re.fullmatch(rf"[^-./~\\{_DASHES}][^/\\]*", argument))


def about_unknown(word: str) -> str:
    """Return what to tell somebody who has typed a word that is no command."""
    if (command := meant_by(word)) is not None:
        hint = f"did you mean {command}?"
    elif word.lower() in _RUN:
        hint = "hraftd without a command runs a node."
    else:
        hint = "hraftd --help lists all."
    return (
        f"{word!r} is no command; {hint} For a node with a new data directory of that "
        f"name, type {quoted(f'./{word}')}"
    )


def meant_option(argument: str) -> str | None:
    """Return the option that an argument with another dash means, or ``None``."""
    if argument[:1] not in tuple(_DASHES):
        return None
    return "--" + argument.lstrip(f"-{_DASHES}")


def version_line() -> str:
    """Return the versions of hraftd and of Twisted, without importing Twisted."""
    from importlib.metadata import version

    return f"hraftd {__version__}, Twisted {version('twisted')}"


def quoted(*words: str) -> str:
    """Return a command line, or a part of one; ``cmd.exe`` knows only double quotes."""
    if sys.platform == "win32":
        import subprocess

        return subprocess.list2cmdline(words)
    import shlex

    return shlex.join(words)

"""
The commands ``hraftd completion`` and ``hraftd manual``.

The help data for a node's options is built here, because that requires importing the
node's code. The help data for the commands comes from :mod:`hraftd.cli.help.help_data`,
which avoids that import.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd import __version__
from hraftd.cli.exit_codes import DONE
from hraftd.cli.help.help_data import Command, Parameter, commands
from hraftd.cli.node.options import Options

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from hraftd.cli.output import Screen


def all_commands() -> tuple[Command, ...]:
    """Return the help data for running a node, then the help data for each command."""
    node = Command(
        "",
        "replicated key-value store: runs a node, or acts as a client",
        Options.synopsis,
        tuple(_parameters(Options())),
        (Parameter((), "", "DATA_DIR"),),
        text=Options.longdesc,
    )
    return node, *commands()


def _parameters(options: Options) -> Iterator[Parameter]:
    for option in options.longOpt:
        name = option.removesuffix("=")
        about = " ".join((options.docs.get(name) or "").split())
        # An option with only a few values lists them in its help as a|b|c.
        listed = re.search(r"\w+(?:\|\w+)+(?!\S)", about)
        yield Parameter(
            (f"--{name}",),
            about,
            "VALUE" if option.endswith("=") else None,
            tuple(listed[0].split("|")) if listed else (),
        )


def write_reference(options: Namespace, screen: Screen) -> int:
    """Print the completion script for ``options.shell`` if set, or the manual page."""
    if "shell" in options:
        from hraftd.cli.help.completion import script

        lines = script(options.shell, all_commands())
    else:
        from hraftd.cli.help.manual import page

        lines = [*page(all_commands(), __version__)]
    screen.exact("".join(f"{line}\n" for line in lines))
    return DONE

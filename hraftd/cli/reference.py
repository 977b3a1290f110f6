"""
The commands ``hraftd completion`` and ``hraftd manual``.

They describe the command line of a node too, which is why they are here. All other
commands are described by :mod:`hraftd.cli.help_data`.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd import __version__
from hraftd.cli.exit_codes import DONE
from hraftd.cli.help_data import Command, Parameter, commands
from hraftd.cli.node_options import Options

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from hraftd.cli.output import Screen


def all_commands() -> tuple[Command, ...]:
    """Return all command lines of ``hraftd``, that of a node first."""
    node = Command(
        "",
        "replicated key-value store: runs a node, or asks a cluster",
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
        # Few values are listed in the help, as a|b|c.
        listed = re.search(r"\w+(?:\|\w+)+(?!\S)", about)
        yield Parameter(
            (f"--{name}",),
            about,
            "VALUE" if option.endswith("=") else None,
            tuple(listed[0].split("|")) if listed else (),
        )


def write_reference(options: Namespace, screen: Screen) -> int:
    """Run one of the two commands. Only a completion is for a certain shell."""
    if "shell" in options:
        from hraftd.cli.completion import script

        lines = script(options.shell, all_commands())
    else:
        from hraftd.cli.manual import page

        lines = page(all_commands(), __version__)
    screen.exact("".join(f"{line}\n" for line in lines))
    return DONE

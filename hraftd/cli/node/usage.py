"""
The help for running a node, and its version.

Like :mod:`hraftd.node.options.declarations`, this module imports none of a node's code,
so that ``hraftd --help`` starts quickly.
"""

from __future__ import annotations

import os
import sys

from twisted.python import usage

from hraftd.cli.command_names import version_line
from hraftd.cli.commands import COMMANDS
from hraftd.node.options.declarations import NodeOptions


class NodeUsage(NodeOptions):
    """Prints the help for a node's options."""

    synopsis = "[options] [DATA_DIR]"
    longdesc = (
        "Runs one node of a replicated key-value store. A new node starts a cluster "
        "of its own, or joins another one with --join. A node that has run before "
        "resumes from the data in DATA_DIR, which defaults to a directory named "
        "after the id, in the current directory."
    )

    def opt_version(self) -> None:
        """Display the version of hraftd and exit."""
        print(version_line())
        sys.exit(0)

    def getSynopsis(self) -> str:
        if self._is_run_as_hraftd:
            return f"Usage: hraftd {self.synopsis}"
        return usage.Options.getSynopsis(self)

    def getUsage(self, width: int | None = None) -> str:
        options: str = usage.Options.getUsage(self, width)
        return f"{options}\n{_commands()}" if self._is_run_as_hraftd else options

    @property
    def _is_run_as_hraftd(self) -> bool:
        return os.path.splitext(os.path.basename(sys.argv[0]))[0] == "hraftd"

    opt_h = usage.Options.opt_help


def _commands() -> str:
    lines = [f"  hraftd {name:<11} {each.summary}" for name, each in COMMANDS.items()]
    return "\n".join(
        (
            "Other commands (see hraftd COMMAND --help):",
            *lines,
            "Without options, write a new DATA_DIR, or one like get, as a path: ./get.",
            "",
        )
    )

"""
``hraftd secure``, which creates the security directory.

The files are described in :mod:`hraftd.security.directory`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.command_names import quoted
from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.security.directory import (
    make_directory,
)
from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen

#: What each file is for.
_FILES = {
    "ca.pem": "lets clients verify the nodes",
    "ca.key": "secret, for nodes only: signs their certificates",
    "admin.password": "secret, for nodes only: grants full access",
    "users": "the other users and their rights",
}


def run_secure(options: Namespace, screen: Screen) -> int:
    directory = options.dir
    try:
        files = make_directory(directory)
    except SecurityError as error:
        raise CommandError(FAILED, str(error)) from error
    if options.json:
        screen.json({"directory": str(directory), "files": files})
        return DONE
    width = max(len(str(directory / name)) for name in files)
    for name in files:
        screen.line(f"{directory / name!s:<{width}}  {_FILES[name]}")
    if screen.is_terminal:
        option = quoted("--secure", str(directory))
        screen.line(
            f"Copy {directory} to every node, and start each node with {option}"
        )
    return DONE

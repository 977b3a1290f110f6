"""
Fills in a command's options from the variables of :mod:`hraftd.common.environment`.

An option on the command line takes precedence over its variable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import USAGE, CommandError
from hraftd.common.environment import CA, SECURE, USER, endpoints_variable

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Mapping

#: Where a node listens that was started without options.
_LOCAL = "localhost:11000"


def given_endpoints(environment: Mapping[str, str]) -> list[str]:
    # Imported here with all of Twisted, which the help of a command does not need.
    from hraftd.common.addresses import parse_addresses

    variable = endpoints_variable(environment)
    if variable is None:
        return [_LOCAL]
    try:
        return list(parse_addresses(environment[variable], https=True))
    except ValueError as error:
        raise CommandError(USAGE, f"{variable} in the environment: {error}") from error


def add_access(options: Namespace, environment: Mapping[str, str]) -> None:
    """Set ``secure``, ``ca`` and ``user``, as a client takes them."""
    options.ca = options.user = None
    if options.secure is not None:
        return
    options.secure, options.ca, options.user = (
        environment.get(name) or None for name in (SECURE, CA, USER)
    )
    if options.secure is not None and (options.ca or options.user) is not None:
        other = USER if options.user else CA
        raise CommandError(
            USAGE,
            f"{SECURE} in the environment means the administrator, and {other} "
            "another user; unset one of them",
        )
    if options.user is not None and ":" not in options.user:
        # The text does not repeat it: it may be a password without its name.
        raise CommandError(USAGE, f"{USER} in the environment is not NAME:PASSWORD")

"""
Fills in a command's options from environment variables.

The variables are defined in :mod:`hraftd.common.environment`. An option on the command
line takes precedence over its variable.

To catch typos, commands warn about ``HRAFTD_`` variables that they do not use, and stop
if one such as ``HRAFTD_URL`` was meant to choose the cluster. They do not warn about
the variables that Kubernetes and Docker set automatically for a service.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import USAGE, CommandError
from hraftd.common.environment import CA, LEVEL, SECURE, USER, endpoints_variable
from hraftd.common.parsing import READ_LEVELS

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Mapping

#: The address of a node that was started without options.
_LOCAL = "localhost:11000"


def given_endpoints(environment: Mapping[str, str]) -> list[str]:
    """
    Return the endpoints from the environment, or the default address.

    :raises CommandError: if the environment variable holds an invalid address.
    """
    # Imported here because it loads Twisted, which ``--help`` does not need.
    from hraftd.common.addresses import parse_endpoints

    variable = endpoints_variable(environment)
    if variable is None:
        return [_LOCAL]
    try:
        return parse_endpoints(environment[variable])
    except ValueError as error:
        raise CommandError(
            USAGE, f"invalid environment variable {variable}: {error}"
        ) from error


def add_access(options: Namespace, environment: Mapping[str, str]) -> None:
    """
    Fill in how to access the cluster: the read level, TLS and the user's credentials.

    :raises CommandError: if the variables conflict or are invalid.
    """
    _add_level(options, environment)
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
            f"the environment variables {SECURE} and {other} select different users; "
            "unset one of them",
        )
    if options.user is not None and ":" not in options.user:
        # Do not echo the value: it may be a bare password.
        raise CommandError(
            USAGE, f"the environment variable {USER} must have the form NAME:PASSWORD"
        )


def _add_level(options: Namespace, environment: Mapping[str, str]) -> None:
    """Fill in ``--level``, unless it is given or the command has its own default."""
    level = environment.get(LEVEL)
    if not level or "level" not in options or options.level is not None:
        return
    if level not in READ_LEVELS:
        raise CommandError(
            USAGE,
            f"the environment variable {LEVEL} must be one of {', '.join(READ_LEVELS)}",
        )
    options.level = level

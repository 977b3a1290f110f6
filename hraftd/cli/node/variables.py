"""Refuses environment variables that look like settings, but that a node ignores."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from twisted.python.usage import UsageError

from hraftd.cli.node.usage import NodeUsage
from hraftd.common.environment import HADDR, OPTIONS, RADDR, is_known

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


def check_variables(
    environment: Mapping[str, str],
    command_line: Sequence[str],
    options: Mapping[str, str | None],
) -> None:
    """
    Raise :exc:`UsageError` unless each of hraftd's variables has had its effect.

    :param options: the values of the options, by their names.
    """
    for name, value in environment.items():
        if re.match("HRAFTD?_", name, re.IGNORECASE) and not is_known(name, value):
            raise _unknown(name)
    # The systemd unit, or a script like it, turns these variables into options.
    for name, listen, advertise in ((HADDR, "haddr", "hadv"), (RADDR, "raddr", "radv")):
        given = _words(f"{options[listen]} {options[advertise] or ''}")
        if not _words(environment.get(name, "")) <= given:
            raise _unused(name, f"it as --{listen}")
    if not _words(environment.get(OPTIONS, "")) <= _words(" ".join(command_line)):
        raise _unused(OPTIONS, "its options")


def _words(text: str) -> set[str]:
    """Split text into words, however the unit or a shell has removed its quotes."""
    return set(re.sub(r"""['"\\]""", "", text).replace("=", " ").split())


def _unknown(name: str) -> UsageError:
    option = name.partition("_")[2].lower().replace("_", "-")
    known = {each.rstrip("=") for each in NodeUsage().longOpt}
    example = f"--{option} ..." if option in known else "..."
    return UsageError(
        f"unknown environment variable {name}; unset it, and pass options on the "
        f"command line or, with the systemd unit, as {OPTIONS}={example}"
    )


def _unused(name: str, what: str) -> UsageError:
    return UsageError(
        f"the environment variable {name} would have no effect, because only the "
        f"systemd unit reads it; pass {what} on the command line, or unset it"
    )

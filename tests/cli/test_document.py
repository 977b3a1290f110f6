"""What ``docs/command-line.rst`` says, held against the commands."""

from __future__ import annotations

import re

from hraftd.cli import exit_codes
from hraftd.cli.closed_pipe import BROKEN_PIPE
from hraftd.cli.commands import COMMANDS

from .real import ROOT

TEXT = (ROOT / "docs" / "command-line.rst").read_text("utf-8")


def test_every_command_is_documented() -> None:
    """None is missing, and none is made up."""
    written = set(re.findall(r"``(?:hraftd )?([a-z]+)(?: [^`]*)?``", TEXT))
    typed = set(re.findall(r"hraftd ([a-z]+)", TEXT))
    assert set(COMMANDS) <= written | typed
    assert typed <= set(COMMANDS)


def test_documented_exit_statuses_match_the_program() -> None:
    """Each one is explained, and no other."""
    listed = [int(number) for number in re.findall(r"^(\d+)  +\w", TEXT, re.M)]
    numbers = [value for value in vars(exit_codes).values() if type(value) is int]
    assert listed == sorted([*numbers, BROKEN_PIPE])

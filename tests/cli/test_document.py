"""Checks ``docs/reference/command-line.rst`` against the commands."""

import re

from hraftd.cli import exit_codes
from hraftd.cli.closed_pipe import BROKEN_PIPE
from hraftd.cli.commands import COMMANDS

from .real import ROOT

TEXT = (ROOT / "docs" / "reference/command-line.rst").read_text("utf-8")


def test_every_command_is_documented() -> None:
    """No command is missing, and every documented command exists."""
    written = set(re.findall(r"``(?:hraftd )?([a-z-]+)(?: [^`]*)?``", TEXT))
    typed = set(re.findall(r"hraftd ([a-z]+)", TEXT))
    assert set(COMMANDS) <= written | typed
    assert typed <= set(COMMANDS)


def test_documented_exit_statuses_match_the_program() -> None:
    """The page explains every exit status, and no others."""
    listed = [int(number) for number in re.findall(r"^(\d+)  +\S", TEXT, re.M)]
    numbers = [value for value in vars(exit_codes).values() if type(value) is int]
    assert listed == sorted([*numbers, BROKEN_PIPE])

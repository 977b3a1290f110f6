"""The entry point of ``hraftd dev``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import fields

from hraftd.lab.cluster import run
from hraftd.lab.plan import DevOptions

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen


def chosen_options(parsed: Namespace) -> DevOptions:
    """Extract the options of ``hraftd dev`` from the parsed command line."""
    names = [field.name for field in fields(DevOptions)]
    return DevOptions(**{name: getattr(parsed, name) for name in names})


def run_dev(options: Namespace, screen: Screen) -> int:
    """Run a development cluster until it is interrupted; return the exit status."""
    return run(chosen_options(options), screen)

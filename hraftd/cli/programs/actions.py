"""Maps each command that runs a program to its function."""

from __future__ import annotations

from hraftd.cli.programs.lock import run_locked
from hraftd.cli.programs.run import run_with_keys
from hraftd.cli.programs.watch import run_on_changes

ACTIONS = {"lock": run_locked, "run": run_with_keys, "watch": run_on_changes}

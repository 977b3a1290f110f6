"""The dispatch table for ``lock``, ``run`` and ``watch -- COMMAND``."""

from __future__ import annotations

from hraftd.cli.programs.lock import run_locked
from hraftd.cli.programs.run import run_with_keys
from hraftd.cli.programs.watch import run_on_changes

ACTIONS = {"lock": run_locked, "run": run_with_keys, "watch": run_on_changes}

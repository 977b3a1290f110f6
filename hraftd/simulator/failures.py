"""How a schedule of either level reports its failure, and how to reproduce it."""

from __future__ import annotations

import shlex
from traceback import format_exception
from typing import TYPE_CHECKING

from hraftd.raft.invariants import InvariantViolated
from hraftd.simulator.version import origin

if TYPE_CHECKING:
    from collections.abc import Sequence


class ScheduleFailed(Exception):
    """A check failed. The message names the check and how to reproduce the failure."""


def command_line(
    seed: int, seconds: float, servers: int | None, only: Sequence[str] | None
) -> str:
    """Return the command that runs one schedule with these options."""
    words = [
        f"python -m hraftd.simulator --seed {seed} --schedules 1",
        f"--seconds {seconds:g}",
    ]
    if servers is not None:
        words.append(f"--servers {servers}")
    if only is not None:
        words.append(f"--only {shlex.quote(','.join(only) or 'none')}")
    return " ".join(words)


def explain(
    seed: int, time: float, violation: BaseException, command: str
) -> ScheduleFailed:
    """Return the error for a schedule that failed at this virtual time."""
    message = f"{type(violation).__name__}: {violation}"
    if not isinstance(violation, InvariantViolated):
        message = "".join(format_exception(violation)).rstrip()
    text = f"seed {seed}, after {time:.4f} s: {message}\n{command}\n{origin()}"
    return ScheduleFailed(text.rstrip())

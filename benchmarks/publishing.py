"""Replaces the figures in the manual and the README with those of several runs."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from benchmarks.headline import update_readme
from benchmarks.loads import MEASUREMENTS
from benchmarks.report import write_report
from benchmarks.results import Results
from benchmarks.systems.hraftd import OTHER_CHECKOUT

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

__all__ = ["LEAST_RUNS", "publish"]

#: The figures of a single run do not repeat on a shared machine.
LEAST_RUNS = 3


def publish(runs: Sequence[Results], root: Path) -> None:
    """
    Write the combined results, their tables and plot, and the README's summary.

    :param root: the checkout to write to.
    :raises ValueError: if there are too few runs, or any is incomplete or had a
        problem. Nothing is written then.
    """
    if len(runs) < LEAST_RUNS:
        raise ValueError(f"at least {LEAST_RUNS} separate runs are needed")
    if any(runs.count(run) > 1 for run in runs):
        raise ValueError("the same run is given twice")
    for run in runs:
        _check_complete(run)
    results = Results.combine([run.without(OTHER_CHECKOUT) for run in runs])
    update_readme(results, root / "README.rst")
    folder = root / "docs" / "benchmarks"
    write_report(results, folder)
    text = json.dumps(results.record, indent=1) + "\n"
    (folder / "results.json").write_text(text, "utf-8")


def _check_complete(run: Results) -> None:
    if problems := run.record["problems"]:
        raise ValueError(problems[0])
    for name in MEASUREMENTS:
        if not run.contenders(name):
            raise ValueError(f"{name} was not measured")

"""Replaces the figures in the manual and the README with those of several runs."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from benchmarks.headline import update_readme
from benchmarks.loads import GROUPS, MEASUREMENTS
from benchmarks.report import write_report
from benchmarks.results import Results
from benchmarks.systems.hraftd import OTHER_CHECKOUT

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

__all__ = ["LEAST_RUNS", "publish"]

#: The figures of a single run do not repeat on a shared machine.
LEAST_RUNS = 3

#: What all rows have in common. Rows that are measured later may use other software.
_SHARED_FACTS = ("processor", "cores", "memory", "runs")


def publish(runs: Sequence[Results], root: Path, names: Sequence[str] = ()) -> None:
    """
    Write the combined results, their tables and plot, and the README's summary.

    :param root: the checkout to write to.
    :param names: the groups or measurements to replace, if not all of them. The report
        then says when they were measured, and with which other versions.
    :raises ValueError: if there are too few runs, or any is incomplete or had a
        problem, or if some rows come from other hardware. Nothing is written then.
    """
    if len(runs) < LEAST_RUNS:
        raise ValueError(f"at least {LEAST_RUNS} separate runs are needed")
    if any(runs.count(run) > 1 for run in runs):
        raise ValueError("the same run is given twice")
    replaced = [
        each.name
        for heading, group in GROUPS.items()
        for each in group
        if heading in names or each.name in names
    ]
    for run in runs:
        _check_complete(run, replaced if names else MEASUREMENTS)
    results = Results.combine([run.without(OTHER_CHECKOUT) for run in runs])
    folder = root / "docs" / "benchmarks"
    if names:
        saved = Results(json.loads((folder / "results.json").read_text("utf-8")))
        results = _updated(saved, results, replaced, ", ".join(names))
    update_readme(results, root / "README.rst")
    write_report(results, folder)
    text = json.dumps(results.record, indent=1) + "\n"
    (folder / "results.json").write_text(text, "utf-8")


def _updated(saved: Results, new: Results, names: Sequence[str], label: str) -> Results:
    """Return the saved results with new figures and facts for some measurements."""
    for name in _SHARED_FACTS:
        if saved.facts[name] != new.facts[name]:
            raise ValueError(
                f"{name} differs from the published runs; measure all rows"
            )
    turns = [it for it in saved.record["turns"] if it["measurement"] not in names]
    turns += [it for it in new.record["turns"] if it["measurement"] in names]
    updates = [
        update | {"measurements": left}
        for update in saved.updates
        if (left := [it for it in update["measurements"] if it not in names])
    ]
    facts = {name: it for name, it in new.facts.items() if saved.facts.get(name) != it}
    updates.append({"label": label, "measurements": names, "facts": facts})
    return Results(saved.record | {"turns": turns, "updates": updates})


def _check_complete(run: Results, names: Iterable[str]) -> None:
    if problems := run.record["problems"]:
        raise ValueError(problems[0])
    for name in names:
        if not run.contenders(name):
            raise ValueError(f"{name} was not measured")

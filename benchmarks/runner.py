"""
Running measurements, and saving their figures.

The figures are saved after each turn, so an interrupted run keeps what it has measured.
If a measurement fails, its error is saved, and the run continues with the next one.
"""

from __future__ import annotations

import json
import time
from subprocess import SubprocessError
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from benchmarks.asking import Unanswered
from benchmarks.clients import aetcd_version
from benchmarks.machine import describe_machine
from benchmarks.results import Results
from benchmarks.systems.hraftd import Hraftd

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from benchmarks.measurements import Figures, Measurement, Trial
    from benchmarks.systems.cluster import System

__all__ = ["Plan", "run_plan", "without_missing"]


@frozen
class Plan:
    """What to measure, on which systems, and for how long."""

    measurements: tuple[Measurement, ...]
    systems: tuple[System, ...]
    trial: Trial

    def systems_for(self, measurement: Measurement) -> list[System]:
        return [each for each in self.systems if each.name in measurement.systems]


def without_missing(plan: Plan) -> tuple[Plan, list[str]]:
    """Return the part of a plan that can run here, and why the rest cannot."""
    skipped = []

    def is_available(part: System | Measurement) -> bool:
        if (reason := part.why_missing()) is not None:
            skipped.append(f"skipped {part.name}: {reason}")
        return reason is None

    needed = {name for each in plan.measurements for name in each.systems}
    systems = (each for each in plan.systems if each.name in needed)
    plan = evolve(plan, systems=tuple(filter(is_available, systems)))
    measurements = filter(plan.systems_for, plan.measurements)
    return evolve(plan, measurements=tuple(filter(is_available, measurements))), skipped


def run_plan(
    plan: Plan, skipped: Sequence[str], file: Path, log: Callable[[str], object]
) -> Results:
    """
    Run all measurements, and save their figures in ``file``.

    :param skipped: the reasons for what was left out, which are saved too.
    :param log: called with a progress line after each turn.
    """
    record: dict[str, Any] = {
        "date": time.strftime("%Y-%m-%d"),
        "machine": describe_machine(plan.trial.folder),
        "versions": {
            **{each.name: each.version() for each in (Hraftd(), *plan.systems)},
            "aetcd": aetcd_version() or "not installed",
        },
        "rounds": plan.trial.rounds,
        "seconds": plan.trial.seconds,
        "problems": list(skipped),
        "turns": [],
    }
    file.parent.mkdir(parents=True, exist_ok=True)
    for place, measurement in enumerate(plan.measurements, 1):
        progress = f"{place}/{len(plan.measurements)} {measurement.name}"
        try:
            for turn in measurement.measure(plan.systems_for(measurement), plan.trial):
                figures = _rounded(turn.figures)
                record["turns"].append(
                    {
                        "measurement": measurement.name,
                        "round": turn.round,
                        "contender": turn.contender,
                        "figures": figures,
                    }
                )
                _save(record, file)
                log(f"{progress}, {turn.contender}: {_summary(figures)}")
        except (Unanswered, ValueError, OSError, SubprocessError) as error:
            problem = f"failed: {type(error).__name__}: {error}"
            record["problems"].append(f"{measurement.name} {problem}")
            log(f"{progress} {problem}")
    _save(record, file)
    return Results(record)


def _rounded(figures: Figures) -> Figures:
    return {
        name: round(value, 4) if isinstance(value, float) else value
        for name, value in figures.items()
    }


def _save(record: dict[str, Any], file: Path) -> None:
    new = file.with_suffix(".new")
    new.write_text(json.dumps(record, indent=1) + "\n", "utf-8")
    new.replace(file)


def _summary(figures: Figures) -> str:
    match figures:
        case {"rate": rate, "errors": errors} if errors:
            return f"{rate:,.0f}/s, {errors:,} errors"
        case {"rate": rate}:
            return f"{rate:,.0f}/s"
        case _:
            return json.dumps(figures)

"""
Measure hraftd and its alternatives, and write the tables and the plot.

Without names, everything is measured. The results go to build/benchmarks, and --publish
combines those of several runs into the figures of the manual and the README.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve

from benchmarks.load import Load
from benchmarks.loads import GROUPS, MEASUREMENTS
from benchmarks.measurements import Trial
from benchmarks.processes import ROOT, allow_many_files
from benchmarks.publishing import publish
from benchmarks.report import as_text, write_report
from benchmarks.results import Results
from benchmarks.runner import Plan, run_plan, without_missing
from benchmarks.systems import SYSTEMS
from benchmarks.systems.hraftd import OTHER_CHECKOUT, Hraftd

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence
    from types import FrameType

    from benchmarks.measurements import Measurement

__all__ = ["main"]


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m benchmarks", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="measurements or groups; see --list")
    add("--systems", nargs="+", metavar="SYSTEM", help=f"any of: {', '.join(SYSTEMS)}")
    add("--rounds", type=_count, default=5, help="turns per cluster [5]")
    add("--scenario-rounds", type=_count, default=1, help="turns per scenario [1]")
    add("--seconds", type=_count, default=1, help="seconds per turn [1]")
    add("--beside", type=Path, metavar="DIR", help="also measure this other checkout")
    add(
        "--data",
        type=Path,
        default=Path("/tmp"),
        metavar="DIR",
        help="where clusters keep their data [/tmp]",
    )
    add("--output", type=Path, metavar="DIR", help="where to write the results")
    add(
        "--publish",
        nargs="+",
        type=Path,
        metavar="JSON",
        help="measure nothing; publish the combined results of three or more runs",
    )
    add("--list", action="store_true", help="print the names and exit")
    add(
        "--report-only",
        type=Path,
        metavar="JSON",
        help="measure nothing; write the tables and the plot for these results",
    )
    return parser


def _check(what: str, names: Iterable[str], known: Collection[str]) -> None:
    """Exit with a message if any name is unknown."""
    for name in names:
        if name not in known:
            sys.exit(f"benchmarks: unknown {what} {name!r}; use {', '.join(known)}")


def _list() -> str:
    lines = []
    for heading, group in GROUPS.items():
        lines.append(heading)
        lines += [f"  {each.name:<23} {each.title}" for each in group]
    return "\n".join(lines)


def _plan(given: argparse.Namespace) -> Plan:
    names = given.names or list(GROUPS)
    systems = given.systems or list(SYSTEMS)
    _check("measurement", names, [*GROUPS, *MEASUREMENTS])
    _check("system", systems, SYSTEMS)
    plan = Plan(
        tuple(
            each
            for heading, group in GROUPS.items()
            for each in group
            if heading in names or each.name in names
        ),
        tuple(each for name, each in SYSTEMS.items() if name in systems),
        Trial(given.seconds, given.data, given.rounds, given.scenario_rounds),
    )
    if given.beside is None:
        return plan
    return _with_checkout(plan, given.beside, everywhere=bool(given.names))


def _with_checkout(plan: Plan, root: Path, everywhere: bool) -> Plan:
    """
    Add another checkout of hraftd to a plan.

    :param everywhere: whether to measure it even on loads that have no regression
        target.
    """
    if not (root / "hraftd" / "__main__.py").is_file():
        sys.exit(f"benchmarks: --beside {root} is not a checkout of hraftd")

    def extended(each: Measurement) -> Measurement:
        if everywhere or (isinstance(each, Load) and each.regression_target):
            return evolve(each, systems=(*each.systems, OTHER_CHECKOUT))
        return each

    systems = (*plan.systems, Hraftd(OTHER_CHECKOUT, root.resolve()))
    return Plan(tuple(map(extended, plan.measurements)), systems, plan.trial)


def _end(number: int, frame: FrameType | None) -> None:
    sys.exit(128 + number)


def _report(results: Results, folder: Path) -> None:
    print(as_text(results))
    write_report(results, folder)
    print(f"\nwritten to {folder}")


def _publish(files: Sequence[Path], names: Sequence[str]) -> None:
    _check("measurement", names, [*GROUPS, *MEASUREMENTS])
    try:
        publish([_read(file) for file in files], ROOT, names)
    except (LookupError, ValueError, OSError) as error:
        sys.exit(f"benchmarks: the figures were not published: {error}")
    print("updated docs/benchmarks and README.rst")


def _read(file: Path) -> Results:
    try:
        results = Results(json.loads(file.read_text("utf-8")))
        as_text(results)
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"benchmarks: cannot read results from {file}: {error!r}")
    return results


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    given = _parser().parse_args(arguments)
    if given.list:
        print(_list())
        return 0
    if given.report_only is not None:
        results = _read(given.report_only)
        _report(results, given.output or given.report_only.parent)
        return 0
    if given.publish:
        _publish(given.publish, given.names)
        return 0
    if not given.data.is_dir():
        sys.exit(f"benchmarks: --data {given.data} is not a directory")
    log = partial(print, flush=True)
    plan, skipped = without_missing(_plan(given))
    for line in skipped:
        log(line)
    if not plan.measurements:
        sys.exit("benchmarks: there is nothing left to measure")
    allow_many_files()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _end)
    folder = given.output or ROOT / "build" / "benchmarks"
    # Only a complete run replaces the saved results.
    file = folder / "results.partial.json"
    try:
        results = run_plan(plan, skipped, file, log)
    except KeyboardInterrupt:
        print(f"\ninterrupted; the figures so far are in {file}")
        return 130
    file.replace(folder / "results.json")
    print()
    _report(results, folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""
The report of a run: its machine and versions, its tables and plot, and its problems.

``docs/benchmarks/index.rst`` includes the file that is written here. That file is for
users, so targets and comparisons with another checkout appear only in the terminal.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.loads import MEASUREMENTS
from benchmarks.plots import INSTALL, TITLE, draw_requests, has_plot
from benchmarks.systems.hraftd import OTHER_CHECKOUT
from benchmarks.tables import details, tables

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.results import Results

__all__ = ["as_rst", "as_text", "write_report"]

_HEAD = ".. Written by python -m benchmarks: do not edit."

_PLOT = "requests.svg"


def _facts(results: Results) -> dict[str, str]:
    facts = results.facts
    for update in results.updates:
        differences = (f"{name}: {fact}" for name, fact in update["facts"].items())
        facts[f"measured later ({update['label']})"] = "; ".join(differences)
    return facts


def _problems(results: Results) -> list[str]:
    """Return everything that was skipped, failed, or disturbed a load."""
    problems = list(results.record["problems"])
    for name in MEASUREMENTS:
        for contender in results.contenders(name):
            # Scenarios cause elections on purpose, and report them in their own tables.
            if results.summary(name, contender, "rate") is None:
                continue
            for figure in ("errors", "elections"):
                if count := results.total(name, contender, figure):
                    problems.append(f"{figure} in {name} ({contender}): {count:,}")
    return problems


def as_text(results: Results) -> str:
    """Return the report for a terminal."""
    parts = [
        "\n".join(f"{name}: {fact}" for name, fact in _facts(results).items()),
        *(table.as_text() for table in (*details(results), *tables(results))),
    ]
    if problems := _problems(results):
        parts.append("\n".join(["Problems:", *problems]))
    return "\n\n".join(parts)


def as_rst(results: Results, with_plot: bool = True) -> str:
    """Return the report for the documentation, without any other checkout."""
    results = results.without(OTHER_CHECKOUT)
    parts = [_HEAD]
    if with_plot and has_plot(results):
        parts.append(f".. image:: {_PLOT}\n   :alt: {TITLE}")
    parts += [table.as_rst() for table in tables(results) if table.is_for_users]
    if problems := [f"- {_escaped(line)}" for line in _problems(results)]:
        parts += ["There were these problems:", "\n".join(problems)]
    else:
        parts.append("Under load, no request failed and no leader changed.")
    facts = [f":{name}: {_escaped(fact)}" for name, fact in _facts(results).items()]
    return "\n\n".join([*parts, "\n".join(facts)]) + "\n"


def _escaped(text: str) -> str:
    """Return text as one line without markup."""
    line = " ".join(text.split())
    return "".join(f"\\{letter}" if letter in r"\*`_|" else letter for letter in line)


def write_report(results: Results, folder: Path) -> None:
    """Write figures.rst and the plot."""
    folder.mkdir(parents=True, exist_ok=True)
    with_plot = has_plot(results)
    if with_plot:
        try:
            draw_requests(results, folder / _PLOT)
        except ImportError:
            print(f"skipped the plot: {INSTALL}")
            with_plot = False
    (folder / "figures.rst").write_text(as_rst(results, with_plot), "utf-8")

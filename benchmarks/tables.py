"""The tables of a run, for a terminal and for the documentation."""

from __future__ import annotations

import csv
import math
from io import StringIO
from textwrap import indent
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.clients import REFERENCE
from benchmarks.load import BASELINE
from benchmarks.loads import CLIENTS, CPU_LOADS, HANDOVERS, LIBRARY, LOADS, SCENARIOS
from benchmarks.measurements import NEVER
from benchmarks.systems.hraftd import OTHER_CHECKOUT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from benchmarks.load import Load
    from benchmarks.results import Results, Summary
    from benchmarks.scenario import Scenario

__all__ = ["Table", "details", "library_table", "number", "tables"]

_ALL_LOADS = [load for group in LOADS.values() for load in group]

#: The heading of a last column that says whether the project's own goal was met.
_TARGET = "Target"


@frozen
class Table:
    """A title and rows of text; the first row names the columns."""

    title: str
    rows: Sequence[Sequence[str]]
    #: Otherwise it only serves to check the project's own targets.
    is_for_users: bool = True

    def as_text(self) -> str:
        """Format the table for a terminal."""
        widths = [max(map(len, column)) for column in zip(*self.rows, strict=True)]
        lines = [
            "  ".join(
                cell.ljust(width) for cell, width in zip(row, widths, strict=True)
            ).rstrip()
            for row in self.rows
        ]
        return "\n".join([self.title, "=" * len(self.title), *lines])

    def as_rst(self) -> str:
        """Format the table for the documentation, which leaves out the targets."""
        rows = self.rows
        if rows[0][-1] == _TARGET:
            rows = [row[:-1] for row in rows]
        text = StringIO()
        # A dash would begin a list.
        csv.writer(text, lineterminator="\n").writerows(
            ["\\-" if cell in ("", "-") else cell for cell in row] for row in rows
        )
        head = f".. csv-table:: {self.title}\n   :header-rows: 1\n\n"
        return head + indent(text.getvalue(), "   ").rstrip()


def number(value: float) -> str:
    """Format a count in full, and any other number with about three digits."""
    if math.isinf(value):
        return NEVER
    if isinstance(value, int):
        return f"{value:,}"
    if value >= 99.95:
        return f"{float(f'{value:.3g}'):,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def _median(summary: Summary | None) -> str:
    return "-" if summary is None else number(summary.median)


def _range(summary: Summary | None) -> str:
    if summary is None or summary.lowest == summary.highest:
        return _median(summary)
    return f"{_median(summary)} ({number(summary.lowest)} to {number(summary.highest)})"


def _at_least(target: float | None, ratio: Summary | None) -> str:
    if target is None or ratio is None:
        return "-"
    return _verdict(target, ratio.median >= target)


def _at_most(target: float | None, ratio: Summary | None) -> str:
    if target is None or ratio is None:
        return "-"
    return _verdict(target, ratio.median <= target)


def _verdict(target: float, is_met: bool) -> str:
    return f"{target:g}, {'met' if is_met else '**missed**'}"


def _medians(results: Results, name: str, contender: str, *figures: str) -> list[str]:
    return [_median(results.summary(name, contender, each)) for each in figures]


def _compared(
    results: Results, loads: Iterable[Load], other: str
) -> Iterator[tuple[Load, Summary]]:
    """Yield the loads that ``other`` ran too, with hraftd's share of its throughput."""
    for load in loads:
        if (ratio := results.ratio(load.name, "hraftd", other)) is not None:
            yield load, ratio


def _beside_etcd(results: Results, group: str, title: str) -> Table:
    head = ["Request", "hraftd/s", "p99, ms", "etcd/s", "p99, ms", "Ratio", "Faster"]
    rows = [[*head, _TARGET]]
    for load, ratio in _compared(results, LOADS[group], "etcd"):
        rows.append(
            [
                load.title,
                *_medians(results, load.name, "hraftd", "rate", "p99_ms"),
                *_medians(results, load.name, "etcd", "rate", "p99_ms"),
                _range(ratio),
                _faster(ratio),
                _at_least(load.etcd_target, ratio),
            ]
        )
    if not any(load.etcd_target for load in LOADS[group]):
        rows = [row[:-1] for row in rows]
    return Table(title, rows)


def _processor_time(results: Results, other: str) -> Table:
    """Compare with etcd, or with the other checkout."""
    rows = [["Request", "hraftd, µs", f"{other}, µs", "Ratio", "Faster", _TARGET]]
    for load in CPU_LOADS:
        if (ratio := results.ratio(load.name, other, "hraftd", "cpu_us")) is not None:
            rows.append(
                [
                    load.title,
                    *_medians(results, load.name, "hraftd", "cpu_us"),
                    *_medians(results, load.name, other, "cpu_us"),
                    _range(ratio),
                    _faster(ratio),
                    _at_least(load.cpu_target, ratio),
                ]
            )
    if other != "etcd":
        rows = [row[:-2] for row in rows]
    return Table(f"Processor time of one node for gRPC, compared with {other}", rows)


def _real_clients(results: Results) -> Table:
    rows = [["Request", "hraftd/s", "Share of plain", "etcd/s", "Ratio", "Faster"]]
    for load in LOADS["http"]:
        if "hraftd" not in results.contenders(load.name):
            continue
        share = results.ratio(load.name, "hraftd", BASELINE) if load.baseline else None
        ratio = results.ratio(load.name, "hraftd", "etcd")
        rows.append(
            [
                load.title,
                *_medians(results, load.name, "hraftd", "rate"),
                _range(share),
                *_medians(results, load.name, "etcd", "rate"),
                _range(ratio),
                _faster(ratio),
            ]
        )
    return Table(
        "Requests as real clients send them, compared with etcd's gateway", rows
    )


def _faster(ratio: Summary | None) -> str:
    if ratio is None:
        return "-"
    if ratio.lowest <= 1 <= ratio.highest:
        return "even"
    return "hraftd" if ratio.median > 1 else "**etcd**"


def _beside_post(results: Results) -> Table:
    rows = [["Request", "Requests/s", "Share of POST /key", _TARGET]]
    for load, ratio in _compared(results, LOADS["requests"], BASELINE):
        rate = _medians(results, load.name, "hraftd", "rate")
        rows.append([load.title, *rate, _range(ratio), _at_least(load.target, ratio)])
    return Table("Requests, compared with a plain POST /key", rows, is_for_users=False)


def _with_etcd_users(results: Results) -> Table:
    rows = [["Request", "Requests/s", "Share without users", _TARGET]]
    for load, ratio in _compared(results, LOADS["grpc"] + LOADS["gateway"], BASELINE):
        rate = _medians(results, load.name, "hraftd", "rate")
        rows.append([load.title, *rate, _range(ratio), _at_least(load.target, ratio)])
    return Table("The cost of etcd's users", rows)


def _variants(results: Results) -> Table:
    rows = [["Cluster", "Requests/s", "p99, ms", "Memory, MB", "Share of default"]]
    for load, ratio in _compared(results, LOADS["variants"], BASELINE):
        cells = _medians(results, load.name, "hraftd", "rate", "p99_ms", "memory_mb")
        rows.append([load.title, *cells, _range(ratio)])
    return Table("PUT * on other clusters, compared with the default one", rows)


def _beside_other_checkout(results: Results) -> Table:
    rows = [["Request", "This version/s", "That version/s", "Ratio", _TARGET]]
    for load, ratio in _compared(results, _ALL_LOADS, OTHER_CHECKOUT):
        rows.append(
            [
                load.title,
                *_medians(results, load.name, "hraftd", "rate"),
                *_medians(results, load.name, OTHER_CHECKOUT, "rate"),
                _range(ratio),
                _at_least(load.regression_target, ratio),
            ]
        )
    version = results.record["versions"].get(OTHER_CHECKOUT)
    return Table(f"Requests, compared with hraftd {version}", rows)


def _beside_pysyncobj(results: Results) -> Table:
    rows = [["Request", "hraftd/s", "PySyncObj/s", "Ratio"]]
    for load, ratio in _compared(results, _ALL_LOADS, "pysyncobj"):
        ours = _medians(results, load.name, "hraftd", "rate")
        theirs = _medians(results, load.name, "pysyncobj", "rate")
        rows.append([load.title, *ours, *theirs, _range(ratio)])
    return Table("Requests, compared with PySyncObj, which never syncs", rows)


def _clients(results: Results) -> Table:
    rows = [["Call", "Client", "Calls/s", "CPU, µs", f"CPU / {REFERENCE}", _TARGET]]
    for calls in CLIENTS:
        for client in results.contenders(calls.name):
            cells = _medians(results, calls.name, client, "rate", "cpu_us")
            ratio = results.ratio(calls.name, client, REFERENCE, "cpu_us")
            verdict = _at_most(calls.targets.get(client), ratio)
            rows.append([calls.title, client, *cells, _range(ratio), verdict])
    return Table("Python clients", rows)


def _handovers(results: Results) -> Table:
    rows = [["Queue", "Handovers/s"]]
    for queue in HANDOVERS:
        if rate := results.summary(queue.name, "hraftd", "rate"):
            rows.append([queue.title, _range(rate)])
    return Table("Locks", rows)


def _systems(results: Results, scenarios: Iterable[Scenario]) -> list[str]:
    """Return the systems that ran any of the scenarios."""
    names = (name for each in scenarios for name in results.contenders(each.name))
    return list(dict.fromkeys(names))


def _flood_figure(results: Results, scenario: Scenario, system: str, name: str) -> str:
    """Return a figure's median, or the sum of the losses, which a median would hide."""
    summary = results.summary(scenario.name, system, name)
    if summary is not None and name == "lost_leases":
        return str(results.total(scenario.name, system, name))
    return _median(summary)


def _overload(results: Results, title: str, scenarios: Sequence[Scenario]) -> Table:
    """Return a row for each measured scenario, with all systems in each cell."""
    measured = [each for each in scenarios if results.contenders(each.name)]
    systems = _systems(results, measured)
    labels = {name: label for each in measured for name, label in each.LABELS.items()}
    rows = [["Scenario", *(it[0].upper() + it[1:] for it in labels.values())]]
    for scenario in measured:
        row = [scenario.title]
        for name in labels:
            cells = [_flood_figure(results, scenario, it, name) for it in systems]
            while cells and cells[-1] == "-":
                cells.pop()
            row.append(" / ".join(cells))
        rows.append(row)
    return Table(f"{title}: {' / '.join(systems)}", rows)


def _scenarios(results: Results, title: str, scenarios: Sequence[Scenario]) -> Table:
    """Return a row for each figure that was measured, and a column for each system."""
    measured = [each for each in scenarios if results.contenders(each.name)]
    systems = _systems(results, measured)
    rows = [["Scenario", "Figure", *systems]]
    for scenario in measured:
        for name, label in scenario.LABELS.items():
            cells = (results.summary(scenario.name, each, name) for each in systems)
            rows.append([scenario.title, label, *map(_range, cells)])
    return Table(title, rows)


def _one_at_a_time(
    results: Results, title: str, scenarios: Sequence[Scenario]
) -> Table:
    """Return a row for each operation, with etcd's time divided by hraftd's."""
    [scenario] = scenarios
    systems = results.contenders(scenario.name)
    rows = [["Operation", *systems, "Ratio"]]
    for name, label in scenario.LABELS.items():
        if results.summary(scenario.name, "hraftd", name) is not None:
            cells = (results.summary(scenario.name, each, name) for each in systems)
            ratio = results.ratio(scenario.name, "etcd", "hraftd", name)
            rows.append(
                [label[0].upper() + label[1:], *map(_median, cells), _range(ratio)]
            )
    return Table(title, rows)


def library_table(results: Results) -> Table:
    """Return a row for each contender of the library scenario."""
    rows = [["Callers", "System", "Calls/s", "Median, ms", "Ratio", _TARGET]]
    for calls in LIBRARY:
        for name in results.contenders(calls.name):
            cells = _medians(results, calls.name, name, "rate", "p50_ms")
            is_other = name != "hraftd"
            ratio = results.ratio(calls.name, "hraftd", name) if is_other else None
            verdict = _at_least(calls.targets.get(name), ratio)
            rows.append([calls.title, name, *cells, _range(ratio), verdict])
    return Table("Calls to a replicated counter", rows)


def details(results: Results) -> list[Table]:
    """Return the detailed figures of each load, shown only in the terminal."""
    columns = {
        "rate": "Requests/s",
        "p50_ms": "p50, ms",
        "p99_ms": "p99, ms",
        "node_cpu_us": "CPU of the node, µs",
        "cpu_us": "CPU of all, µs",
        "memory_mb": "Memory, MB",
    }
    rows = [
        [load.name, contender, *_medians(results, load.name, contender, *columns)]
        for load in (*_ALL_LOADS, *CPU_LOADS)
        for contender in results.contenders(load.name)
    ]
    head = ["Load", "Cluster", *columns.values()]
    return [Table("All loads", [head, *rows])] if rows else []


def tables(results: Results) -> list[Table]:
    """Return the comparisons for which anything was measured."""
    found = [
        _beside_etcd(results, "requests", "Requests, compared with etcd through gRPC"),
        _real_clients(results),
        _beside_etcd(
            results, "gateway", "etcd's JSON API, compared with its own gateway"
        ),
        _beside_etcd(results, "grpc", "etcd's gRPC API, with both systems"),
        _processor_time(results, "etcd"),
        _with_etcd_users(results),
        _beside_post(results),
        _variants(results),
        _clients(results),
        _handovers(results),
        _beside_other_checkout(results),
        _processor_time(results, OTHER_CHECKOUT),
        _beside_pysyncobj(results),
        library_table(results),
    ]
    builders = {
        "one-at-a-time": _one_at_a_time,
        "overload": _overload,
        "secure-overload": _overload,
    }
    for name, group in SCENARIOS.items():
        build = builders.get(name, _scenarios)
        found.append(build(results, name.replace("-", " ").capitalize(), group))
    return [table for table in found if len(table.rows) > 1]

"""Every published figure that compares the speed or the size of hraftd and etcd."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.clients import REFERENCE
from benchmarks.loads import CLIENTS, CPU_LOADS, LOADS, SCENARIOS
from benchmarks.overload import Overload

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.results import Results
    from benchmarks.scenario import Scenario

__all__ = ["Comparison", "comparisons"]

#: The units of figures for which less is better, by the ending of their names. Counts
#: and percentages of failures are left out: they are mostly zero, and have no ratio.
_COSTS = {"s": "s", "ms": "ms", "rtt": "RTT", "mb": "MB"}

#: A shorter wait in a scenario is no outage, and is too short for a scenario to time.
_SHORTEST_SECONDS = 0.1


@frozen
class Comparison:
    """The medians of one figure for hraftd and for etcd."""

    #: The name of the measurement, and a title that needs no table around it.
    name: str
    title: str
    ours: float
    theirs: float
    #: The unit of a cost, such as a time. Empty for a rate, for which more is better.
    unit: str = ""

    @property
    def share(self) -> float:
        """How well hraftd does, if etcd's result counts as 1."""
        dividend, divisor = self.ours, self.theirs
        if self.unit:
            least = _SHORTEST_SECONDS if self.unit == "s" else 0
            dividend, divisor = max(self.theirs, least), max(self.ours, least)
        if dividend == divisor:
            return 1
        return dividend / divisor if divisor else math.inf


def comparisons(results: Results) -> Iterator[Comparison]:
    """Yield the comparisons for which both systems were measured."""
    for load in (load for group in LOADS.values() for load in group):
        title = load.title.replace(" *", "") + (" (gRPC)" if load.features.grpc else "")
        if rates := _medians(results, load.name, "rate"):
            yield Comparison(load.name, title, *rates)
        if latencies := _medians(results, load.name, "p99_ms"):
            yield Comparison(load.name, f"{title}: p99", *latencies, "ms")
    for load in CPU_LOADS:
        if costs := _medians(results, load.name, "cpu_us"):
            yield Comparison(load.name, f"{load.title} (gRPC): CPU", *costs, "µs")
    for calls in CLIENTS:
        for client in results.contenders(calls.name):
            rates = _medians(results, calls.name, "rate", client, "aetcd")
            if rates and client not in (REFERENCE, "aetcd"):
                title = f"{calls.title} ({client} client and aetcd)"
                yield Comparison(calls.name, title, *rates)
    for group in SCENARIOS.values():
        for scenario in group:
            yield from _of_scenario(results, scenario)


def _of_scenario(results: Results, scenario: Scenario) -> Iterator[Comparison]:
    name, title = scenario.name, scenario.title
    if capacities := _medians(results, name, "capacity"):
        request = re.sub(r", \S+ times the capacity", "", title)
        if isinstance(scenario, Overload):
            request += f" from {scenario.callers} clients (etcd's API)"
        yield Comparison(name, request, *capacities)
        if percentages := _medians(results, name, "goodput"):
            pairs = zip(capacities, percentages, strict=True)
            ours, theirs = (capacity * percent / 100 for capacity, percent in pairs)
            yield Comparison(name, f"{title}: answered in time", ours, theirs)
    for figure, label in scenario.LABELS.items():
        unit = _COSTS.get(figure.rpartition("_")[2])
        if unit and (costs := _medians(results, name, figure)):
            words = label.removesuffix(f", {unit}")
            yield Comparison(name, f"{title}: {words}", *costs, unit)


def _medians(
    results: Results, name: str, figure: str, ours: str = "hraftd", theirs: str = "etcd"
) -> tuple[float, float] | None:
    """Return the medians of two contenders, if both have the figure."""
    first, second = (results.summary(name, each, figure) for each in (ours, theirs))
    return None if first is None or second is None else (first.median, second.median)

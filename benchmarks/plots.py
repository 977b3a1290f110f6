"""
Plots the results of a run as a reproducible SVG file.

This is the only module that needs matplotlib.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.loads import LOADS
from benchmarks.tables import number

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.load import Load
    from benchmarks.results import Results

__all__ = ["INSTALL", "TITLE", "draw_requests", "has_plot"]

INSTALL = 'install matplotlib (pip install ".[bench]")'

TITLE = "Throughput of hraftd and etcd with three nodes"

_COLORS = {"hraftd": "#1f6feb", "etcd": "#d1622b"}

_BAR_HEIGHT = 0.4

_SETTINGS = {
    "svg.fonttype": "none",
    # Without this, the identifiers in the file are random.
    "svg.hashsalt": "hraftd",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "legend.frameon": False,
}


def _loads(results: Results) -> list[Load]:
    loads = LOADS["requests"]
    return [load for load in loads if results.ratio(load.name, "hraftd", "etcd")]


def has_plot(results: Results) -> bool:
    """Return whether any load was measured on both systems."""
    return bool(_loads(results))


def draw_requests(results: Results, file: Path) -> None:
    """
    Draw a pair of bars for each kind of request.

    :raises ImportError: without matplotlib.
    """
    import matplotlib as mpl
    from matplotlib.figure import Figure

    loads = _loads(results)
    with mpl.rc_context(_SETTINGS):
        figure = Figure(figsize=(7, 5.5), layout="constrained")
        axes = figure.add_subplot()
        for place, (system, color) in enumerate(_COLORS.items()):
            summaries = (results.summary(load.name, system, "rate") for load in loads)
            rates = [summary.median for summary in summaries if summary]
            offset = (place - 0.5) * _BAR_HEIGHT
            rows = [row + offset for row in range(len(loads))]
            bars = axes.barh(rows, rates, _BAR_HEIGHT, label=system, color=color)
            axes.bar_label(bars, list(map(number, rates)), padding=2, fontsize=8)
        axes.set_yticks(range(len(loads)), [load.title for load in loads])
        axes.invert_yaxis()
        axes.margins(x=0.12, y=0.02)
        axes.set_xlabel("requests per second (* with an Idempotency-Key at hraftd)")
        axes.set_title(TITLE)
        axes.legend(loc="center right")
        figure.savefig(file, metadata={"Date": None})
    # Git complains about trailing whitespace.
    lines = [line.rstrip() for line in file.read_text("utf-8").splitlines()]
    file.write_text("\n".join(lines) + "\n", "utf-8")

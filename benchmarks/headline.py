"""The README's headline figures, which are generated from full runs."""

from __future__ import annotations

import math
import re
from operator import attrgetter
from textwrap import fill
from typing import TYPE_CHECKING

from benchmarks.comparisons import comparisons
from benchmarks.loads import SCENARIOS
from benchmarks.measurements import NEVER

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.results import Results

__all__ = ["headline", "update_readme"]

#: The opening words that identify the paragraph.
_OPENING = "On one machine with"

_WIDTH = 100

#: The loads that the table always shows, and what it calls them.
_ROWS = {
    "post": "Writes",
    "single-client": "Writes from one client",
    "get-linearizable": "Linearizable reads",
    "grpc-put": "Writes through etcd's gRPC API",
    "grpc-put-spread": "gRPC writes spread over all nodes",
}


def _median(results: Results, name: str, contender: str, figure: str) -> float:
    summary = results.summary(name, contender, figure)
    if summary is None:
        raise LookupError(f"{name} was not measured")
    return summary.median


def _rounded(value: float, unit: str = "") -> str:
    if math.isinf(value):
        return NEVER
    return f"{float(f'{value:.2g}'):,.10g} {unit}".rstrip()


def _rate(results: Results, name: str, contender: str) -> str:
    return _rounded(_median(results, name, contender, "rate"))


def headline(results: Results) -> str:
    """
    Return a paragraph and a table, with their figures rounded to two digits.

    :raises LookupError: if one of them was not measured.
    """
    table = _table(results)
    text = (
        f"{_OPENING} {results.record['machine']['cores']} cores, writes resume about "
        f"{_median(results, 'failover', 'hraftd', 'failover_s'):.1f} s after the "
        f"leader is killed. {_overload(results)} The table has median rates for "
        "three nodes, 64 clients and each system's own API, unless a row says "
        "otherwise. The last row is hraftd's worst against etcd:"
    )
    return f"{fill(text, _WIDTH, break_on_hyphens=False)}\n\n{table}"


def _overload(results: Results) -> str:
    """Return a sentence about all the scenarios of overload that were measured."""
    floods = [each.name for each in SCENARIOS["overload"]]

    def medians(figure: str) -> list[float]:
        summaries = (results.summary(name, "hraftd", figure) for name in floods)
        if not (found := [each.median for each in summaries if each is not None]):
            raise LookupError("overload was not measured")
        return found

    shares, recovery = medians("goodput"), max(medians("recovery_s"))
    lost = sum(results.total(name, "hraftd", "lost_leases") for name in floods)
    return (
        "Offered two to five times its capacity, a cluster still delivered "
        f"{min(shares):.0f}% to {max(shares):.0f}% of that capacity in time, lost "
        f"{lost or 'none'} of its clients' leases and locks, and accepted a write "
        f"within {math.ceil(recovery * 10) / 10} s of the load's end."
    )


def _table(results: Results) -> str:
    """Return the usual rows and then the worst one, as reStructuredText."""
    worst = min(comparisons(results), key=attrgetter("share"), default=None)
    if worst is None:
        raise LookupError("etcd was not measured")
    titles, last = dict(_ROWS), worst.title[0].upper() + worst.title[1:]
    if not worst.unit:
        # If the worst row is one of the usual ones, it moves to the end.
        last = titles.pop(worst.name, last)
    shown = (*_ROWS, worst.name)
    versions = {results.facts_of(name)["etcd"].partition(" ")[0] for name in shown}
    rows = [("Per second", "hraftd", f"etcd {' and '.join(sorted(versions))}")]
    rows += [
        (title, _rate(results, name, "hraftd"), _rate(results, name, "etcd"))
        for name, title in titles.items()
    ]
    ours, theirs = (_rounded(it, worst.unit) for it in (worst.ours, worst.theirs))
    rows.append((last, ours, theirs))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rule = "  ".join("=" * width for width in widths)
    header, *body = (
        "  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows
    )
    return "\n".join([rule, header, rule, *body, rule])


def update_readme(results: Results, readme: Path) -> None:
    """
    Replace the paragraph and the table in the README.

    :raises LookupError: if a figure or the paragraph is missing.
    """
    text, count = re.subn(
        rf"^{_OPENING}.*(\n.+)*(\n\n=.*(\n.+)*)?",
        headline(results),
        readme.read_text("utf-8"),
        flags=re.MULTILINE,
    )
    if count != 1:
        raise LookupError(f"expected one paragraph that starts with {_OPENING!r}")
    readme.write_text(text, "utf-8")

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
    from collections.abc import Iterable
    from pathlib import Path

    from benchmarks.comparisons import Comparison
    from benchmarks.results import Results

__all__ = ["headline", "update_readme"]

#: The opening words that identify the two paragraphs.
_OPENING = "On one machine with"
_TABLE_OPENING = "The table has"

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
    Return two paragraphs and a table, with their figures rounded to two digits.

    :raises LookupError: if one of the figures was not measured.
    """
    worst = min(comparisons(results), key=attrgetter("share"), default=None)
    if worst is None:
        raise LookupError("etcd was not measured")
    floods = _measured_floods(results)
    quoted = ("failover", *floods, *_ROWS, worst.name)
    faults = (
        f"{_OPENING} {results.record['machine']['cores']} cores, writes resume about "
        f"{_median(results, 'failover', 'hraftd', 'failover_s'):.1f} s after the "
        f"leader is killed. {_overload(results, floods)}"
    )
    introduction = (
        f"{_TABLE_OPENING} median rates for three nodes, 64 clients and each system's "
        "own API, unless a row says otherwise. Its last row is hraftd's worst in that "
        "run. All of these figures were measured with hraftd "
        f"{_minor_versions(results, quoted, 'hraftd')} on Python "
        f"{_minor_versions(results, quoted, 'Python')}."
    )
    paragraphs = (
        fill(text, _WIDTH, break_on_hyphens=False) for text in (faults, introduction)
    )
    return "\n\n".join([*paragraphs, _table(results, worst)])


def _minor_versions(results: Results, names: Iterable[str], program: str) -> str:
    """Return the versions with which some rows were measured, such as ``3.15``."""
    versions = {
        ".".join(results.facts_of(name)[program].split(".")[:2]) for name in names
    }
    return " and ".join(sorted(versions))


def _measured_floods(results: Results) -> dict[str, str]:
    """Return the titles of the overload scenarios that have figures, by name."""
    floods = {
        each.name: each.title
        for each in SCENARIOS["overload"]
        if results.summary(each.name, "hraftd", "goodput") is not None
    }
    if not floods:
        raise LookupError("overload was not measured")
    return floods


def _overload(results: Results, floods: dict[str, str]) -> str:
    """Say what a cluster kept in all floods, and what the worst flood cost."""
    shares = {name: _median(results, name, "hraftd", "goodput") for name in floods}
    worst = min(shares, key=shares.__getitem__)
    recovery = max(_median(results, name, "hraftd", "recovery_s") for name in floods)
    lost = sum(results.total(name, "hraftd", "lost_leases") for name in floods)
    return (
        "Flooded with up to five times the requests that it can serve, a cluster lost "
        f"{lost or 'none'} of its clients' leases and locks, and accepted a write "
        f"within {math.ceil(recovery * 10) / 10} s of the flood's end. A flood does "
        f"cost throughput: in the worst case ({floods[worst]}), the rate of timely "
        f"responses fell to {shares[worst]:.0f}% of the cluster's capacity."
    )


def _table(results: Results, worst: Comparison) -> str:
    """Return the usual rows and then the worst row, as reStructuredText."""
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
    Replace the paragraphs and the table in the README.

    :raises LookupError: if a figure or the first paragraph is missing.
    """
    rest = r".*(\n.+)*"
    text, count = re.subn(
        rf"^{_OPENING}{rest}(\n\n{_TABLE_OPENING}{rest})?(\n\n={rest})?",
        headline(results),
        readme.read_text("utf-8"),
        flags=re.MULTILINE,
    )
    if count != 1:
        raise LookupError(f"expected one paragraph that starts with {_OPENING!r}")
    readme.write_text(text, "utf-8")

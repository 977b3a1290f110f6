"""The README's paragraph of headline figures, which is generated from full runs."""

from __future__ import annotations

import re
from textwrap import fill
from typing import TYPE_CHECKING

from benchmarks.loads import LOADS

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from benchmarks.load import Load
    from benchmarks.results import Results

__all__ = ["headline", "update_readme"]

#: The opening words that identify the paragraph.
_OPENING = "On one machine with"

_WIDTH = 100


def _median(results: Results, name: str, contender: str, figure: str) -> float:
    summary = results.summary(name, contender, figure)
    if summary is None:
        raise LookupError(f"{name} was not measured")
    return summary.median


def headline(results: Results) -> str:
    """
    Return the paragraph, with its figures rounded to two digits.

    :raises LookupError: if one of them was not measured.
    """

    def rate(name: str, contender: str = "hraftd") -> str:
        rounded = float(f"{_median(results, name, contender, 'rate'):.2g}")
        return f"{rounded:,.0f}"

    text = (
        f"{_OPENING} {results.record['machine']['cores']} cores and 64 clients, a "
        f"three-node cluster handles {rate('post')} plain writes a second, or "
        f"{rate('get-linearizable')} linearizable reads. A single thread using the "
        f"Python client makes {rate('client-get', 'blocking')} reads or "
        f"{rate('client-set', 'blocking')} writes a second. Writes resume about "
        f"{_median(results, 'failover', 'hraftd', 'failover_s'):.1f} s after the "
        f"leader is killed. {_beside_etcd(results)}"
    )
    return fill(text, _WIDTH, break_on_hyphens=False)


def _ratios(results: Results, loads: Iterable[Load]) -> dict[str, float]:
    """Return hraftd's throughput divided by etcd's, by the title of each load."""
    found = {it.title: results.ratio(it.name, "hraftd", "etcd") for it in loads}
    return {title: ratio.median for title, ratio in found.items() if ratio}


def _in_a_sentence(title: str) -> str:
    """Return a row's title without its asterisk, and without a sentence's capital."""
    first, space, rest = title.replace(" *", "").partition(" ")
    return (first.lower() if first.istitle() else first) + space + rest


def _beside_etcd(results: Results) -> str:
    """Return the sentences that compare hraftd with etcd, and say where etcd wins."""
    own = _ratios(results, (load for load in LOADS["requests"] if load.clients > 1))
    grpc = _ratios(results, (load for load in LOADS["grpc"] if load.features.grpc))
    version = results.record["versions"]["etcd"].partition(" ")[0]
    lowest, highest = min(grpc.values()), max(grpc.values())
    if highest < 1:
        with_grpc = f"etcd is {1 / highest:.1f} to {1 / lowest:.1f} times as fast"
    else:
        with_grpc = f"hraftd has {lowest:.1f} to {highest:.1f} times etcd's throughput"
    text = (
        f"With each system's own API, hraftd has {min(own.values()):.1f} to "
        f"{max(own.values()):.1f} times the throughput of etcd {version}, depending on "
        f"the request. For programs that use etcd's gRPC API, {with_grpc}."
    )
    others = [it for group in LOADS.values() for it in group if not it.features.grpc]
    wins = [
        _in_a_sentence(title)
        for title, ratio in _ratios(results, others).items()
        if ratio <= 1
    ]
    ours, theirs = (
        _median(results, "wan-snapshot", system, "catch_up_s")
        for system in ("hraftd", "etcd")
    )
    if theirs < ours:
        wins.append("catching up from a large snapshot")
    if not wins:
        return text
    *first, last = wins
    listed = f"{', '.join(first)} and {last}" if first else last
    return f"{text} etcd is also faster for {listed}."


def update_readme(results: Results, readme: Path) -> None:
    """
    Replace the paragraph in the README.

    :raises LookupError: if a figure or the paragraph is missing.
    """
    text, count = re.subn(
        rf"^{_OPENING}.*(\n.+)*",
        headline(results),
        readme.read_text("utf-8"),
        flags=re.MULTILINE,
    )
    if count != 1:
        raise LookupError(f"expected one paragraph that starts with {_OPENING!r}")
    readme.write_text(text, "utf-8")

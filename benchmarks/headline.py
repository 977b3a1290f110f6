"""The README's paragraph of headline figures, which is generated from a full run."""

from __future__ import annotations

import re
from textwrap import fill
from typing import TYPE_CHECKING

from benchmarks.loads import LOADS

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.results import Results

__all__ = ["headline", "update_readme"]

#: The opening words that identify the paragraph.
_OPENING = "On one machine with"

_WIDTH = 100


def headline(results: Results) -> str:
    """
    Return the paragraph, with its figures rounded to two digits.

    :raises LookupError: if one of them was not measured.
    """

    def rate(name: str, contender: str = "hraftd") -> str:
        summary = results.summary(name, contender, "rate")
        if summary is None:
            raise LookupError(f"{name} was not measured")
        return f"{float(f'{summary.median:.2g}'):,.0f}"

    text = (
        f"{_OPENING} {results.record['machine']['cores']} cores and 64 clients, a "
        f"three-node cluster handles {rate('post')} plain writes a second, or "
        f"{rate('put-if-absent')} conditional writes with an idempotency key. It "
        f"serves {rate('get')} local reads or {rate('get-linearizable')} linearizable "
        "reads a second. A single thread using the Python client makes "
        f"{rate('client-get', 'blocking')} reads or "
        f"{rate('client-set', 'blocking')} writes a second."
        f"{_beside_etcd(results)}"
    )
    return fill(text, _WIDTH)


def _beside_etcd(results: Results) -> str:
    """Return the sentences that compare hraftd with etcd, if that was measured."""

    def ratios(*groups: str) -> dict[str, float]:
        loads = [load for group in groups for load in LOADS[group] if load.clients > 1]
        found = {it.title: results.ratio(it.name, "hraftd", "etcd") for it in loads}
        return {title: ratio.median for title, ratio in found.items() if ratio}

    if not (native := ratios("requests").values()):
        return ""
    version = results.record["versions"]["etcd"].partition(" ")[0]
    text = (
        f" Depending on the request, the cluster has {min(native):.1f} to "
        f"{max(native):.1f} times the throughput of etcd {version} over gRPC."
    )
    everything = ratios("requests", "http", "gateway")
    slower = [title.replace(" *", "") for title, it in everything.items() if it <= 1]
    return f"{text} etcd is faster for {' and '.join(slower)}." if slower else text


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
